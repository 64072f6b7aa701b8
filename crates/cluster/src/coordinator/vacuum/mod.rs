//! Vacuum: what no version inside retention needs goes (commit protocol 2.8).
//!
//! A version is kept as long as it, or the one that replaced it, is younger than `deleted_file_retention`;
//! the oldest of them is the `base`. [`rules`] says which files go. The order is what makes it safe:
//!
//! 1. Commits of others are taken in, since that reads files which they removed.
//! 2. `GcFloor` says that all attempts below it are closed: none of them will ever name a file again.
//! 3. The head is read after that. Whatever is committed later names files of the head, or of attempts from
//!    the floor on, which are not touched. So batches go on meanwhile.
//! 4. Files go by an explicit list, then the old end of the log, since only the log tells which files of other
//!    engines were the table's.
//!
//! Whatever is left by a crash is found by the next vacuum.

mod rules;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore};
use serde::Serialize;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::log::{CommitOrigin, classify};
use tidegate_delta::{DeltaLog, TableSnapshot, names, properties};

use super::Coordinator;
use super::foreign::{self, Tail};
use super::hold::Hold;
use super::restore::Restores;
use super::submit::resolved_spec;
use crate::metadata::{Entry, Expire, GcFloor, TableId, TableState};

use rules::Rules;

/// Files that one vacuum deletes at most.
const FILES_MAX: usize = 100_000;

/// Files of the log that are deleted between two looks at whose place it is.
const LOG_FILES_AT_ONCE: usize = 100;

/// What a vacuum deleted, or would delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct VacuumReport {
    /// The table.
    pub table: String,
    /// The oldest version that can be read.
    pub oldest_version: TableVersion,
    /// Files that went, those of the log apart.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Commits and checkpoints that went.
    pub log_files: u64,
    /// Whether there is more than one vacuum deletes.
    pub has_more: bool,
    /// Their paths below the table's root, where nothing was deleted yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// What is old of a table.
#[derive(Debug, Default)]
struct Expired {
    oldest: TableVersion,
    files: Vec<ObjectMeta>,
    has_more: bool,
    log_files: Vec<ObjectMeta>,
}

impl Coordinator {
    /// Deletes files and log entries that no version inside retention needs; a dry run only says which.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or what the store says; what is left is found by the next vacuum.
    pub async fn vacuum(&self, name: &str, dry_run: bool) -> Result<VacuumReport> {
        let (id, table) = self.table_named(name).await?;
        table
            .require_active()
            .map_err(|refusal| refusal.into_error(name))?;
        if !dry_run {
            self.close_old_attempts(&id, name).await?;
        } else if let Err(error) = Box::pin(self.catch_up(&id, &table)).await
            && error.code() != Code::CommitConflict
        {
            return Err(error);
        }
        let base = self.choose_base(&id, dry_run).await?;
        // ORDER: the head is read after the floor and the base were set.
        let table = self.table(&id).await?;
        let log = self.log(&table)?;
        let expired = self.expired(&id, &table, &log, base, dry_run).await?;
        let mut report = report_of(name, &expired);
        if dry_run {
            let root = log.root().path();
            let all = expired.files.iter().chain(&expired.log_files);
            let paths = all.filter_map(|object| below(root, &object.location));
            report.paths = paths.map(str::to_owned).collect();
            return Ok(report);
        }
        Hold::new(self, &id, None).check().await?;
        delete(&log, expired.files).await?;
        let _place = self.keep_place(name).await?;
        // Another table may come to the place, and its commits have the same names.
        let mut hold = Hold::new(self, &id, None);
        for some in expired.log_files.chunks(LOG_FILES_AT_ONCE) {
            hold.check().await?;
            delete(&log, some.to_vec()).await?;
        }
        self.parts
            .stores
            .remove_empty_directories(&table.location)?;
        tracing::info!(
            table = name,
            files = report.files,
            bytes = report.bytes,
            log_files = report.log_files,
            "old files were deleted"
        );
        report.paths = Vec::new();
        Ok(report)
    }

    /// Takes in what others committed, and closes all attempts that nobody works on.
    async fn close_old_attempts(&self, id: &TableId, name: &str) -> Result<()> {
        let lock = self.locks.of(id);
        let _working = lock.lock().await;
        self.resolve(id).await?;
        self.close_leftovers(id, &*self.table(id).await?).await?;
        self.follow_log(id).await?;
        self.clean_up(id).await?;
        let floor = self
            .state()
            .await
            .map(|state| state.attempt_number(state.last_applied + 1))?;
        let floor = self
            .table(id)
            .await?
            .oldest_alive()
            .map_or(floor, |alive| alive.min(floor));
        let entry = GcFloor {
            table: id.clone(),
            floor,
            time_ms: Some(self.parts.clock.now_ms()),
        };
        self.require(name, Entry::GcFloor(entry)).await?;
        Ok(())
    }

    /// The oldest version to keep. Unless this is a dry run, older ones can no longer be restored.
    async fn choose_base(&self, id: &TableId, dry_run: bool) -> Result<TableVersion> {
        let table = self.table(id).await?;
        let newest = self.head_snapshot(id, &table).await?;
        let (files_ms, _) = retentions_ms(&table.name, &newest)?;
        let base = version_kept(&self.log(&table)?, files_ms, self.parts.clock.now_ms())
            .await?
            .min(newest.version);
        if !dry_run && base > table.oldest_kept {
            self.require(
                &table.name,
                Entry::Expire(Expire {
                    table: id.clone(),
                    oldest_kept: base,
                }),
            )
            .await?;
        }
        Ok(base)
    }

    async fn expired(
        &self,
        id: &TableId,
        table: &TableState,
        log: &DeltaLog,
        base: TableVersion,
        dry_run: bool,
    ) -> Result<Expired> {
        let newest = self.head_snapshot(id, table).await?;
        let head = newest.version;
        let (files_ms, log_ms) = retentions_ms(&table.name, &newest)?;
        let now_ms = self.parts.clock.now_ms();
        let oldest = match base == head {
            true => Arc::clone(&newest),
            false => Arc::new(log.snapshot(Some(base)).await?),
        };
        let floor = match dry_run {
            // Nothing is deleted: what would be closed now is taken for closed.
            true => table.oldest_alive().unwrap_or(u64::MAX),
            false => table.gc_floor,
        };
        let first = self.first_attempt(log, (base, head)).await?;
        let below = first.map_or(floor, |first| first.min(floor));
        let mut rules = Rules::new(self.parts.consensus.writer(), below, &oldest, &newest)?;
        // A restore references files of attempts that may be older than the base.
        let restores: Vec<_> = Restores::of(&newest)?.after(base).collect();
        for version in restores {
            rules.keep(&log.snapshot(Some(version)).await?)?;
        }
        let mut expired = list(log, rules, &oldest).await?;
        expired.oldest = base;
        if expired.has_more {
            return Ok(expired);
        }
        // Who keeps the log for longer than the files sees what was done, but not the rows; who keeps it for
        // less keeps what the versions need.

        let kept_ms = files_ms.zip(log_ms).map(|(files, log)| files.max(log));
        let mut kept = version_kept(log, kept_ms, now_ms).await?.min(base);
        // What others append to a table without keys is told by the newest own commit below it.
        if let Tail::Foreign(own, _) = foreign::tail(log, head).await? {
            kept = kept.min(own);
        }
        expired.log_files = log.expired_files(kept).await?;
        if !expired.log_files.is_empty() {
            // A checkpoint that cannot be read covers nothing.
            log.snapshot(Some(kept)).await?;
        }
        Ok(expired)
    }

    /// The attempt of the first own commit of a range: later versions are of later attempts, and so are their
    /// files. None where the range has no own commit.
    async fn first_attempt(
        &self,
        log: &DeltaLog,
        (base, head): (TableVersion, TableVersion),
    ) -> Result<Option<u64>> {
        let writer = self.parts.consensus.writer();
        for version in (base.0..=head.0).map(TableVersion) {
            let Some(commit) = log.read_commit_if_there(version).await? else {
                continue;
            };
            if let CommitOrigin::Own { attempt } = classify(&commit)
                && let Some(attempt) = names::parse_attempt(&attempt)
                && attempt.writer == writer
            {
                return Ok(Some(attempt.index));
            }
        }
        Ok(None)
    }
}

/// Retention of removed files and of the log: the spec's, or a longer one that another writer set.
fn retentions_ms(name: &str, snapshot: &TableSnapshot) -> Result<(Option<i64>, Option<i64>)> {
    let spec = resolved_spec(name, snapshot)?.spec;
    let longer = |own: Option<i64>, property| {
        own.map(|own| own.max(snapshot.interval_ms(property).unwrap_or(own)))
    };
    Ok((
        longer(
            spec.deleted_file_retention.ms(),
            properties::DELETED_FILE_RETENTION,
        ),
        longer(spec.log_retention.ms(), properties::LOG_RETENTION),
    ))
}

/// The oldest version to keep: the one that was the newest when the retention began.
async fn version_kept(
    log: &DeltaLog,
    retention_ms: Option<i64>,
    now_ms: i64,
) -> Result<TableVersion> {
    let oldest = log.oldest_version().await?.unwrap_or_default();
    let Some(retention_ms) = retention_ms else {
        return Ok(oldest);
    };
    let begin_ms = now_ms.saturating_sub(retention_ms);
    let version = log.last_version_until(begin_ms).await?;
    Ok(version.map_or(oldest, |version| version.max(oldest)))
}

/// The files below the table's root that go.
async fn list(log: &DeltaLog, mut rules: Rules, oldest: &TableSnapshot) -> Result<Expired> {
    let root = log.root();
    let failed = |e| Error::new(Code::Io, format!("failed to list {}", root.path())).with_source(e);
    let mut expired = Expired::default();
    let mut strangers = Vec::new();
    let mut objects = root.store().list(Some(root.path()));
    while let Some(object) = objects.try_next().await.map_err(failed)? {
        let Some(path) = below(root.path(), &object.location) else {
            continue;
        };
        if rules.go(path) {
            expired.files.push(object);
        } else if rules.may_be_of_others(path) {
            strangers.push(object);
        }
        if expired.files.len() >= FILES_MAX {
            expired.has_more = true;
            return Ok(expired);
        }
    }
    if !strangers.is_empty() {
        rules.learn(removed_until(log, oldest.version).await?);
        strangers.retain(|object| {
            below(root.path(), &object.location).is_some_and(|path| rules.go(path))
        });
        expired.files.append(&mut strangers);
    }
    Ok(expired)
}

/// What commits up to a version took out of the table, or wrote for a feed that is no longer read.
async fn removed_until(log: &DeltaLog, last: TableVersion) -> Result<BTreeSet<String>> {
    let mut removed = BTreeSet::new();
    let Some((first, _)) = log.commit_range().await? else {
        return Ok(removed);
    };
    for version in (first.0..=last.0).map(TableVersion) {
        if let Some(commit) = log.read_commit_if_there(version).await? {
            rules::note_removed(&commit.actions, &mut removed);
        }
    }
    Ok(removed)
}

/// Deletes an explicit list; what is gone already is no failure.
async fn delete(log: &DeltaLog, objects: Vec<ObjectMeta>) -> Result<()> {
    let store = log.root().store();
    let locations = objects.into_iter().map(|object| Ok(object.location));
    let locations: Vec<object_store::Result<Path>> = locations.collect();
    let mut deleted = store.delete_stream(stream::iter(locations).boxed());
    while let Some(result) = deleted.next().await {
        match result {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(e) => {
                let message = format!("failed to delete a file in {}", log.root().path());
                return Err(Error::new(Code::Io, message).with_source(e));
            }
        }
    }
    Ok(())
}

fn report_of(name: &str, expired: &Expired) -> VacuumReport {
    VacuumReport {
        table: name.to_owned(),
        oldest_version: expired.oldest,
        files: expired.files.len() as u64,
        bytes: expired.files.iter().map(|object| object.size).sum(),
        log_files: expired.log_files.len() as u64,
        has_more: expired.has_more,
        paths: Vec::new(),
    }
}

/// The path of an object below the table's root.
fn below<'a>(root: &Path, location: &'a Path) -> Option<&'a str> {
    let rest = location.as_ref().strip_prefix(root.as_ref())?;
    Some(rest.trim_start_matches('/'))
}
