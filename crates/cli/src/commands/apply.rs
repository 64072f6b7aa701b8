//! `tidegate apply`

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use tidegate_change::{Result, Snapshot};
use tidegate_client::{SubmitOptions, v1};
use tidegate_server::config::Span;

use super::batch;
use super::read::parse_time_ms;
use crate::backend::{ApplyRequest, BatchStatus};
use crate::context::Context;

/// Arguments of `apply`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    pub(crate) table: String,
    /// Files, directories, or object store URLs or prefixes to apply as one table version; - reads stdin.
    #[arg(required = true, value_name = "SOURCE")]
    pub(crate) sources: Vec<String>,
    /// Idempotency key. Derived from the content by default, so the same input is applied once.
    #[arg(long, value_name = "ID")]
    pub(crate) batch_id: Option<String>,
    /// Producer sequence number. Each number is applied once, and never expires.
    #[arg(long, value_name = "SOURCE:EPOCH:NUMBER", conflicts_with = "force", value_parser = sequence)]
    pub(crate) sequence: Option<v1::SourceSequence>,
    /// The scheduler's time for the batch. Rejects a batch older than the retained batch ids.
    #[arg(long, value_name = "TIME")]
    pub(crate) logical_time: Option<String>,
    /// Input format. Detected from content and file name by default, as are gzip and zstd.
    #[arg(long, value_name = "FORMAT", value_parser = ["jsonl", "csv", "parquet", "avro"])]
    pub(crate) format: Option<String>,
    /// Load the files again whose rows were deleted. Without such files and without a batch id, load all files again.
    #[arg(long)]
    pub(crate) force: bool,
    /// If the batch id was applied before, apply only the files that are new or changed.
    #[arg(long, requires = "batch_id")]
    pub(crate) new_files: bool,
    /// Report the result without committing it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return as soon as the cluster accepts the batch, with its job id.
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) no_wait: bool,
    /// Stop waiting after this time, such as 30s or 5m; the batch continues.
    #[arg(long, value_name = "DURATION", conflicts_with = "no_wait", value_parser = span)]
    pub(crate) timeout: Option<Duration>,
    /// Treat the sources as a complete snapshot: keys that they lack are deleted.
    #[arg(long)]
    pub(crate) snapshot: bool,
    /// Version of the snapshot, for `mode: snapshot`. Must increase. Implies --snapshot.
    #[arg(long, value_name = "V", allow_negative_numbers = true)]
    pub(crate) snapshot_version: Option<String>,
    /// Sequence value at which the snapshot was taken, to resync a `mode: cdc` table. Implies --snapshot.
    #[arg(
        long,
        value_name = "P",
        allow_negative_numbers = true,
        conflicts_with = "snapshot_version"
    )]
    pub(crate) snapshot_position: Option<String>,
    /// Spark SQL condition that limits the snapshot, such as "region = 'eu'": only rows for which it holds are deleted.
    #[arg(long, value_name = "CONDITION", requires = "snapshot_version")]
    pub(crate) snapshot_scope: Option<String>,
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let snapshot = Snapshot {
        version: arguments.snapshot_version.clone(),
        position: arguments.snapshot_position.clone(),
        scope: arguments.snapshot_scope.clone(),
        ..Snapshot::default()
    };
    let request = ApplyRequest {
        snapshot: (arguments.snapshot || snapshot != Snapshot::default()).then_some(snapshot),
        options: SubmitOptions {
            logical_time_ms: arguments.logical_time_ms()?,
            batch_id: arguments.batch_id,
            sequence: arguments.sequence,
            format: arguments.format,
            offsets: BTreeMap::new(),
            force: arguments.force,
            new_files: arguments.new_files,
            dry_run: arguments.dry_run,
        },
        table: arguments.table,
        sources: arguments.sources,
        no_wait: arguments.no_wait,
        timeout: arguments.timeout,
    };
    if let Some(result) = Box::pin(crate::edition::apply_feed(context, &request)).await? {
        return batch::report(
            context,
            &BatchStatus::Done(Box::new(result)),
            request.options.dry_run,
        );
    }
    let status = context.writing_backend()?.apply(&request).await?;
    if request.options.dry_run {
        context.say("dry run: nothing is applied");
    }
    if let BatchStatus::Done(result) = &status
        && result.repeated
    {
        context.say(&format!("already applied, as version {}", result.version));
    }
    batch::report(context, &status, request.options.dry_run)
}

impl Arguments {
    fn logical_time_ms(&self) -> Result<Option<i64>> {
        let time = self.logical_time.as_deref();
        time.map(|text| parse_time_ms("--logical-time", text))
            .transpose()
    }
}

/// A place in the sequence of a source as the command line writes it; the source may hold colons.
fn sequence(text: &str) -> std::result::Result<v1::SourceSequence, String> {
    let mut parts = text.rsplitn(3, ':');
    let mut number = || parts.next()?.parse().ok();
    let (number, producer_epoch) = (number(), number());
    match (parts.next(), producer_epoch, number) {
        (Some(source), Some(producer_epoch), Some(number)) if !source.is_empty() => {
            Ok(v1::SourceSequence {
                source: source.to_owned(),
                producer_epoch,
                number,
            })
        }
        _ => Err("expected SOURCE:EPOCH:NUMBER, such as orders:1:42".to_owned()),
    }
}

/// A span of time as the command line writes it.
pub(crate) fn span(text: &str) -> std::result::Result<Duration, String> {
    match Span::parse(text) {
        Some(span) => Ok(span.duration()),
        None => Err("expected a duration such as 30s, 5m or 1h30m".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_in_a_sequence_names_source_epoch_and_number() {
        let place = sequence("db:orders:3:42").unwrap();
        assert_eq!(place.source, "db:orders");
        assert_eq!((place.producer_epoch, place.number), (3, 42));
        for wrong in ["orders", "orders:42", ":1:42", "orders:x:42", "orders:1:-1"] {
            assert!(sequence(wrong).is_err(), "{wrong}");
        }
    }
}
