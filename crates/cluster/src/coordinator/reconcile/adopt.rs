//! The state of a table from its log alone (the disaster rule).

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use serde_json::Value;
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::{DeltaLog, Domain, TableSnapshot};

use super::{Reconciler, foreign};
use crate::coordinator::log::marks::read_marks;
use crate::coordinator::log::resolved_spec;
use crate::coordinator::log::sources;
use crate::metadata::{Adopt, Entry, LogProgress, TableId, Watermark};

/// Domain whose field `watermark` holds the table's.
const PROGRESS_DOMAIN: Domain = Domain::Progress;

/// Offset of a partition that a restore removed: a Delta `txn` can be replaced but not deleted.
pub(crate) const NO_OFFSET: i64 = -1;

impl Reconciler {
    /// Takes a Tidegate table that this directory does not know, with its progress; returns its name.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND` where there is no table, `INVALID_ARGUMENT` where it is not one of Tidegate's,
    /// `FOREIGN_REWRITE` where another engine changed it and the log no longer tells how, `TABLE_EXISTS` when name or id are taken.
    pub fn adopt<'a>(
        &'a self,
        location: &'a str,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let log = DeltaLog::new(self.cluster.stores.open(location)?);
            if log.latest_version().await?.is_none() {
                let message = format!("location {location}: holds no table");
                return Err(Error::new(Code::TableNotFound, message));
            }
            let snapshot = log.snapshot(None).await?;
            if !snapshot.domains.contains_key(SPEC_DOMAIN) {
                let message =
                    format!("location {location}: holds a table that Tidegate did not write");
                return Err(Error::new(Code::InvalidArgument, message));
            }
            // What others committed last is taken in with the next batch; here it must only be possible to tell.
            foreign::tail(&log, snapshot.version)
                .await
                .map_err(|e| e.context(format!("location {location}")))?;
            let stored = resolved_spec(location, &snapshot)?;
            let name = name.unwrap_or(&stored.spec.name).to_owned();
            let entry = self.read_table(&log, &snapshot, &name, location).await?;
            self.cluster
                .require(&name, Entry::Adopt(Box::new(entry)))
                .await?;
            Ok(name)
        })
    }

    /// The metadata of a table, from its latest version and its file names.
    pub(crate) async fn read_table(
        &self,
        log: &DeltaLog,
        snapshot: &TableSnapshot,
        name: &str,
        location: &str,
    ) -> Result<Adopt> {
        let head = snapshot.version;
        let head_time_ms = snapshot.in_commit_timestamp_ms.ok_or_else(|| {
            Error::corrupt(format!(
                "location {location}: version {head} has no commit timestamp"
            ))
        })?;
        Ok(Adopt {
            table: TableId(snapshot.metadata.id.clone()),
            name: name.to_owned(),
            location: location.to_owned(),
            head,
            head_time_ms,
            head_digest: log.read_slot(head).await?.map(|slot| Digest::of(&slot)),
            progress: progress_of(snapshot)?,
            attempt_max: self.highest_attempt(log, head).await?,
        })
    }
}

/// The progress that a version records.
pub(crate) fn progress_of(snapshot: &TableSnapshot) -> Result<LogProgress> {
    let id = &snapshot.metadata.id;
    let (batches_count, marks) = read_marks(snapshot)?;
    let prefix = format!("{id}/");
    let offsets: BTreeMap<_, _> = snapshot
        .transactions
        .iter()
        .filter(|(_, txn)| txn.version != NO_OFFSET)
        .filter_map(|(app, txn)| Some((app.strip_prefix(&prefix)?.to_owned(), txn.version)))
        .collect();
    Ok(LogProgress {
        batches_count,
        marks,
        producers: sources::read(snapshot)?,
        offsets,
        watermark: watermark_of(snapshot)?,
    })
}

fn watermark_of(snapshot: &TableSnapshot) -> Result<Watermark> {
    let Some(text) = snapshot.domains.get(PROGRESS_DOMAIN) else {
        return Ok(Watermark::default());
    };
    let progress: Value = serde_json::from_str(text).map_err(|e| {
        Error::corrupt(format!("domain {PROGRESS_DOMAIN} cannot be read")).with_source(e)
    })?;
    Ok(match progress.get("watermark") {
        None | Some(Value::Null) => Watermark::default(),
        Some(value) => Watermark {
            json: value.to_string(),
        },
    })
}
