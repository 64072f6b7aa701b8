//! Reads what a pipeline has saved: in its record, or in the status files of a local data directory.

pub(crate) mod definition;
pub(crate) mod local;
pub(crate) mod mirror;
pub(crate) mod retention;
pub(crate) mod versions;

use tidegate_change::Result;
use tidegate_change::pipeline::member_name;
use tidegate_change::stop::TableStop;
use tidegate_cluster::metadata::{PipelineRecord, State, TableId};
use tidegate_engine::{FeedPosition, StorageMeter, TableInputs};
use tidegate_rpc::v1;
use tidegate_source_database::DatabaseSpec;
use tidegate_source_delta::feed_position;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::checkpoint::parts::Parts;
use tidegate_stream::host::Host;
use tidegate_stream::status::Status;

use crate::spec::{self, empty_checkpoint};

/// Parses a checkpoint without its parts.
pub(crate) fn parse_head(json: &str) -> Result<Checkpoint> {
    empty_checkpoint().with_head(json)
}

/// The stored pipelines, the one in the foreground, and the stopped mirrors, by name.
pub(crate) fn listed<'a>(
    host: &Host,
    state: &'a State,
) -> impl Iterator<Item = (&'a String, &'a PipelineRecord)> {
    let records = state
        .pipelines
        .iter()
        .map(|(name, record)| (name, record.as_ref()));
    records.filter(|(name, record)| {
        record.definition.is_some()
            || host.foreground(name).is_some()
            || definition::is_mirror(host, name, record)
    })
}

/// The status of a pipeline that has a record.
pub(crate) fn status_of<'a>(
    host: &Host,
    name: &'a str,
    record: &'a PipelineRecord,
) -> Result<Status<'a>> {
    let checkpoint = empty_checkpoint().with_record(record)?;
    let describe_source = |file: &str| Ok(spec::parse(file)?.source.describe());
    Ok(Status::of_record(
        host,
        name,
        record,
        checkpoint,
        describe_source,
    ))
}

/// Adds the space that the tables and views of a status take, and the warning of a disk that they fill.
pub async fn add_storage(meter: &StorageMeter, pipeline: &mut v1::Pipeline) {
    let targets = pipeline.tables.iter().map(|table| table.table.as_str());
    let tables =
        Vec::from_iter(targets.chain(pipeline.views.iter().map(|view| view.name.as_str())));
    pipeline.storage = meter.total(tables).await.map(Into::into);
    pipeline.warnings.extend(meter.warning().map(Into::into));
}

/// What a pipeline writes to a table, as a [`tidegate_engine::CheckpointReader`]; none if it does not write the table.
///
/// # Errors
/// `CORRUPT`.
pub fn table_inputs(record: &PipelineRecord, table: &str) -> Result<Option<TableInputs>> {
    let mut checkpoint = empty_checkpoint().with_table_part(record.parts.saved(), table)?;
    let sources = checkpoint
        .tables
        .get(table)
        .map(|progress| progress.sources.clone());
    for source in sources.unwrap_or_default() {
        for part in [member_name("", &source), member_name(table, &source)] {
            checkpoint = checkpoint.with_table_part(record.parts.saved(), &part)?;
        }
    }
    Ok(checkpoint.tables.get(table).map(|progress| TableInputs {
        sources: checkpoint.identified_sources(table),
        former_tables: progress.former_tables.clone(),
        watermark_column: DatabaseSpec::watermark_column(&checkpoint, table),
        feed: feed_position(progress).map(|(source, next_version)| FeedPosition {
            source: TableId(source.clone()),
            next_version: *next_version,
        }),
    }))
}

/// The error that keeps a pipeline from writing a table, as a [`tidegate_engine::StopReader`].
///
/// # Errors
/// `CORRUPT`.
pub fn table_stop(
    pipeline: &str,
    record: &PipelineRecord,
    table: &str,
    id: &str,
) -> Result<Option<TableStop>> {
    stop_in(pipeline, record.parts.saved(), table, id)
}

/// The error of a dropped table says nothing about a new one with its name, so the id must match.
fn stop_in(pipeline: &str, parts: &Parts, table: &str, id: &str) -> Result<Option<TableStop>> {
    let checkpoint = empty_checkpoint().with_table_part(parts, table)?;
    let progress = checkpoint.tables.get(table);
    let progress =
        progress.filter(|progress| progress.id.as_ref().is_none_or(|known| known.0 == id));
    let failure = progress.and_then(|progress| progress.failure(pipeline));
    Ok(failure.map(|failure| failure.into_stop(pipeline)))
}
