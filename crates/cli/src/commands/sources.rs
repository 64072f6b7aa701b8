//! The output of `table sources` and `table forget-sources`.

use serde::Serialize;
use serde_json::json;
use tidegate_change::Result;
use tidegate_client::timestamp_ms;
use tidegate_client::v1::TableSource;

use super::table::timestamp;
use crate::context::Context;
use crate::render;

const COLUMNS: [&str; 4] = [
    "source",
    "producer_epoch",
    "highest_number",
    "last_batch_at",
];

#[derive(Debug, Serialize)]
struct SourceLine {
    source: String,
    producer_epoch: u64,
    highest_number: Option<u64>,
    last_batch_at: Option<String>,
}

pub(super) fn print(context: &Context, sources: Vec<TableSource>) -> Result<()> {
    let lines = sources.into_iter().map(|source| SourceLine {
        source: source.source,
        producer_epoch: source.producer_epoch,
        highest_number: source.highest_number,
        last_batch_at: source
            .last_batch_at
            .map(|time| timestamp(timestamp_ms(&time))),
    });
    render::objects(context, &lines.collect::<Vec<_>>(), &COLUMNS)
}

/// Prints the `forgotten` sources, which are sorted, and a notice for each other name.
pub(super) fn print_forgotten(
    context: &Context,
    names: &[String],
    forgotten: &[String],
) -> Result<()> {
    for name in names {
        if forgotten.binary_search(name).is_err() {
            context.say(&format!("the table has no source {name}"));
        }
    }
    let lines = forgotten.iter().map(|name| json!({"source": name}));
    render::objects(context, &lines.collect::<Vec<_>>(), &["source"])
}
