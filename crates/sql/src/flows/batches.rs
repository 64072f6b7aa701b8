//! Flows that apply the whole result of a query: `ONCE` and `FROM SNAPSHOT`.

use std::fs::File;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, new_empty_array};
use arrow::datatypes::DataType;
use datafusion::catalog::TableProvider;
use datafusion::datasource::MemTable;
use futures::FutureExt;
use serde_json::Value;
use tidegate_change::source::InputOrder;
use tidegate_change::{BatchResult, Error, Result, Snapshot, TableSpec, json, types};
use tidegate_cluster::format::Feature;
use tidegate_engine::statements::ViewCounts;
use tidegate_engine::{ApplyOptions, ProducerSequence, SourceArgument};
use tidegate_query::output::{OutputFormat, row_writer};
use tidegate_stream::host::record_inputs;

use super::continuous::uses_feed;
use super::feeds::FeedGuard;
use super::seeds;
use super::target::{Events, Target};
use crate::catalog::exists;
use crate::context::Context;
use crate::error::{from_arrow, from_datafusion, invalid, unsupported};
use crate::functions::convert;
use crate::plan::{Planner, ReadPurpose, first_column};
use crate::syntax::Fragment;
use crate::syntax::statement::{Flow, FlowKind};

/// Starts the name under which a table remembers a `ONCE` flow.
pub(super) const ONCE_PREFIX: &str = "once:";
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

pub(super) async fn run(
    context: &Context,
    target: &Target,
    flow: &Flow,
) -> Result<Vec<BatchResult>> {
    let table = target.name.as_str();
    let (writer, reader) = (
        context.engine.host.writer().await?,
        context.engine.host.reader().await?,
    );
    // A table remembers its producers permanently, and commits the mark with the rows.
    let name = flow.name.as_deref().unwrap_or(table).to_ascii_lowercase();
    if let Some(stored) = target
        .stored
        .as_ref()
        .filter(|own| seeds::is_seed(flow, own))
    {
        let Some(sequence) = seeds::sequence(&reader, table, &name, &flow.query).await? else {
            return Ok(Vec::new());
        };
        let options = ApplyOptions {
            sequence: Some(sequence),
            ..ApplyOptions::default()
        };
        return Ok(vec![
            seeds::load(context, stored, &flow.query, options)
                .boxed()
                .await?,
        ]);
    }
    let source = format!("{ONCE_PREFIX}{name}");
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
        input_order: InputOrder::Unordered,
        ..ApplyOptions::default()
    };
    let version = match &flow.kind {
        FlowKind::Append | FlowKind::Changes => None,
        FlowKind::Snapshots { version: None } => Some(implicit_version(context, target).await?),
        FlowKind::Snapshots { version: Some(_) } if flow.once => {
            return Err(unsupported("ONCE together with WITH VERSION"));
        }
        FlowKind::Snapshots {
            version: Some(query),
        } => {
            let mut results = Vec::new();
            while let Some(version) = context
                .deadline
                .bound(next_version(context, target, query).boxed())
                .await?
            {
                results.push(
                    apply(context, target, flow, Some(version), options.clone())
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
        apply(context, target, flow, version, options)
            .boxed()
            .await?,
    ])
}

/// Without `WITH VERSION`, a snapshot has the time of its run if the table's bounds are timestamps, and else the next
/// number from 1.
async fn implicit_version(context: &Context, target: &Target) -> Result<Version> {
    let data_type = target.version_type()?.unwrap_or(DataType::Int64);
    let value = if matches!(data_type, DataType::Timestamp(..)) {
        let mut planner = Planner::open(context).await?;
        let plan = planner
            .query(&Fragment::of("SELECT current_timestamp()")?)
            .await?;
        let row = planner.result(plan).await?.next_batch().await?;
        Arc::clone(
            row.ok_or_else(|| Error::internal("the time has no value"))?
                .column(0),
        )
    } else {
        let last = last_version(context, &target.name).await?;
        let number = match last.is_empty() {
            true => Some(0),
            false => json::value_at(&last, 0)?.as_i64(),
        };
        let number = number.filter(|_| data_type.is_integer()).ok_or_else(|| {
            let table = &target.name;
            invalid(format!(
                "table {table} needs WITH VERSION: its versions are neither integers nor timestamps"
            ))
        })?;
        json::scalar(&DataType::Int64, &number.saturating_add(1).into())?
    };
    Ok(Version {
        column: "version".to_owned(),
        value: convert(&value, &data_type, false).map_err(from_arrow)?,
    })
}

async fn last_version(context: &Context, table: &str) -> Result<ArrayRef> {
    let reader = context.engine.host.reader().await?;
    if !exists(&reader, table) {
        return Ok(new_empty_array(&DataType::Null));
    }
    let found = reader.describe(table).await?;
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
async fn next_version(
    context: &Context,
    target: &Target,
    query: &Fragment,
) -> Result<Option<Version>> {
    let last = Version {
        column: first_column(query)?,
        value: last_version(context, &target.name).await?,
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
    let value = match target.version_type()? {
        Some(data_type) => convert(row.column(0), &data_type, false).map_err(from_arrow)?,
        None => Arc::clone(row.column(0)),
    };
    Ok((value.is_valid(0) && *value != *last.value).then_some(Version { value, ..last }))
}

async fn open_planner<'a>(context: &'a Context, flow: &Flow) -> Result<Planner<'a>> {
    let mut planner = Planner::open(context).await?;
    planner.streams.wants_feed = uses_feed(flow);
    Ok(planner)
}

/// The spec of the table, without running the snapshot's query.
pub(super) async fn plan_spec(
    context: &Context,
    target: &Target,
    flow: &Flow,
) -> Result<TableSpec> {
    let mut planner = open_planner(context, flow).await?;
    if let Some(stored) = target
        .stored
        .as_ref()
        .filter(|own| seeds::is_seed(flow, own))
    {
        planner.query(&flow.query).await?;
        return Ok(stored.spec.clone());
    }
    let mut version_type = target.version_type()?;
    if let FlowKind::Snapshots {
        version: Some(query),
    } = &flow.kind
    {
        let mut version = Version {
            column: first_column(query)?,
            value: last_version(context, &target.name).await?,
        };
        planner.provided.insert(LAST_VERSION, version.relation()?);
        let plan = planner.query(query).await?;
        let found = planner.result_schema(&plan)?.field(0).data_type().clone();
        version.value = new_empty_array(version_type.get_or_insert(found));
        planner
            .provided
            .insert(CURRENT_VERSION, version.relation()?);
    }
    let plan = planner.query(&flow.query).await?;
    let events = Events::of(target, flow, &*planner.result_schema(&plan)?)?;
    let mut fields = events.fields(target, flow)?;
    if let (FlowKind::Snapshots { .. }, Some(data_type)) = (&flow.kind, version_type) {
        fields["snapshot_version_type"] = types::type_name(&data_type)?.into();
    }
    events.table_spec(target, &fields)
}

async fn apply(
    context: &Context,
    target: &Target,
    flow: &Flow,
    version: Option<Version>,
    mut options: ApplyOptions,
) -> Result<BatchResult> {
    let (table, context) = (target.name.as_str(), &mut context.clone());
    context.view_counts = ViewCounts::default();
    options.view_counts = context.view_counts.clone();
    let mut planner = open_planner(context, flow).await?;
    if let Some(version) = &version {
        planner
            .provided
            .insert(CURRENT_VERSION, version.relation()?);
    }
    let mut plan = context.deadline.bound(planner.query(&flow.query)).await?;
    if planner
        .align_mirrors(ReadPurpose::Write(None))
        .boxed()
        .await?
    {
        plan = context.deadline.bound(planner.query(&flow.query)).await?;
    }
    let mut events = Events::of(target, flow, &*planner.result_schema(&plan)?)?;
    events.exact = planner.exact_columns(&plan)?;
    let mut fields = events.fields(target, flow)?;
    if let Some(Version { value, .. }) = version {
        fields["snapshot_version_type"] = types::type_name(value.data_type())?.into();
        let text = match json::value_at(&value, 0)? {
            Value::String(text) => text,
            other => other.to_string(),
        };
        options.snapshot = Some(Snapshot {
            version: Some(text),
            position: None,
            ..Snapshot::default()
        });
    }
    planner.streams.hooks_functions = matches!(flow.kind, FlowKind::Changes);
    let guard = flow
        .once
        .then(|| FeedGuard::install(context, &mut planner, &events.query));
    let mut plan = context.deadline.bound(planner.query(&events.query)).await?;
    if let Some(guard) = guard.filter(|_| planner.streams.has_feed()) {
        guard.arm(&planner, &plan, events.table_spec(target, &fields)?)?;
    }
    record_inputs(&options.view_counts, planner.lineage(&plan)?.inputs);
    let writer = context.writer().await?;
    if options.snapshot.is_none() && Feature::RERUNS.is_in(writer.member().protocol()) {
        options.input_order = InputOrder::Numbered;
        plan = planner.with_order(&plan)?.unwrap_or(plan);
    }
    let mut rows = context.deadline.stream(planner.result(plan).await?);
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
    // An earlier snapshot of this run may have created the table.
    let target = target.reopen(context).await?;
    events.ensure_table(context, &target, &fields).await?;
    writer
        .apply(
            table,
            &[SourceArgument::Path(path.to_string_lossy().into_owned())],
            &options,
        )
        .await
}
