//! Tables and views of a database that are read with `SELECT` alone.
//!
//! - `poller` decides which reads are due, and commits what they found.
//! - `watermark` decides where a poll starts, and `reads` runs it or the first copy.
//! - `reconcile` compares all rows, which finds deletes and whatever polls cannot see.
//! - `counts` compares the numbers of rows in between, which shows when that is needed early.

mod counts;
mod poller;
mod reads;
mod reconcile;
mod watermark;

use tidegate_capture::Layout;
use tidegate_change::Result;
use tidegate_stream::host::Host;
use tidegate_stream::spec::{PollSpec, Target};

pub(crate) use poller::Poller;

use crate::rows::{Relation, Transform};
use watermark::Column;

/// The source of a polled table, as of the last reading of the catalog.
#[derive(Debug)]
pub(crate) struct Source {
    relation: Relation,
    target: Target,
    poll: PollSpec,
    column: Option<Column>,
    transform: Option<Transform>,
    /// Identifies the columns and the settings that decide the table's rows.
    fingerprint: u64,
}

impl Source {
    /// Checks the target's settings against the relation.
    pub(crate) async fn new(host: &Host, target: &Target, relation: Relation) -> Result<Self> {
        let (poll, layout) = (target.poll.clone().unwrap_or_default(), &relation.layout);
        let transform = Transform::of(host, target, layout).await?;
        let output = transform.iter().flat_map(|own| &own.output.fields);
        let columns = layout.fields.iter().chain(output);
        let columns = columns.map(|own| {
            Ok((
                own.name(),
                tidegate_change::types::type_name(own.data_type())?,
            ))
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let parts = serde_json::json!([
            layout.source,
            columns,
            layout.keys(),
            relation.has_ranges,
            poll.column,
            target.selection()
        ]);
        Ok(Self {
            fingerprint: xxhash_rust::xxh3::xxh3_64(parts.to_string().as_bytes()),
            column: Column::of(&relation, &poll)?,
            relation,
            target: target.clone(),
            poll,
            transform,
        })
    }

    /// The columns of the events that the table receives.
    pub(crate) fn layout(&self) -> &Layout {
        self.transform
            .as_ref()
            .map_or(&self.relation.layout, |own| &own.output)
    }
}
