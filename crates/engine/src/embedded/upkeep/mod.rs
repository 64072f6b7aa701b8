//! Upkeep of tables: what batches leave to be done.
//!
//! - [`TableEngine::keep_up`]: after a batch, whatever is due: `checkpoint` by the size of the log, vacuum by
//!   `schedule`. Vacuum keeps the changes that are `unread`.
//! - `optimize` compacts, and `back_pressure` delays batches while that is behind.
//! - [`TableEngine::publish`]: Iceberg metadata and `catalogs`, after every commit; `publishing` coalesces it on a node.
//! - [`TableEngine::vacuum`], [`Reader::verify`]: by hand.
//!
//! Nothing here changes rows, and a batch never fails because of it.

mod back_pressure;
mod catalogs;
mod checkpoint;
mod entry_files;
mod iceberg;
pub(crate) mod optimize;
mod publishing;
mod quiet;
mod schedule;
pub(crate) mod unread;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use tidegate_apply::job::verify_on;
use tidegate_apply::{Limits, TableCheck, TableRanges, VerifyWork};
use tidegate_change::spec::{MaintenanceMode, TableSpec};
use tidegate_change::{Code, LastingWarnings, Result, WarningCode};
use tidegate_cluster::coordinator::KeptVersions;
use tidegate_cluster::workers::with_range_pool;
use tidegate_cluster::{JobKind, JobSize, LocalWorkers, Stores, VacuumReport, Workers};
use tidegate_delta::{DeltaLog, TableSnapshot};
use tokio::sync::Semaphore;

use crate::embedded::TableEngine;
use crate::files::StoredLedger;
use crate::reader::Reader;
use crate::reader::description::resolved_spec;
use checkpoint::{Backlogs, CheckpointBackoff};
pub(crate) use entry_files::EntryFiles;
pub use iceberg::Publications;

/// Looks at a table that is written meanwhile before what is found is believed.
const LOOKS_MAX: u32 = 3;
/// Checkpoints, and vacuums, that run at a time.
const CONCURRENT_JOBS: usize = 2;
/// The pauses after a check of the disk that found enough space, and after one that warned.
const DISK_CHECK_PAUSE_MS: i64 = 30_000;
const DISK_WARNING_PAUSE_MS: i64 = 3_600_000;

/// What upkeep remembers of the tables of a process.
#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    backlogs: Backlogs,
    checkpoint_backoff: CheckpointBackoff,
    /// Separate, because a vacuum of an old table takes minutes and checkpoints must not wait for it.
    checkpoints: Jobs,
    vacuums: Jobs,
    next_disk_check_ms: AtomicI64,
}

/// The jobs of one kind: one for each table, and few at a time.
#[derive(Debug)]
struct Jobs {
    /// Tables whose job is running or waiting.
    busy: Mutex<BTreeSet<String>>,
    running: Semaphore,
}

impl Default for Jobs {
    fn default() -> Self {
        Self {
            busy: Mutex::default(),
            running: Semaphore::new(CONCURRENT_JOBS),
        }
    }
}

/// How to verify a table.
#[derive(Clone, Debug)]
pub struct VerifyOptions {
    /// Whether to compare the key index with all rows, which reads the keys of the whole table.
    pub with_index: bool,
    /// Bytes of memory to sort keys in; what exceeds them goes to temporary files.
    pub memory_bytes: u64,
    /// Directory for temporary files.
    pub spill: PathBuf,
}

impl TableEngine {
    /// Deletes files and log entries that no version inside retention needs; a dry run only says which.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or what the store says.
    pub fn vacuum<'a>(
        &'a self,
        table: &'a str,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<VacuumReport>> {
        self.vacuum_retaining(table, dry_run, None)
    }

    /// Like [`Self::vacuum`], with another retention than the table's if `retention_ms` is set.
    ///
    /// # Errors
    /// Those of [`Self::vacuum`].
    pub fn vacuum_retaining<'a>(
        &'a self,
        table: &'a str,
        dry_run: bool,
        retention_ms: Option<i64>,
    ) -> BoxFuture<'a, Result<VacuumReport>> {
        Box::pin(async move {
            if !dry_run {
                // Vacuum keeps every version from the last published one on.
                self.publications.distrust_publication(table).await;
                self.publish(table).await;
            }
            let slowest = self.slowest_reader(table).await?;
            let kept = KeptVersions {
                retention_ms,
                last_read: slowest.as_ref().map(|reader| reader.last_read),
            };
            let retention = &self.coordinator.retention;
            let mut report = retention.vacuum(table, dry_run, kept).await;
            if report.is_ok() && !dry_run {
                let reported = Box::pin(self.report_unread(table, slowest, retention_ms));
                report = reported.await.and(report);
            }
            match dry_run {
                true => self.note_heads(),
                false => self.after_commit(table).await,
            }
            let mut report = report?;
            if !dry_run {
                self.storage_meter().forget(table)?;
                report.files += Box::pin(self.entry_files.expire_entry_files(table)).await?;
            }
            Ok(report)
        })
    }

    /// Does what is due on a table after a batch: a failure is logged, since the batch is in.
    pub(crate) async fn keep_up(&self, table: &str) {
        let (checkpoint, vacuum) = (
            self.checkpoint_if_due(table).await,
            self.vacuum_if_due(table).await,
        );
        let disk = Box::pin(self.check_disk(table)).await;
        let entries = Box::pin(self.note_moved_entries(table)).await;
        for (what, done) in [
            ("checkpoint", checkpoint),
            ("vacuum", vacuum),
            ("disk check", disk),
            ("check of catalog entries", entries),
        ] {
            match done {
                // It was dropped meanwhile.
                Err(error) if error.code() == Code::TableNotFound => {}
                Err(error) => tracing::warn!(table, %error, "maintenance failed: {what}"),
                Ok(()) => {}
            }
        }
    }

    /// Logs once an hour that a local lake will fill its disk.
    async fn check_disk(&self, table: &str) -> Result<()> {
        let (_, state) = self.cluster().known_table_named(table).await?;
        let meter = self.storage_meter();
        let now_ms = self.options.clock.now_ms();
        let checked_ms = &self.upkeep.next_disk_check_ms;
        if meter
            .after_commit(table, state.head.unwrap_or_default())
            .await
            && now_ms >= checked_ms.load(Ordering::Relaxed)
        {
            let warning = meter
                .warning()
                .inspect(|found| tracing::warn!("{}", found.warning));
            let pause_ms = warning.map_or(DISK_CHECK_PAUSE_MS, |_| DISK_WARNING_PAUSE_MS);
            checked_ms.store(now_ms + pause_ms, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn checkpoint_if_due(&self, table: &str) -> Result<()> {
        let jobs = &self.upkeep.checkpoints;
        let Some(_turn) = Turn::take(&jobs.busy, table) else {
            return Ok(());
        };
        let snapshot = self.cluster().known_snapshot(table).await?;
        let spec = spec_of(table, &snapshot)?.checkpoint;
        let (id, state) = self.cluster().known_table_named(table).await?;
        let head = self.cluster().published_head(&id, &state);
        let log = DeltaLog::new(self.lake().open(&state.location)?);
        let backlogs = &self.upkeep.backlogs;
        let backoff = &self.upkeep.checkpoint_backoff;
        let clock = &self.options.clock;
        if !backlogs.is_due(&log, &snapshot, &spec, head).await?
            || backoff.is_paused(&snapshot.metadata.id, clock.monotonic_ns())
        {
            return Ok(());
        }
        let _running = jobs.running.acquire().await;
        let started_ns = clock.monotonic_ns();
        let written = self
            .coordinator
            .retention
            .checkpoint(table)
            .await
            .inspect_err(|_| {
                backoff.record_failure(&snapshot.metadata.id, started_ns..clock.monotonic_ns());
            })?;
        backoff.reset(&snapshot.metadata.id);
        backlogs.begin_again(&written);
        Ok(())
    }

    async fn vacuum_if_due(&self, table: &str) -> Result<()> {
        let jobs = &self.upkeep.vacuums;
        let Some(_turn) = Turn::take(&jobs.busy, table) else {
            return Ok(());
        };
        let (_, state) = self.cluster().known_table_named(table).await?;
        let Some(head) = state.head else {
            return Ok(());
        };
        let spec = spec_of(table, &*self.cluster().known_snapshot(table).await?)?;
        let retention_ms = spec.deleted_file_retention.ms();
        let now_ms = self.options.clock.now_ms();
        let is_due = schedule::is_vacuum_due(state.vacuumed, head, retention_ms, now_ms);
        if spec.maintenance == MaintenanceMode::Auto && is_due {
            let _running = jobs.running.acquire().await;
            self.vacuum(table, false).await?;
        }
        Ok(())
    }
}

impl Reader {
    /// Compares the newest version of a table with its files and, where it is asked for, its key index.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what keeps it from looking; what it finds is in the report.
    pub fn verify<'a>(
        &'a self,
        table: &'a str,
        options: &'a VerifyOptions,
    ) -> BoxFuture<'a, Result<TableCheck>> {
        self.verify_on(table, options, &LocalWorkers)
    }

    /// Like [`Self::verify`], as tasks of these workers.
    ///
    /// # Errors
    /// As [`Self::verify`], and failures of workers.
    pub fn verify_on<'a>(
        &'a self,
        table: &'a str,
        options: &'a VerifyOptions,
        workers: &'a dyn Workers,
    ) -> BoxFuture<'a, Result<TableCheck>> {
        Box::pin(async move {
            let mut looks = 1;
            loop {
                let snapshot = Arc::new(self.snapshot(table, None).await?);
                let version = snapshot.version;
                let work = VerifyWork {
                    root: self.root(table)?,
                    resolved: resolved_spec(table, &snapshot)?,
                    snapshot,
                    with_index: options.with_index,
                    limits: Limits {
                        memory_bytes: options.memory_bytes,
                        spill_directory: Some(options.spill.clone()),
                        threads: None,
                    },
                };
                let size = JobSize {
                    table,
                    bytes: work.bytes(),
                    kind: JobKind::Background,
                };
                let location = self.location(table)?;
                let has_ranges =
                    work.with_index && TableRanges::from_snapshot(&work.snapshot).is_divided();
                let check = with_range_pool(workers, size, has_ranges, |pool| {
                    verify_on(&work, &location, pool)
                })
                .await;
                let mut check = check.map_err(|e| e.context(format!("table {table}")))?;
                for fault in StoredLedger::of(&work.snapshot)?.faults(&work.root).await? {
                    check.differ(fault);
                }
                if check.differences_count == 0 || looks >= LOOKS_MAX {
                    return Ok(check);
                }
                // Files of a version that is no longer the newest may go at any time.
                if self.log(table)?.latest_version().await? == Some(version) {
                    return Ok(check);
                }
                looks += 1;
            }
        })
    }
}

fn spec_of(table: &str, snapshot: &TableSnapshot) -> Result<TableSpec> {
    Ok(resolved_spec(table, snapshot)?.spec)
}

fn has_warning(snapshot: &TableSnapshot, code: WarningCode) -> Result<bool> {
    let warnings: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
    Ok(warnings.into_vec().iter().any(|own| own.warning.is(code)))
}

/// The right to keep a table up, which one task has at a time.
struct Turn<'a> {
    busy: &'a Mutex<BTreeSet<String>>,
    table: &'a str,
}

impl<'a> Turn<'a> {
    fn take(busy: &'a Mutex<BTreeSet<String>>, table: &'a str) -> Option<Self> {
        let mut tables = busy.lock().unwrap_or_else(PoisonError::into_inner);
        match tables.insert(table.to_owned()) {
            true => Some(Self { busy, table }),
            false => None,
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut tables = self.busy.lock().unwrap_or_else(PoisonError::into_inner);
        tables.remove(self.table);
    }
}
