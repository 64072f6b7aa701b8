//! `EXPLAIN` for the statements that create and refresh a materialized view.

use arrow::datatypes::DataType;
use futures::FutureExt;
use serde_json::json;
use tidegate_change::Result;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::Lineage;
use tidegate_query::Rows;

use super::Materialization;
use super::query::ViewQuery;
use crate::context::Context;
use crate::outcome::rows_of;
use crate::syntax::statement::{Name, ViewDefinition};

/// Describes how a stored view, or one with this definition, is refreshed.
pub(crate) async fn explain(
    context: &Context,
    name: &Name,
    definition: Option<&ViewDefinition>,
) -> Result<Rows> {
    let reader = context.engine.host.reader().await?;
    let table = context.session.namespace.table(name, &reader);
    let (view, recorded) = if let Some(definition) = definition {
        let spec = Materialization::plan(context, &table, definition, false)
            .boxed()
            .await?
            .spec;
        (ViewQuery::new(context, spec)?, None)
    } else {
        context.caller.require(Permission::Inspect(&table))?;
        let recorded = Lineage::of(&reader.snapshot(&table, None).await?)?;
        (ViewQuery::open(context, &table).await?, recorded)
    };
    let recorded = recorded.unwrap_or_default();
    let planned = view.plan(&[]).await?;
    let mut lines = planned.strategy.describe();
    for input in &planned.lineage.inputs {
        let read = recorded
            .input(&input.id)
            .map(|read| format!(", last read at version {}", read.version));
        lines.push(format!(
            "input: {} version {}{}",
            input.name,
            input.version,
            read.unwrap_or_default()
        ));
    }
    if let Some(last) = recorded.refresh {
        let scanned = last.scanned.iter();
        lines.extend(scanned.map(|name| format!("scanned in full by the last refresh: {name}")));
        lines.push(match last.recompute_reason {
            Some(reason) => format!("last refresh: recomputed, because {reason}"),
            None => "last refresh: incremental".to_owned(),
        });
    }
    let rows: Vec<_> = lines.iter().map(|line| json!([line])).collect();
    rows_of(&[("plan", DataType::Utf8)], &rows)
}
