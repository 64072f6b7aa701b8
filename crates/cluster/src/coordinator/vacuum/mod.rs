//! Vacuum: what no version inside retention needs goes.
//!
//! A version is kept as long as it, or the one that replaced it, is younger than `deleted_file_retention`;
//! the oldest of them is the `base`. [`rules`] says which files go. The order is what makes it safe:
//!
//! 1. Commits of others are taken in, since that reads files which they removed.
//! 2. `GcFloor` says that all attempts below it are closed: none of them will ever name a file again.
//! 3. The head is read after that. Whatever is committed later names files of the head, or of attempts from
//!    the floor on, which are not touched. So batches go on meanwhile.
//! 4. Files go while the table is listed, then the old end of the log, since only the log tells which files of
//!    other engines were the table's.
//!
//! A table with `iceberg: true` also keeps the versions from its oldest retained publication on. A batch job keeps those
//! from its submission on, and the versions that its commit has replaced expire together.
//!
//! A table also keeps the changes that its own flows have not read, until they are [`UNREAD_DAYS_MAX`] days old.
//!
//! Whatever is left by a crash is found by the next vacuum.

mod checkpoint;
mod pace;
mod rules;

use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::ObjectStore;
use serde::Serialize;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::log::{CommitOrigin, LogCleanup, classify};
use tidegate_delta::{DeltaLog, TableSnapshot, names, properties};
use tidegate_iceberg::Expiry;

use self::pace::Pace;
use self::rules::Rules;
use super::access::hold::Hold;
use super::commit::attempt::Committer;
use super::privacy::erasure::erased_before;
use super::reconcile::foreign::{self, Tail};
use super::schema::removal::{FILES_AT_ONCE_MAX, below, delete_all};
use super::writers::writer::{NO_SHARE, Writer};
use super::{ClusterAccess, FileCollector, Publisher, Reconciler, WriterQueue};
use crate::coordinator::log::branches;
use crate::coordinator::log::resolved_spec;
use crate::coordinator::log::restores::Restores;
use crate::metadata::{Entry, Expire, GcFloor, Job, Refusal, TableId, TableState};

/// Files that a dry run lists at most.
const FILES_MAX: usize = 100_000;

/// Files of one step, after which a vacuum may pause, and checks that the location is still the table's.
const STEP_FILES: usize = 100;

/// The age up to which changes are kept for a flow that has not read them. A forgotten flow must not fill the lake.
pub const UNREAD_DAYS_MAX: i64 = 30;

/// Which versions one vacuum keeps, if not only those of the table's retention.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeptVersions {
    /// Replaces the table's `deleted_file_retention`.
    pub retention_ms: Option<i64>,
    /// The last version that every flow on the table's feed has read.
    pub last_read: Option<TableVersion>,
}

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
    /// Whether a dry run found more files than it lists.
    pub has_more: bool,
    /// Their paths below the table's root, where nothing was deleted yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// Writes checkpoints, and deletes what no retained version needs.
#[derive(Debug)]
pub struct Retention {
    pub(super) cluster: Arc<ClusterAccess>,
    pub(super) publisher: Arc<Publisher>,
    pub(super) collector: Arc<FileCollector>,
    pub(super) writers: Arc<WriterQueue>,
    pub(super) committer: Arc<Committer>,
    pub(super) reconciler: Arc<Reconciler>,
}

impl Retention {
    /// Deletes files and log entries that no version inside retention needs; a dry run only says which.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, `FOREIGN_REWRITE`, or what the store says; what is left is found by the next vacuum.
    pub fn vacuum<'a>(
        &'a self,
        name: &'a str,
        dry_run: bool,
        kept: KeptVersions,
    ) -> BoxFuture<'a, Result<VacuumReport>> {
        Box::pin(async move { self.vacuum_with(name, dry_run, None, kept).await })
    }

    /// With `first`, deletes all versions before that one, which must have a checkpoint, whatever the retention.
    pub(crate) async fn vacuum_with(
        &self,
        name: &str,
        dry_run: bool,
        first: Option<TableVersion>,
        kept: KeptVersions,
    ) -> Result<VacuumReport> {
        let (id, table) = self.cluster.table_named(name).await?;
        table
            .require_active()
            .map_err(|refusal| refusal.into_error(name))?;
        self.reconciler.require_sole_writer(name).await?;
        if !dry_run {
            self.close_old_attempts(&id, name).await?;
            self.collector
                .collect_aborted(&id, &*self.cluster.table(&id).await?)
                .await?;
        }
        let (base, iceberg) = Box::pin(self.choose_base(&id, dry_run, first, kept)).await?;
        // ORDER: the head is read after the floor and the base were set.
        let (table, jobs) = self.table_with_jobs(&id).await?;
        let log = self.cluster.log(&table)?;
        let newest = self.cluster.head_snapshot(&id, &table).await?;
        let mut report = VacuumReport {
            table: name.to_owned(),
            oldest_version: base,
            ..VacuumReport::default()
        };
        let mut rules = Box::pin(self.rules(&table, &log, (base, &newest), dry_run)).await?;
        let mut hold = (!dry_run).then(|| Hold::new(&self.cluster, &id, None));
        // ORDER: a snapshot leaves the Iceberg metadata before its files are deleted.
        if let Some((iceberg, hold)) = iceberg.as_ref().zip(hold.as_mut()) {
            hold.check().await?;
            let sizes = Box::pin(iceberg.commit(log.root())).await?;
            report.files += sizes.len() as u64;
            report.bytes += sizes.iter().sum::<u64>();
        }
        (rules.iceberg, rules.is_erasing) = (iceberg, first.is_some());
        let is_branched =
            |job: &Arc<Job>| job.order.branch.is_some() || job.order.first_passed.is_some();
        rules.keeps_state = first.is_none() && jobs.iter().any(is_branched);
        let mut pace = Pace::default();
        Box::pin(self.sweep((&id, &log), rules, (hold, &mut pace), &mut report)).await?;
        if report.has_more {
            return Ok(report);
        }
        let cleanup = match first {
            Some(first) => log.plan_cut(first).await?,
            None => Box::pin(self.plan_log_cleanup(name, &log, base, &newest)).await?,
        };
        report.log_files = cleanup.len() as u64;
        if dry_run {
            report.has_more = cleanup.len() > FILES_MAX;
            report.paths.extend(cleanup.into_paths().take(FILES_MAX));
            return Ok(report);
        }
        self.clean_log((&id, &log), name, cleanup, &mut pace)
            .await?;
        self.cluster
            .stores
            .remove_empty_directories(&table.location)?;
        tracing::info!(
            table = name,
            files = report.files,
            bytes = report.bytes,
            log_files = report.log_files,
            "old files were deleted"
        );
        Ok(report)
    }

    /// Lists the table and deletes the files that go, or without a hold reports their paths.
    async fn sweep(
        &self,
        (id, log): (&TableId, &DeltaLog),
        mut rules: Rules,
        (mut hold, pace): (Option<Hold<'_>>, &mut Pace),
        report: &mut VacuumReport,
    ) -> Result<()> {
        let root = log.root();
        let failed =
            |e| tidegate_delta::error::failed(format!("failed to list {}", root.path()), e);
        let mut objects = root.store().list(Some(root.path()));
        let (mut chosen, mut listed) = (Vec::new(), 0_usize);
        let at_once = match self.cluster.options.paces_vacuum {
            true => STEP_FILES,
            false => FILES_AT_ONCE_MAX,
        };
        while let Some(object) = objects.try_next().await.map_err(failed)? {
            listed += 1;
            if listed.is_multiple_of(STEP_FILES) && hold.is_some() {
                pace.pause(&self.cluster, id).await?;
            }
            let Some(path) = below(root.path(), &object.location) else {
                continue;
            };
            if !rules.go(log, path).await? {
                continue;
            }
            match &mut hold {
                None if report.paths.len() == FILES_MAX => {
                    report.has_more = true;
                    break;
                }
                None => report.paths.push(path.to_owned()),
                Some(hold) => {
                    chosen.push(object.location);
                    if chosen.len() == at_once {
                        hold.check().await?;
                        delete_all(log, std::mem::take(&mut chosen)).await?;
                    }
                }
            }
            report.files += 1;
            report.bytes += object.size;
        }
        if let Some(hold) = &mut hold {
            hold.check().await?;
            delete_all(log, chosen).await?;
        }
        Ok(())
    }

    async fn clean_log(
        &self,
        (id, log): (&TableId, &DeltaLog),
        name: &str,
        cleanup: LogCleanup,
        pace: &mut Pace,
    ) -> Result<()> {
        // Another table may come to the place, and its commits have the same names.
        let mut hold = Hold::new(&self.cluster, id, None);
        let mut paths = cleanup.into_paths();
        loop {
            let mut some = Vec::new();
            for path in paths.by_ref().take(STEP_FILES) {
                some.push(log.root().location(&path)?);
            }
            if some.is_empty() {
                return Ok(());
            }
            pace.pause(&self.cluster, id).await?;
            // Taken for each chunk, because checkpoints wait for it too.
            let _place = self.writers.keep_place(name).await?;
            hold.check().await?;
            delete_all(log, some).await?;
        }
    }

    /// Takes in what others committed, and closes all attempts that nobody works on.
    async fn close_old_attempts(&self, id: &TableId, name: &str) -> Result<()> {
        let mut writer = Writer::new(&self.writers, NO_SHARE);
        writer.lock(id).await?;
        writer.refresh(id, || self.raise_floor(id, name)).await
    }

    /// The caller holds the table's lock.
    async fn raise_floor(&self, id: &TableId, name: &str) -> Result<()> {
        self.publisher.resolve(id).await?;
        self.committer
            .close_leftovers(id, &*self.cluster.table(id).await?)
            .await?;
        self.reconciler.follow_log(id).await?;
        let floor = self
            .cluster
            .state()
            .await
            .map(|state| state.attempt_number(state.last_applied + 1))?;
        let floor = self
            .cluster
            .table(id)
            .await?
            .oldest_alive()
            .map_or(floor, |alive| alive.min(floor));
        let entry = GcFloor {
            table: id.clone(),
            floor,
            time_ms: Some(self.cluster.clock.now_ms()),
        };
        self.cluster.require(name, Entry::GcFloor(entry)).await?;
        Ok(())
    }

    /// The oldest version to keep, and the Iceberg files that expire with the older ones. Unless this is a dry run,
    /// those can no longer be restored.
    async fn choose_base(
        &self,
        id: &TableId,
        dry_run: bool,
        first: Option<TableVersion>,
        kept: KeptVersions,
    ) -> Result<(TableVersion, Option<Expiry>)> {
        let (table, jobs) = self.table_with_jobs(id).await?;
        let read_by_jobs = jobs.iter().filter_map(|job| job.version_before);
        let compacted = self.writers.background.turns(id).kept_version();
        let needed_by_jobs = read_by_jobs.chain(compacted).min();
        let newest = self.cluster.head_snapshot(id, &table).await?;
        let (files_ms, _) = retentions_ms(&table.name, &newest)?;
        let files_ms = kept.retention_ms.or(files_ms);
        let (log, now_ms) = (self.cluster.log(&table)?, self.cluster.clock.now_ms());
        let mut base = match first {
            // An erasure must not read earlier commits: a former owner of its job may be deleting them, in any order.
            Some(first) => {
                let existing = log.oldest_version().await?.unwrap_or_default();
                first.max(existing).max(table.oldest_kept)
            }
            // An interrupted cleanup may have left some commits of versions that have already expired.
            None => version_kept(&log, files_ms, now_ms)
                .await?
                .max(table.oldest_kept)
                .min(newest.version),
        };
        let (spec, mut iceberg) = (resolved_spec(&table.name, &newest)?.spec, None);
        if spec.iceberg {
            let since_ms = files_ms.map_or(i64::MIN, |ms| now_ms.saturating_sub(ms));
            iceberg = Expiry::plan(log.root(), first.map_or(since_ms, |_| i64::MAX)).await?;
            // Without a publication, the first one may be reading any version that still exists.
            let needed = iceberg
                .as_ref()
                .map(Expiry::oldest_version)
                .unwrap_or_default();
            let existing = log.oldest_version().await?.unwrap_or_default();
            base = base.min(needed.max(existing).max(table.oldest_kept));
        }
        // No branch spans the commits of an erasure.
        if first.is_none() {
            let needed = needed_by_jobs.map_or(base, |needed| needed.max(table.oldest_kept));
            base = base.min(needed);
            if let Some(last_read) = kept.last_read.filter(|version| *version < base) {
                let limit = version_kept(&log, Some(UNREAD_DAYS_MAX * 86_400_000), now_ms).await?;
                base = base.min(last_read.max(limit).max(table.oldest_kept));
            }
            let branch_base = branches::base_around(&log, &newest, base).await?;
            base = branch_base.unwrap_or(base);
        }
        if first.is_some_and(|first| base < first) {
            let message = format!(
                "table {}: its Iceberg metadata or a catalog still names version {base}",
                table.name
            );
            return Err(Error::new(Code::Unavailable, message).with_hint(
                "`tidegate table describe` shows why; correct that, and repeat the erasure",
            ));
        }
        if !dry_run && base > table.oldest_kept {
            self.cluster
                .require(
                    &table.name,
                    Entry::Expire(Expire {
                        table: id.clone(),
                        oldest_kept: base,
                    }),
                )
                .await?;
        }
        Ok((base, iceberg))
    }

    /// A table and the jobs that batches may pass, from one state: a job's commit replaces it by a record of its branch.
    async fn table_with_jobs(&self, id: &TableId) -> Result<(Arc<TableState>, Vec<Arc<Job>>)> {
        let state = self.cluster.state().await?;
        let table = state.tables.get(id);
        let table = table.ok_or_else(|| Refusal::TableUnknown.into_error(&id.0))?;
        let jobs = state
            .writing_jobs(id)
            .filter(|job| job.request.passable.is_some());
        Ok((Arc::clone(table), jobs.cloned().collect()))
    }

    /// The rules that keep the versions from `base` to `newest`.
    async fn rules(
        &self,
        table: &TableState,
        log: &DeltaLog,
        (base, newest): (TableVersion, &Arc<TableSnapshot>),
        dry_run: bool,
    ) -> Result<Rules> {
        let head = newest.version;
        let oldest = match base == head {
            true => Arc::clone(newest),
            false => Arc::new(log.snapshot(Some(base)).await?),
        };
        let floor = match dry_run {
            // Nothing is deleted: what would be closed now is taken for closed.
            true => table.oldest_alive().unwrap_or(u64::MAX),
            false => table.gc_floor,
        };
        let first = self.first_attempt(log, (base, head)).await?;
        let below = first.map_or(floor, |first| first.min(floor));
        let mut rules = Rules::read(
            log,
            (self.cluster.consensus.writer(), below),
            &oldest,
            newest,
        )
        .await?;
        // A restore references files of attempts that may be older than the base.
        let restores: Vec<_> = Restores::of(newest)?.after(base).collect();
        for version in restores {
            rules.keep(&log.snapshot(Some(version)).await?)?;
        }
        Ok(rules)
    }

    async fn plan_log_cleanup(
        &self,
        name: &str,
        log: &DeltaLog,
        base: TableVersion,
        newest: &TableSnapshot,
    ) -> Result<LogCleanup> {
        let (files_ms, log_ms) = retentions_ms(name, newest)?;
        let now_ms = self.cluster.clock.now_ms();
        // Who keeps the log for longer than the files sees what was done, but not the rows; who keeps it for
        // less keeps what the versions need.
        let kept_ms = files_ms.zip(log_ms).map(|(files, log)| files.max(log));
        let mut kept = version_kept(log, kept_ms, now_ms).await?.min(base);
        // What others append to a table without keys is told by the newest own commit below it.
        if let Tail::Foreign(own, _) = foreign::tail(log, newest.version).await? {
            kept = kept.min(own);
        }
        let mut cleanup = log.plan_cleanup(kept, now_ms).await?;
        // A paused node may have written a file of an erased version, which no retention protects.
        if let Some(first) = erased_before(log, newest, base).await?
            && cleanup.covered_by < Some(first)
        {
            let late_files = log.plan_cut(first).await?;
            if !late_files.is_empty() {
                cleanup = late_files;
            }
        }
        if let Some(covering) = cleanup.covered_by {
            // A checkpoint that cannot be read covers nothing.
            log.snapshot(Some(covering)).await?;
        }
        Ok(cleanup)
    }

    /// The attempt of the first own commit of a range: later versions are of later attempts, and so are their
    /// files. None where the range has no own commit.
    pub(crate) async fn first_attempt(
        &self,
        log: &DeltaLog,
        (base, head): (TableVersion, TableVersion),
    ) -> Result<Option<u64>> {
        let writer = self.cluster.consensus.writer();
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
    let version = log.last_version_until_if_known(begin_ms).await?;
    Ok(version.map_or(oldest, |version| version.max(oldest)))
}
