//! Flows that apply the whole result of a query: `ONCE` and `FROM SNAPSHOT`.

use std::fs::File;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, new_empty_array};
use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::datasource::MemTable;
use futures::FutureExt;
use serde_json::Value;
use tidegate_change::{BatchResult, Error, Result, Snapshot, json, types};
use tidegate_query::output::{OutputFormat, row_writer};
use tidegate_server::{ApplyOptions, ProducerSequence, SourceArgument};

use super::target::Events;
use crate::engine::Context;
use crate::error::{from_arrow, from_datafusion, invalid, unsupported};
use crate::plan::{Planner, first_column};
use crate::session::exists;
use crate::syntax::Fragment;
use crate::syntax::statement::{Flow, FlowKind};

const LAST_VERSION: &str = "last_snapshot_version";
const CURRENT_VERSION: &str = "current_snapshot_version";

/// The version of a snapshot, as a column of at most one value.
struct Version {
    column: String,
    value: ArrayRef,
}

impl Version {
    fn relation(&self) -> Result<Arc<dyn TableProvider>> {
        let rows = RecordBatch::try_from_iter_with_nullable([(
            &self.column,
            Arc::clone(&self.value),
            true,
        )])
        .map_err(from_arrow)?;
        Ok(Arc::new(
            MemTable::try_new(rows.schema(), vec![vec![rows]]).map_err(from_datafusion)?,
        ))
    }
}

pub(super) async fn run(context: &Context, table: &str, flow: &Flow) -> Result<Vec<BatchResult>> {
    let (writer, reader) = (
        context.engine.host.writer().await?,
        context.engine.host.reader().await?,
    );
    // A table remembers its producers permanently, and commits the mark with the rows.
    let source = format!(
        "once:{}",
        flow.name.as_deref().unwrap_or(table).to_ascii_lowercase()
    );
    if flow.once && exists(&reader, table) && writer.has_producer(table, &source).await? {
        return Ok(Vec::new());
    }
    let sequence = flow.once.then_some(ProducerSequence {
        source,
        producer_epoch: 0,
        number: 1,
    });
    let options = ApplyOptions {
        sequence,
        ..ApplyOptions::default()
    };
    let version = match &flow.kind {
        FlowKind::Append | FlowKind::Changes => None,
        FlowKind::Snapshots { version: None } => Some(next_number(context, table).await?),
        FlowKind::Snapshots { version: Some(_) } if flow.once => {
            return Err(unsupported("ONCE together with WITH VERSION"));
        }
        FlowKind::Snapshots {
            version: Some(query),
        } => {
            let mut results = Vec::new();
            while let Some(version) = context
                .deadline
                .bound(next_version(context, table, query).boxed())
                .await?
            {
                results.push(
                    apply(context, table, flow, Some(version), options.clone())
                        .boxed()
                        .await?,
                );
                // A query that ignores the last version, such as `SELECT now()`, yields one snapshot in each run.
                if !query.mentions(LAST_VERSION) {
                    break;
                }
            }
            return Ok(results);
        }
    };
    Ok(vec![
        apply(context, table, flow, version, options)
            .boxed()
            .await?,
    ])
}

/// Without `WITH VERSION`, snapshots are numbered from 1.
async fn next_number(context: &Context, table: &str) -> Result<Version> {
    let last = last_version(context, table).await?;
    let number = if last.is_empty() {
        Some(0)
    } else {
        json::value_at(&last, 0)?.as_i64()
    };
    let number = number.ok_or_else(|| {
        invalid(format!(
            "table {table} needs WITH VERSION: its versions are not numbers"
        ))
    })?;
    Ok(Version {
        column: "version".to_owned(),
        value: json::scalar(&DataType::Int64, &number.saturating_add(1).into())?,
    })
}

async fn last_version(context: &Context, table: &str) -> Result<ArrayRef> {
    let reader = context.engine.host.reader().await?;
    if !exists(&reader, table) {
        return Ok(new_empty_array(&DataType::Null));
    }
    let found = reader.describe(table).boxed().await?;
    let data_type = found
        .spec
        .layout()?
        .sequence_type
        .unwrap_or(DataType::Int64);
    if found.watermark.is_null() {
        Ok(new_empty_array(&data_type))
    } else {
        json::scalar(&data_type, &found.watermark)
    }
}

/// The result of `WITH VERSION`, unless it is empty, NULL or the last version again.
async fn next_version(context: &Context, table: &str, query: &Fragment) -> Result<Option<Version>> {
    let last = Version {
        column: first_column(query)?,
        value: last_version(context, table).await?,
    };
    let mut planner = Planner::open(context).await?;
    planner.provided.insert(LAST_VERSION, last.relation()?);
    let plan = planner.query(query).await?;
    let mut rows = planner.result(plan).await?;
    let Some(row) = rows.next_batch().await? else {
        return Ok(None);
    };
    if row.num_rows() > 1 || row.num_columns() != 1 || rows.next_batch().await?.is_some() {
        return Err(
            invalid("WITH VERSION expects one column and at most one row")
                .with_hint("select the lowest version after last_snapshot_version()"),
        );
    }
    let value = Arc::clone(row.column(0));
    Ok((value.is_valid(0) && *value != *last.value).then_some(Version { value, ..last }))
}

async fn apply(
    context: &Context,
    table: &str,
    flow: &Flow,
    version: Option<Version>,
    mut options: ApplyOptions,
) -> Result<BatchResult> {
    let mut planner = Planner::open(context).await?;
    if let Some(version) = &version {
        planner
            .provided
            .insert(CURRENT_VERSION, version.relation()?);
    }
    let plan = context.deadline.bound(planner.query(&flow.query)).await?;
    let events = Events::of(flow, &*planner.result_schema(&plan)?)?;
    let mut fields = events.fields(flow)?;
    if let Some(Version { value, .. }) = version {
        fields["snapshot_version_type"] = types::type_name(value.data_type())?.into();
        let text = match json::value_at(&value, 0)? {
            Value::String(text) => text,
            other => other.to_string(),
        };
        options.snapshot = Some(Snapshot {
            version: Some(text),
            position: None,
            scope: None,
        });
    }
    let plan = context.deadline.bound(planner.query(&events.query)).await?;
    let mut rows = context.deadline.stream(planner.result(plan).await?);
    let writer = context.engine.host.writer().await?;
    let scratch = writer.scratch_directory()?;
    // Tables without a key identify rows by their file, so each flow has a name of its own.
    let path = scratch.path().join(format!(
        "{}.parquet",
        super::plain_name(flow.name.as_deref().unwrap_or(table))?
    ));
    let file = File::create(&path).map_err(|e| Error::io(path.display(), e))?;
    let mut staged = row_writer(OutputFormat::Parquet, rows.schema(), Box::new(file))?;
    while let Some(batch) = rows.next_batch().await? {
        staged.write(&batch)?;
    }
    staged.finish()?;
    events.ensure_table(context, table, &fields).await?;
    writer
        .apply(
            table,
            &[SourceArgument::Path(path.to_string_lossy().into_owned())],
            &options,
        )
        .boxed()
        .await
}
