//! Reconciles a pipeline with its lake at the start: tables whose files are missing, and metadata that is stale or lost.
//!
//! A save returns only when the lake has its backup, and a source discards its log only after a save. Resuming from the
//! backup is therefore the same as resuming after a crash, with the same checks for missing changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::pipeline::MirrorName;
use tidegate_change::{Code, Error, Kind, Result, TableVersion};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind, TableState};

use super::Session;
use super::backup::{Backup, BackupListing, REQUESTS_MAX, Written, latest_chain, series_of};
use crate::checkpoint::Checkpoint;
use crate::host::Host;
use crate::run::{Event, RunOptions};
use crate::spec::{StreamSpec, Target};

const RECOVER_HINT: &str = "if the data directory is new or restored, run `tidegate recover` with the same --lake; \
    if another deployment runs this pipeline, choose another name";

/// Returns what the backup holds of a checkpoint; none if there is no progress to keep.
pub type BackupFilter = fn(&Checkpoint) -> Option<Checkpoint>;

#[derive(Default)]
pub(super) struct Recovery {
    /// Set once the checkpoint is known not to be stale. Until then, saves leave the backup alone.
    filter: Option<BackupFilter>,
    /// The highest number of its series in the lake at the start.
    highest_listed: Option<u64>,
    written: Option<Written>,
    /// Whether the last save failed to write its backup.
    pub(super) is_behind: bool,
    /// The registered tables whose Delta log is missing.
    missing: BTreeSet<String>,
}

impl Recovery {
    /// Whether the files of a table, or of a member's table, are missing.
    pub(super) fn is_missing(&self, name: &str) -> bool {
        self.missing.contains(MirrorName::parse(name).table)
    }
}

/// Those of some tables that the lake lacks, with their locations.
async fn find_missing(
    host: &Host,
    tables: Vec<Arc<TableState>>,
) -> Result<BTreeMap<String, String>> {
    let check = |table: Arc<TableState>| async move {
        let exists = host
            .sink
            .holds_table(&table.location, table.head.unwrap_or_default())
            .await?;
        Ok::<_, Error>((!exists).then(|| (table.name.clone(), table.location.clone())))
    };
    let checks = stream::iter(tables)
        .map(check)
        .buffer_unordered(REQUESTS_MAX);
    let found: Vec<_> = checks.try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// What a pipeline file says about one table of some sources; nothing if it does not select the table.
fn targets_named(spec: &StreamSpec, table: &str, sources: &BTreeSet<String>) -> Vec<Target> {
    let mut targets = sources.iter().flat_map(|source| spec.targets(source));
    Vec::from_iter(targets.find(|target| target.name == table))
}

impl Session {
    /// Continues from the lake's backup if that is later than the checkpoint, fails the tables whose files are missing,
    /// and backs up every later save. `check` may reject the pipeline file for that backup.
    pub async fn resume_from_lake(
        &mut self,
        filter: BackupFilter,
        check: fn(&StreamSpec, &Checkpoint) -> Result<()>,
    ) -> Result<()> {
        if self.is_read_only {
            return Ok(());
        }
        if self.recovery.filter.is_none() {
            let listing = Backup::of(&self.host, self.spec.name()).list().await?;
            let later = Box::pin(self.later_backup(&listing)).await?;
            if let Some(checkpoint) = later {
                self.spec = self.spec.clone().keeping_names(checkpoint.created_tables());
                check(&self.spec, &checkpoint)?;
                Box::pin(self.restore(checkpoint)).await?;
            }
            let files = self
                .saved
                .backup
                .and_then(|number| listing.get(&series_of(number)));
            self.recovery.highest_listed = files.and_then(BTreeSet::last).map(|file| file.number);
            // ORDER: nothing may be written to an empty mount point.
            Box::pin(self.check_locations()).await?;
            self.recovery.filter = Some(filter);
        }
        for table in self.recovery.missing.clone() {
            self.stops_mut().show_failure(&table);
        }
        Box::pin(self.write_backup()).await
    }

    /// The checkpoint from which a pipeline's next run would start. Nothing is written.
    pub async fn starting_checkpoint(
        host: &Host,
        spec: &StreamSpec,
        empty: Checkpoint,
    ) -> Result<Checkpoint> {
        let record = host.sink.state().await?.pipelines.get(spec.name()).cloned();
        let session = Self::of(
            host.clone(),
            spec.clone(),
            RunOptions::default(),
            empty,
            &record.unwrap_or_default(),
        )?;
        if !spec.reads_database() {
            return Ok(session.saved);
        }
        let listing = Backup::of(host, spec.name()).list().await?;
        let later = Box::pin(session.later_backup(&listing)).await;
        match later {
            // A file can be validated without `recover`, and while a running mirror replaces its backup.
            Err(error) if matches!(error.code(), Code::TableExists | Code::NotFound) => {
                Ok(session.saved)
            }
            later => Ok(later?.unwrap_or(session.saved)),
        }
    }

    /// This pipeline's backup, if the metadata lacks some of its saves.
    async fn later_backup(&self, listing: &BackupListing) -> Result<Option<Checkpoint>> {
        let backup = Backup::of(&self.host, self.spec.name());
        let known = self
            .saved
            .backup
            .and_then(|number| listing.get(&series_of(number)));
        if let Some(files) = known {
            let chain = latest_chain(files);
            if chain.last().map(|file| file.number) <= self.saved.backup {
                return Ok(None);
            }
            return backup.read(&chain, self.empty.clone()).await.map(Some);
        }
        let mut candidates = Vec::new();
        for files in listing.values() {
            let chain = latest_chain(files);
            if chain.is_empty() {
                continue;
            }
            let checkpoint = backup.read(&chain, self.empty.clone()).await?;
            if self.continues(&checkpoint).await? {
                candidates.push(checkpoint);
            }
        }
        Ok(candidates
            .into_iter()
            .max_by_key(|checkpoint| checkpoint.completed.as_ref().map(|batch| batch.time_ms)))
    }

    /// Whether a backup of an unknown series is this pipeline's, and not that of another deployment in the same lake.
    /// Fails if that can be decided only after `recover`.
    async fn continues(&self, backup: &Checkpoint) -> Result<bool> {
        let state = self.host.sink.state().await?;
        let is_new = self.saved.backup.is_none() && self.saved.tables.is_empty();
        let spec = self.spec.clone().keeping_names(backup.created_tables());
        // A mirror that ended before it created a table may have left a replication slot.
        let mut is_same_start = is_new && backup.source == spec.source.describe();
        for table in Vec::from_iter(backup.tables.keys().cloned()) {
            let Some(progress) = backup.tables.get(&table) else {
                continue;
            };
            let targets = targets_named(&spec, &table, &progress.sources);
            is_same_start &= progress.id.is_none() && !targets.is_empty();
            match &progress.id {
                Some(id) if !targets.is_empty() && state.tables.contains_key(id) => {
                    return Ok(true);
                }
                Some(_) if is_new => self.require_registered(&targets).await?,
                Some(_) | None => {}
            }
        }
        Ok(is_same_start)
    }

    async fn restore(&mut self, mut checkpoint: Checkpoint) -> Result<()> {
        // ORDER: a table that is unknown or behind its checkpoint would be copied again.
        let state = self.host.sink.state().await?;
        for (table, sources) in checkpoint.created_tables() {
            self.options.stop.check()?;
            let Some((id, _)) = state.table_named(&table) else {
                let targets = targets_named(&self.spec, &table, &sources);
                self.require_registered(&targets).await?;
                continue;
            };
            let is_replaced = checkpoint.table_mut(&table).id.as_ref() != Some(id);
            let synchronized = self.host.sink.synchronize(&table).await;
            match synchronized {
                Ok(_) => {}
                Err(error) if matches!(error.kind(), Kind::Unavailable | Kind::Conflict) => {
                    return Err(error);
                }
                Err(error) if is_replaced => {
                    return Err(error.with_hint(format!(
                        "the table was replaced after the metadata was backed up; run `tidegate table drop {table} \
                         --keep-files` and `tidegate recover`"
                    )));
                }
                Err(error) => self.stops_mut().fail(&table, &error),
            }
        }
        let message =
            "resumed from the checkpoint in the lake, because the metadata was stale or lost";
        self.note(PipelineEvent::new(
            self.host.now_ms(),
            PipelineEventKind::Seek,
            message,
        ));
        self.store(checkpoint).await?;
        self.roll_back();
        self.notify(Event::Progress(message));
        Ok(())
    }

    /// Fails if all these targets exist in the lake, but not in the metadata.
    pub async fn require_registered(&self, targets: &[Target]) -> Result<()> {
        let sink = &self.host.sink;
        let state = sink.local_state();
        for target in targets {
            if state.table_named(&target.name).is_some()
                || !sink.holds_table(target.location(), TableVersion(0)).await?
            {
                return Ok(());
            }
        }
        targets.first().map_or(Ok(()), |target| {
            let message = format!(
                "table {}: exists in the lake, but not in this data directory",
                target.name
            );
            Err(Error::new(Code::TableExists, message).with_hint(RECOVER_HINT))
        })
    }

    fn registered<'a>(&self, tables: impl Iterator<Item = &'a String>) -> Vec<Arc<TableState>> {
        let state = self.host.sink.local_state();
        let tables = tables.filter_map(|name| state.table_named(name));
        tables
            .filter(|(_, table)| table.head.is_some())
            .map(|(_, table)| Arc::clone(table))
            .collect()
    }

    async fn check_locations(&mut self) -> Result<()> {
        let tables = self.registered(self.saved.tables.keys());
        let count = tables.len();
        let missing = find_missing(&self.host, tables).await?;
        if count > 0 && missing.len() == count && self.recovery.highest_listed.is_none() {
            let lake = self.host.sink.tables().lake().shown_root();
            let name = self.spec.name();
            let message = format!("lake {lake}: holds none of the tables of pipeline {name}");
            return Err(Error::new(Code::TableNotFound, message).with_hint(
                "check --lake, and that the lake is mounted; if it is lost, run `tidegate table drop` for each table \
                 to copy it again",
            ));
        }
        self.fail_missing(missing);
        Ok(())
    }

    /// Checks the missing tables again, with backoff. They may have been restored or dropped.
    pub(super) async fn recheck_missing(&mut self) -> Result<()> {
        let mut due = self.recovery.missing.clone();
        due.retain(|table| self.stops().is_retry_due(table) && self.targets.contains_key(table));
        let tables = self.registered(due.iter());
        let missing = find_missing(&self.host, tables).await?;
        for table in due.iter().filter(|table| !missing.contains_key(*table)) {
            self.recovery.missing.remove(table);
            self.stops_mut().succeed(table);
        }
        self.fail_missing(missing);
        Ok(())
    }

    fn fail_missing(&mut self, missing: BTreeMap<String, String>) {
        for (table, location) in missing {
            let location = self.host.sink.tables().lake().shown(&location);
            let error = Error::new(Code::TableNotFound, format!("its Delta log is missing from {location}"))
                .with_hint(format!("restore the directory, or run `tidegate table drop {table}` to copy the table again"));
            self.stops_mut().fail(&table, &error);
            self.recovery.missing.insert(table);
        }
    }

    /// Numbers a checkpoint that is about to be saved, if it will be backed up.
    pub(super) fn number_backup(&mut self, checkpoint: &mut Checkpoint) {
        let Some(filter) = self.recovery.filter else {
            return;
        };
        if self.saved.backup.is_none() && filter(checkpoint).is_none() {
            return;
        }
        let random = &self.host.sink.options().random;
        let previous = self
            .saved
            .backup
            .unwrap_or_else(|| series_of(random.next_u64()));
        checkpoint.backup = Some(previous.max(self.recovery.highest_listed.unwrap_or(0)) + 1);
        self.checkpoint.backup = checkpoint.backup;
    }

    /// Writes the saved checkpoint to the lake, unless it is there.
    pub(super) async fn write_backup(&mut self) -> Result<()> {
        let Some((filter, number)) = self.recovery.filter.zip(self.saved.backup) else {
            return Ok(());
        };
        if self
            .recovery
            .written
            .as_ref()
            .is_some_and(|written| written.number == number)
        {
            return Ok(());
        }
        self.recovery.is_behind = true;
        let mut checkpoint = filter(&self.saved).unwrap_or_else(|| self.empty.clone());
        checkpoint.backup = Some(number);
        let name = self.spec.name();
        let backup = Backup::of(&self.host, name);
        let written = backup
            .write(
                number,
                checkpoint,
                self.recovery.written.take(),
                &self.empty,
            )
            .await?;
        // A full file that arrives after a concurrent drop would revive the pipeline's checkpoint.
        if written.changes == 0 && !self.host.sink.state().await?.pipelines.contains_key(name) {
            backup.delete(number).await?;
        }
        tracing::debug!(pipeline = name, number, "backed up the checkpoint");
        self.recovery.written = Some(written);
        self.recovery.is_behind = false;
        Ok(())
    }
}
