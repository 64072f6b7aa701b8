//! One ownership of a pipeline: the state that all sources share.
//!
//! A source repeats four steps: [`Session::refresh`], read, [`Session::commit`], [`Session::save`].

pub mod backup;
mod catching_up;
mod commit;
mod completion;
mod disk;
mod early_ddl;
mod history;
mod milestones;
mod pacing;
mod privacy;
mod producer;
mod recovery;
mod saving;
mod settings;
mod states;
mod stops;
mod targets;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Code, Error, Result, SharedMap, TableVersion};
use tidegate_cluster::metadata::{
    Outcome, PIPELINE_PREFIX, PipelineChange, PipelineRecord, TableId, TableState,
};
use tidegate_engine::embedded::origin::SourcedTable;

pub use commit::Delivery;
pub use milestones::Milestones;
pub use recovery::BackupFilter;
pub use stops::{StopStatus, TableStops};

use self::completion::Basis;
use self::disk::DiskWatch;
use self::history::{Journal, claim_event};
use self::pacing::Pacer;
use self::recovery::Recovery;
use self::saving::Saving;
use self::settings::PendingSettings;
use self::states::Observations;
use self::stops::TableRetry;
use crate::checkpoint::published::StatusFiles;
use crate::checkpoint::{Checkpoint, TableProgress};
use crate::host::{Host, sleep};
use crate::run::{Event, Failure, Report, RunOptions, TableReport};
use crate::spec::{StreamSpec, Target};
use crate::status;

/// The position that every commit compares and advances.
const BATCH: &str = "batch";

pub struct Session {
    pub host: Host,
    pub spec: StreamSpec,
    pub options: RunOptions,
    pub checkpoint: Checkpoint,
    pub milestones: Milestones,
    /// Whether it only plans, and so needs no ownership.
    pub is_read_only: bool,
    /// An empty checkpoint with all kinds of source.
    empty: Checkpoint,
    saved: Checkpoint,
    epoch: u64,
    /// All tables, as of the last refresh.
    stored: BTreeMap<String, (TableId, Arc<TableState>)>,
    /// The tables of the state that `stored` was last updated from.
    seen: SharedMap<TableId, Arc<TableState>>,
    /// The tables that the next refresh must check, even if their state is unchanged.
    unchecked: BTreeSet<String>,
    /// The tables that refreshes have checked, until a mirror takes them.
    pub checked: BTreeSet<String>,
    /// Target names by source table.
    routes: BTreeMap<String, Vec<String>>,
    targets: BTreeMap<String, Target>,
    /// Targets whose name was derived from a second source table, with that table.
    collisions: BTreeMap<String, String>,
    /// The version at which each target was last seen without hidden columns.
    without_hidden: BTreeMap<String, Option<TableVersion>>,
    /// The targets whose specs are known to have the choices of the pipeline file.
    with_choices: BTreeSet<String>,
    /// By table, or by member of a merged table.
    retries: BTreeMap<String, TableRetry>,
    reports: BTreeMap<String, TableReport>,
    /// The number of source tables when the `match` patterns were last checked.
    matched_sources: Option<usize>,
    /// The producer's omissions that have been reported; none unless this run creates the first tables.
    noticed: Option<BTreeSet<&'static str>>,
    /// The tables of other pipelines that may read the same source; none until a target is new.
    related_targets: Option<Vec<SourcedTable>>,
    journal: Journal,
    pacer: Pacer,
    disk: DiskWatch,
    saving: Saving,
    recovery: Recovery,
    basis: Basis,
    observations: Observations,
    pending_settings: PendingSettings,
    /// Whether the record shows a failure, which the next checkpoint clears.
    has_failed: bool,
    /// Whether the source has saved since it was started. Its first save precedes any batch.
    has_saved: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session")
            .field("pipeline", &self.spec.name())
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}

impl Session {
    /// Takes ownership, fencing any previous owner. `empty` is a checkpoint with all kinds of source.
    pub async fn claim(
        host: Host,
        spec: StreamSpec,
        options: RunOptions,
        empty: Checkpoint,
    ) -> Result<Self> {
        let spec = Box::pin(spec.with_stored_dialects(host.sink.tables())).await?;
        let (node, definition) = (host.sink.node_id(), options.definition);
        let known = host.sink.local_state().pipelines.get(spec.name()).cloned();
        let events = Vec::from_iter(claim_event(host.now_ms(), known.as_deref(), node));
        let has_events = !events.is_empty();
        let claim = PipelineChange::Claim { node, definition }.with(events);
        let Outcome::Granted(epoch) = host.sink.change(spec.name(), claim).await? else {
            return Err(Error::internal("a pipeline claim returned no epoch"));
        };
        if has_events {
            StatusFiles::default().publish(&host, spec.name(), true)?;
        }
        let state = host.sink.state().await?;
        let record = state.pipelines.get(spec.name());
        let record = PipelineRecord {
            epoch: epoch.number,
            ..record.map(|record| (**record).clone()).unwrap_or_default()
        };
        Self::of(host, spec, options, empty, &record)
    }

    /// Continues the foreground pipeline after the change that fenced it.
    pub async fn claim_again(self, spec: StreamSpec) -> Result<Self> {
        let _turn = self.host.foreground_turn(spec.name()).await;
        let mut session = Self::claim(self.host.clone(), spec, self.options, self.empty).await?;
        session.reports = self.reports;
        session.milestones = self.milestones;
        Ok(session)
    }

    /// Continues from a record's checkpoint, under its epoch.
    pub fn of(
        host: Host,
        spec: StreamSpec,
        options: RunOptions,
        empty: Checkpoint,
        record: &PipelineRecord,
    ) -> Result<Self> {
        let saved = empty.clone().with_record(record)?;
        let is_new = saved.tables.values().all(|own| own.id.is_none());
        let mut session = Self {
            host,
            spec: spec.keeping_names(saved.created_tables()),
            options,
            checkpoint: empty.clone(),
            milestones: Milestones::default(),
            is_read_only: false,
            noticed: is_new.then(BTreeSet::new),
            journal: Journal::of(record, &saved),
            saving: Saving::of(record, &saved),
            recovery: Recovery::default(),
            pacer: Pacer::default(),
            disk: DiskWatch::default(),
            basis: Basis::new(&empty),
            observations: Observations::default(),
            pending_settings: PendingSettings::default(),
            has_failed: false,
            has_saved: false,
            empty,
            saved,
            epoch: record.epoch,
            stored: BTreeMap::new(),
            seen: SharedMap::new(),
            unchecked: BTreeSet::new(),
            checked: BTreeSet::new(),
            routes: BTreeMap::new(),
            targets: BTreeMap::new(),
            collisions: BTreeMap::new(),
            without_hidden: BTreeMap::new(),
            with_choices: BTreeSet::new(),
            retries: BTreeMap::new(),
            reports: BTreeMap::new(),
            matched_sources: None,
            related_targets: None,
        };
        session.roll_back();
        Ok(session)
    }

    /// Notes the checkpoint that a run starts from, which decides whether it reports a first copy.
    pub fn start_milestones(&mut self) {
        self.milestones.start(&self.saved);
    }

    /// Discards progress that was not saved.
    fn roll_back(&mut self) {
        self.checkpoint = Checkpoint {
            source: self.spec.source.describe(),
            // A mirror also saves before it has opened the log, which is no evidence that its error has ended.
            error: self.saved_error().filter(|_| self.spec.reads_database()),
            file: self
                .spec
                .reads_database()
                .then(|| self.spec.json.as_str().into()),
            defaults_to_spark: self.saved.defaults_to_spark || self.spec.defaults_to_spark,
            ..self.saved.clone()
        };
        (self.matched_sources, self.basis) = (None, Basis::new(&self.empty));
        self.clear_obsolete_pacing();
        self.routes.clear();
        self.targets.clear();
        self.observations = Observations::default();
        self.pending_settings = PendingSettings::default();
    }

    /// Reads the tables' positions. Returns the tables that must rewind to them, because they were dropped,
    /// restored, or added to the pipeline file.
    pub async fn refresh(&mut self) -> Result<Vec<String>> {
        self.options.stop.check()?;
        // ORDER: a vacuum may commit, so the tables' states are read after it.
        Box::pin(self.watch_disk()).await?;
        let state = self.host.sink.state().await?;
        let record = state.pipelines.get(self.spec.name());
        self.pacer.requests = record.and_then(|record| record.commit_requests);
        self.has_failed = record.is_some_and(|record| record.failure.is_some());
        if record.map(|record| record.epoch) != Some(self.epoch) && !self.is_read_only {
            let message = format!(
                "pipeline {}: it was changed, or has a new owner",
                self.spec.name()
            );
            return Err(Error::new(Code::Fenced, message));
        }
        let written = self.seen.diff(&state.tables);
        let written = written.filter_map(|(_, old, new)| Some(new.or(old)?.name.clone()));
        self.unchecked.extend(written);
        self.seen = state.tables.clone();
        let mut rewound = self.route_known_sources();
        for table in std::mem::take(&mut self.unchecked) {
            match state
                .table_named(&table)
                .filter(|(_, own)| own.head.is_some())
            {
                Some((id, own)) => self
                    .stored
                    .insert(table.clone(), (id.clone(), Arc::clone(own))),
                None => self.stored.remove(&table),
            };
            self.checked.insert(table.clone());
            if !self.targets.contains_key(&table) {
                // An excluded table keeps its state until it is dropped.
                self.observations.changed.insert(table);
                continue;
            }
            self.journal.unexamined.insert(table.clone());
            let id = self.stored.get(&table).map(|(id, _)| id.clone());
            let batch = self.position(&table, BATCH).unwrap_or(0);
            let progress = self.checkpoint.table_mut(&table);
            let is_dropped = progress.id.is_some() && progress.id != id;
            if is_dropped || batch < progress.batch {
                progress.settings = None;
                for source in self.saved.by_source.iter() {
                    source.rewind(progress);
                }
                rewound.push(table.clone());
            }
            (progress.id, progress.batch) = (id, batch);
            self.stops_mut().review(&table, is_dropped);
        }
        Box::pin(self.recheck_missing()).await?;
        Ok(rewound)
    }

    /// Records an error that interrupted the source, and returns to the saved checkpoint.
    pub async fn interrupt(&mut self, error: &Error) {
        self.roll_back();
        self.checkpoint.error = Some(error.into());
        if let Err(unsaved) = self.save().await {
            let name = self.spec.name();
            tracing::warn!(pipeline = name, error = %unsaved, "failed to save the pipeline's status");
            // The checkpoint is too large, but the error alone may not be.
            if unsaved.code() == Code::ResourceExhausted && self.options.definition.is_some() {
                status::report_failure(&self.host, name, self.epoch, error).await;
            }
        }
        // Its batch is gone, so nothing should wait for a commit.
        if self.pacer.requests.take().is_some()
            && let Err(error) = self.set_pacing(None).await
        {
            tracing::warn!(pipeline = self.spec.name(), %error, "failed to record that the pipeline has stopped reading");
        }
        self.has_saved = false;
        self.roll_back();
    }

    /// The checkpoint as it was last saved.
    pub fn saved(&self) -> &Checkpoint {
        &self.saved
    }

    /// Whether the last saved status has no pipeline error.
    pub fn was_healthy(&self) -> bool {
        self.saved.error.is_none()
    }

    /// The pipeline error in the last saved status.
    pub fn saved_error(&self) -> Option<Failure> {
        self.saved.error.clone()
    }

    /// Waits, or returns `CANCELLED` when the run is stopped.
    pub async fn wait(&self, duration: Duration) -> Result<()> {
        let waited = async {
            sleep(duration).await;
            Ok(())
        };
        self.options.stop.guard(waited).await
    }

    /// The names of the target tables.
    pub fn tables(&self) -> Vec<String> {
        self.targets.keys().cloned().collect()
    }

    /// Those of a database's targets that follow its log.
    pub fn logged_tables(&self) -> Vec<String> {
        let targets = self.targets.values().filter(|own| own.poll.is_none());
        targets.map(|own| own.name.clone()).collect()
    }

    pub fn polled_tables(&self) -> Vec<String> {
        let targets = self.targets.values().filter(|own| own.poll.is_some());
        targets.map(|own| own.name.clone()).collect()
    }

    pub fn progress(&mut self, table: &str) -> &mut TableProgress {
        self.checkpoint.table_mut(table)
    }

    pub fn stored(&self, table: &str) -> Option<&TableState> {
        self.stored.get(table).map(|(_, state)| state.as_ref())
    }

    /// The names of all tables, including those of other pipelines.
    pub fn stored_names(&self) -> impl Iterator<Item = &str> {
        self.stored.keys().map(String::as_str)
    }

    fn offset_name(&self, position: &str) -> String {
        format!("{PIPELINE_PREFIX}{}:{position}", self.spec.name())
    }

    /// A position that this pipeline committed to a table.
    pub fn position(&self, table: &str, position: &str) -> Option<i64> {
        self.stored(table)?
            .offsets
            .get(&self.offset_name(position))
            .copied()
    }

    /// This pipeline's positions whose names have a prefix, each with its table.
    pub fn positions(&self, prefix: &str) -> Vec<(&str, i64)> {
        let prefix = self.offset_name(prefix);
        let mut found = Vec::new();
        for (table, (_, state)) in &self.stored {
            let offsets = state
                .offsets
                .range(prefix.clone()..)
                .take_while(|(name, _)| name.starts_with(&prefix));
            found.extend(offsets.map(|(_, offset)| (table.as_str(), *offset)));
        }
        found
    }

    /// One table's positions whose names have a prefix, each with its name.
    pub fn positions_of(&self, table: &str, prefix: &str) -> Vec<(&str, i64)> {
        let Some(state) = self.stored(table) else {
            return Vec::new();
        };
        let full = self.offset_name(prefix);
        let own = full.len() - prefix.len();
        let offsets = state.offsets.range(full.clone()..);
        offsets
            .take_while(|(name, _)| name.starts_with(&full))
            .map(|(name, offset)| (&name[own..], *offset))
            .collect()
    }

    /// Whether the lake lacks a table's Delta log.
    pub fn has_missing_files(&self, table: &str) -> bool {
        self.recovery.is_missing(table)
    }

    pub fn notify(&self, event: Event<'_>) {
        self.options.notify(self.spec.name(), event);
    }

    pub fn report(&self) -> Result<Report> {
        let mut tables = Vec::new();
        for (table, progress) in &self.checkpoint.tables {
            let report = match self.reports.get(table) {
                Some(report) => report.clone(),
                None => TableReport::unchanged(table, self.stored(table))?,
            };
            tables.push(TableReport {
                error: progress.failure(self.spec.name()),
                state: self
                    .checkpoint
                    .state_of(table)
                    .map(|state| state.name().to_owned()),
                ..report
            });
        }
        Ok(Report {
            tables,
            // A mirror returns its errors, so the checkpoint's is that of an earlier attempt.
            error: self
                .checkpoint
                .error
                .clone()
                .filter(|_| !self.spec.reads_database()),
        })
    }
}
