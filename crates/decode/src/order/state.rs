//! What a table remembers about its source's log, and how a batch changes it. Pure.
//!
//! The source tables of a merged table may have separate logs. Each then has a state of its own inside the table's.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::quoting::printable;
use tidegate_change::spec::{OnReset, OnResnapshot, OneOrMany, SOURCE_TABLE, TableMode};
use tidegate_change::{Code, Error, Result, StopRemedy, TableSpec, Warning, WarningCode};

use super::deliveries::{Continuation, Recent};
use super::document_copies::DocumentCopies;
use super::entry::{LogEntry, Offset, stored_offset};
use super::epochs::{Boundary, Epoch, Point, Span, is_large_fall};
use super::loads::Loads;
use super::overtaking::{DateFloors, Dated, MISORDERED};
use super::partitions::Partitions;
use super::position::Position;
use super::snapshots::{EarlyChanges, SNAPSHOTS_MAX, Snapshot, SnapshotRows};
use super::tombstones::{PriorRows, Tombstones};
use super::tracker::Observed;
use crate::debezium::SourceBlock;
use crate::evolve::shape::selects_several;
use crate::findings::FoundAt;

/// Everything besides an event itself that its sequence depends on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderRules {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) epochs: Vec<Epoch>,
    /// Ascending.
    pub(super) snapshots: Vec<Snapshot>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) shares_positions: bool,
    /// Whether SQL Server's events have had a `command_id`, which is then part of every sequence.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) has_commands: bool,
    /// Whether each source table has its own log. Valid for one batch.
    #[serde(skip_serializing_if = "is_default")]
    pub by_source: bool,
    /// The rules of those logs, unless they are the default. Valid for one batch.
    #[serde(skip_serializing_if = "is_default")]
    pub sources: BTreeMap<String, OrderRules>,
    /// A `source.table` that a source table matched exactly. Names that differ in case are then other tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exact_table: Option<OneOrMany>,
    #[serde(skip_serializing_if = "is_default")]
    loads: Loads,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) date_floors: DateFloors,
    /// Valid for one batch.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) continuation: Continuation,
    /// Valid for one batch.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) tombstones: Tombstones,
    /// The sequence of the first snapshot that repeated the table under `on_resnapshot: sync`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_resync: Option<Value>,
    /// The sequence of the latest snapshot that replaced the table's rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub synced: Option<Value>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

static NEW_LOG: LazyLock<OrderRules> = LazyLock::new(OrderRules::default);

impl OrderRules {
    /// The rules for the epochs and snapshots of an event's source table.
    #[must_use]
    pub fn of_source(&self, source: Option<&str>) -> &Self {
        match source.filter(|_| self.by_source) {
            Some(source) => self.sources.get(source).unwrap_or(&NEW_LOG),
            None => self,
        }
    }

    pub(super) fn epoch(&self) -> u32 {
        self.epochs.last().map_or(0, |epoch| epoch.number)
    }

    /// When the full load started that sent a row at this time, in epoch seconds.
    pub(crate) fn load_start(&self, source: &SourceBlock<'_>, sent: i64) -> Option<i64> {
        self.loads.start(source, sent)
    }

    /// The sequence of a DDL statement. It is not tracked, because it travels apart from the rows.
    pub(crate) fn statement_sequence(&self, entry: &LogEntry<'_>) -> Option<Value> {
        let epoch = self.epochs.iter().rfind(|epoch| epoch.includes(entry));
        let position = Position {
            kind: entry.kind,
            epoch: epoch.map_or(0, |epoch| epoch.number),
            log: entry.log,
            stream: None,
            row: entry.row,
            rank: 1,
            record_lsn: None,
            commit_micros: entry.commit_micros,
        };
        position.is_known().then(|| position.to_json())
    }

    fn current_snapshots(&self) -> impl Iterator<Item = &Snapshot> + Clone {
        self.snapshots
            .iter()
            .filter(|known| known.epoch == self.epoch())
    }

    fn snapshot(&self, offset: Offset) -> Option<&Snapshot> {
        self.current_snapshots()
            .find(|known| known.offset == offset)
    }
}

/// The stored state. All but `rules` describes the current epoch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceState {
    /// The rules that the next batch starts with.
    pub rules: OrderRules,
    highest: Option<Point>,
    early: EarlyChanges,
    #[serde(skip_serializing_if = "is_default")]
    recent: Recent,
    #[serde(skip_serializing_if = "is_default")]
    dated: Dated,
    #[serde(skip_serializing_if = "is_default")]
    partitions: Partitions,
    /// The latest snapshot that completed under `on_resnapshot: sync`.
    #[serde(skip_serializing_if = "Option::is_none")]
    completed: Option<Offset>,
    /// The watermark of a table that was loaded without this state.
    #[serde(skip_serializing_if = "Option::is_none")]
    inherited: Option<Offset>,
    /// When the latest DMS full load started.
    #[serde(skip_serializing_if = "Option::is_none")]
    full_load_ms: Option<i64>,
    #[serde(skip_serializing_if = "is_default")]
    segments: Loads,
    /// The start of a repeated load that has sent no row yet, in epoch seconds. DMS also announces a table without loading it.
    #[serde(skip_serializing_if = "Option::is_none")]
    reload: Option<i64>,
    #[serde(skip_serializing_if = "is_default")]
    copies: DocumentCopies,
    /// The logs of a merged table's source tables.
    #[serde(skip_serializing_if = "is_default")]
    sources: BTreeMap<String, SourceState>,
    /// The epoch in which such a source table sent its first event.
    #[serde(skip_serializing_if = "is_default")]
    first_epoch: u32,
}

/// The table's circumstances before a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrderBasis {
    /// The sequence of its latest truncate or resync.
    pub truncate: Option<Value>,
    /// Whether it has nothing that a second snapshot would have to delete or replace.
    pub is_empty: bool,
    /// Whether every node knows the logs of source tables and `command_id`, which protocol 13 added.
    pub is_upgraded: bool,
}

impl OrderBasis {
    fn is_by_source(&self, spec: &TableSpec) -> bool {
        let mut metadata = spec.source.metadata_columns.values();
        self.is_upgraded && spec.is_merged() && metadata.any(|name| name == SOURCE_TABLE)
    }
}

/// The outcome of reading a batch.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Advance {
    /// The rules that the batch must be read with.
    pub rules: OrderRules,
    /// The state to commit.
    pub state: SourceState,
    /// The sequences of complete snapshots, each after its source table in a merged table. Older rows must be deleted (R-P7).
    pub sweeps: Vec<(Option<String>, Value)>,
    /// Snapshots that may have left deleted rows in the table.
    pub warnings: Vec<Warning>,
    /// When the latest full load of DMS in the batch started.
    pub load_start_ms: Option<i64>,
}

impl SourceState {
    /// Forgets the digests of the latest changes, because they may depend on hidden values.
    pub fn forget_values(&mut self, with_keys: bool) {
        self.recent.forget_values(with_keys);
        if with_keys {
            self.dated = Dated::default();
        }
    }

    /// The commit time of the latest change, ms.
    #[must_use]
    pub fn latest_commit_ms(&self) -> Option<i64> {
        let logs = self.sources.values().chain([self]);
        logs.filter_map(|log| Some(log.highest?.time_ms)).max()
    }

    /// Whether the position of a source table's resync is from the log of another one, as the table's watermark may be. On
    /// another server, it would outrank the source table's next changes.
    ///
    /// The offset of a log trails its last change, so the nearest log decides.
    #[must_use]
    pub fn is_of_other_log(&self, source: &str, position: &Value, watermark: &Value) -> bool {
        let latest = |log: &Self| {
            let snapshots = log.rules.current_snapshots().map(|known| known.offset);
            snapshots.chain(log.highest.map(|point| point.offset)).max()
        };
        let own = self.sources.get(source).and_then(latest);
        let Some((own, wanted)) = own.zip(stored_offset(position)) else {
            return false;
        };
        let distance =
            |[first, second]: Offset| [first.abs_diff(wanted[0]), second.abs_diff(wanted[1])];
        let mut logs = self.sources.values().filter_map(latest);
        own < wanted
            && Some(wanted) <= stored_offset(watermark)
            && logs.any(|other| distance(other) < distance(own))
    }

    /// The rules that a batch starts with.
    #[must_use]
    pub fn start_rules(&self, spec: &TableSpec, basis: &OrderBasis) -> OrderRules {
        let sources = self
            .sources
            .iter()
            .filter(|(_, log)| !is_default(&log.rules));
        OrderRules {
            by_source: basis.is_by_source(spec),
            sources: sources
                .map(|(name, log)| (name.clone(), log.rules.clone()))
                .collect(),
            ..self.rules.clone()
        }
    }

    /// Gives the source tables of a merged table the one log that an earlier release kept for them all.
    pub fn divide<'a>(
        &mut self,
        spec: &TableSpec,
        basis: &OrderBasis,
        sources: impl Iterator<Item = &'a String>,
    ) {
        if !basis.is_by_source(spec) || !self.sources.is_empty() {
            return;
        }
        let log = Self {
            rules: OrderRules {
                epochs: self.rules.epochs.clone(),
                snapshots: self.rules.snapshots.clone(),
                first_resync: self.rules.first_resync.clone(),
                synced: self.rules.synced.clone(),
                ..OrderRules::default()
            },
            highest: self.highest,
            early: self.early,
            completed: self.completed,
            inherited: self.inherited,
            ..Self::default()
        };
        self.sources = sources.map(|name| (name.clone(), log.clone())).collect();
    }

    /// Whether there is nothing to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    /// The state of a table that has rows but no stored state, from its watermark and its files' lowest sequences.
    #[must_use]
    pub fn inherit(
        spec: &TableSpec,
        watermark: &Value,
        lowest: impl Iterator<Item = Value>,
    ) -> Self {
        let mut state = Self {
            inherited: stored_offset(watermark),
            ..Self::default()
        };
        if state.inherited.is_some() {
            state.rules.exact_table.clone_from(&spec.source.table);
            let rows =
                lowest.filter(|sequence| sequence.get("rank").and_then(Value::as_i64) == Some(0));
            let rows = rows.filter_map(|sequence| Some((stored_offset(&sequence)?, sequence)));
            let first = rows.min_by_key(|(offset, _)| *offset);
            state
                .rules
                .snapshots
                .extend(first.map(|(offset, sequence)| Snapshot {
                    epoch: 0,
                    offset,
                    point: None,
                    sequence,
                    lsn: offset[0],
                    is_repeat: false,
                }));
        }
        state
    }

    /// The state at the start of the epoch that the spec asks for, if this batch is its first for any log.
    #[must_use]
    pub fn begin_epoch(&self, spec: &TableSpec, batch: &Observed) -> Option<Self> {
        let mut begun = self.begin_own_epoch(spec, batch);
        for (name, facts) in &batch.sources {
            let log = match self.sources.get(name) {
                Some(log) => log.begin_own_epoch(spec, facts),
                None => Self::default()
                    .begin_own_epoch(spec, facts)
                    .map(|log| Self {
                        first_epoch: log.rules.epoch(),
                        ..log
                    }),
            };
            if let Some(log) = log {
                begun
                    .get_or_insert_with(|| self.clone())
                    .sources
                    .insert(name.clone(), log);
            }
        }
        begun
    }

    fn begin_own_epoch(&self, spec: &TableSpec, batch: &Observed) -> Option<Self> {
        let number = spec
            .source
            .epoch
            .filter(|number| *number > self.rules.epoch())?;
        batch.start.as_ref()?;
        let points = self
            .rules
            .current_snapshots()
            .filter_map(|known| known.point)
            .chain(self.highest);
        let boundary = match self.restart(batch) {
            Some(mut boundary) => {
                let times = points
                    .map(|point| point.time_ms)
                    .filter(|time| *time < boundary.from_ms);
                boundary.old.time_ms = times.fold(boundary.old.time_ms, i64::max);
                Some(boundary)
            }
            None => points
                .max_by_key(|point| point.time_ms)
                .map(|old| Boundary {
                    old,
                    from_ms: old.time_ms.saturating_add(1),
                }),
        };
        let mut rules = self.rules.clone();
        rules.epochs.push(Epoch { number, boundary });
        Some(Self {
            rules,
            sources: self.sources.clone(),
            ..Self::default()
        })
    }

    /// Applies what a batch shows.
    ///
    /// # Errors
    /// `SOURCE_RESET` if positions restarted; `RESNAPSHOT` for a second initial snapshot without a policy.
    pub fn advance(
        &self,
        spec: &TableSpec,
        batch: &Observed,
        basis: &OrderBasis,
    ) -> Result<Advance> {
        let (mut state, mut warnings, mut sweeps) = (self.clone(), Vec::new(), Vec::new());
        let sweep = state.follow_log((spec, None), batch, basis.is_empty, &mut warnings)?;
        sweeps.extend(sweep.map(|sequence| (None, sequence)));
        for (name, facts) in &batch.sources {
            let log = state.sources.entry(name.clone()).or_default();
            let sweep = log.follow_log((spec, Some(name)), facts, basis.is_empty, &mut warnings)?;
            sweeps.extend(sweep.map(|sequence| (Some(name.clone()), sequence)));
        }
        if batch.has_exact_table {
            state.rules.exact_table.clone_from(&spec.source.table);
        }
        state.rules.has_commands |= batch.has_commands && basis.is_upgraded;

        let is_derived = spec.sequence_by.is_none();
        let (mut continuation, mut date_floors) = (Continuation::default(), DateFloors::default());
        if is_derived && spec.mode != TableMode::Append {
            state.rules.shares_positions |= spec.source.shared_positions == Some(true)
                || batch.deliveries.are_shared
                || self.recent.collides_with(&batch.deliveries);
            let mut found = state.dated.advance(&batch.dated);
            found.extend(batch.misorders.clone());
            let warning =
                |at: FoundAt| Warning::new(WarningCode::Misordered, MISORDERED).at(at.to_string());
            warnings.extend(found.first_lost.map(warning));
            date_floors = state.rules.date_floors.advance(found.floors);
            continuation = state
                .recent
                .advance(&batch.deliveries, state.rules.shares_positions);
        }
        let prior = PriorRows {
            has_changes: !self.is_empty(),
            truncate: basis.truncate.as_ref(),
        };
        let partitions = &mut state.partitions;
        let tombstones = partitions.advance(spec, &batch.partitions, &prior, &mut warnings);
        let load_starts = batch
            .sources
            .values()
            .chain([batch])
            .map(|facts| facts.full_load_ms);
        Ok(Advance {
            rules: OrderRules {
                continuation,
                date_floors,
                tombstones,
                ..state.start_rules(spec, basis)
            },
            sweeps,
            state,
            warnings,
            load_start_ms: load_starts.max().flatten(),
        })
    }

    /// Follows the positions, snapshots and loads of one log. Returns the sequence of a snapshot that now replaces its rows.
    fn follow_log(
        &mut self,
        reader @ (spec, source): LogReader<'_>,
        batch: &Observed,
        is_empty: bool,
        warnings: &mut Vec<Warning>,
    ) -> Result<Option<Value>> {
        if spec.sequence_by.is_none()
            && spec.source.on_reset != Some(OnReset::Ignore)
            && (self.restart(batch).is_some() || self.is_below_inherited(batch))
        {
            return Err(source_reset(&spec.name, source));
        }
        let (stored_early, synced) = (self.early, self.rules.synced.clone());
        self.highest = self.span_with(batch).map(|span| span.highest);
        self.early.merge(&batch.early);

        warnings.extend(self.add_loads(reader, batch, is_empty));
        let is_accepted = spec.source.on_resnapshot == Some(OnResnapshot::Upsert);
        warnings.extend(self.copies.advance(&batch.copies).filter(|_| !is_accepted));
        for rows in &batch.snapshots {
            if self.rules.snapshot(rows.snapshot.offset).is_none() {
                let is_harmless = is_empty && !batch.has_rows_before(&rows.snapshot);
                warnings.extend(self.add_snapshot(reader, rows, &stored_early, is_harmless)?);
            }
        }
        if spec.source.on_resnapshot == Some(OnResnapshot::Sync) {
            warnings.extend(self.sync(batch));
        }
        Ok(self
            .rules
            .synced
            .clone()
            .filter(|_| self.rules.synced != synced))
    }

    /// Notes the full loads of DMS and Maxwell, and reports a second one.
    fn add_loads(
        &mut self,
        reader @ (spec, source): LogReader<'_>,
        batch: &Observed,
        is_empty: bool,
    ) -> Option<Warning> {
        let has_later_file = self.full_load_ms.is_some() && batch.full_load_ms > self.full_load_ms;
        self.full_load_ms = self.full_load_ms.max(batch.full_load_ms);
        let repeats_file = self.segments.extend(&batch.segments) || has_later_file;
        if self.rules.loads.extend(&batch.loads) {
            self.reload = batch.loads.last_start();
        }
        let is_since =
            |time_ms: Option<i64>, start: i64| time_ms >= Some(start.saturating_mul(1000));
        let reload = self
            .reload
            .take_if(|start| is_since(batch.last_copy_ms, *start));
        let code = match reload {
            Some(start) if !(is_empty && is_since(batch.earliest_ms, start)) => {
                WarningCode::SecondSnapshot
            }
            _ => repeats_file.then(|| snapshot_code(reader))?,
        };
        let cause = format!(
            "a second full load{} deletes no rows, and may not replace earlier changes",
            of(source)
        );
        let remedy = match spec.mode {
            TableMode::Cdc if spec.is_merged() => {
                "apply all of it with --snapshot-position, which deletes the rows of its source tables that it lacks"
            }
            TableMode::Cdc => {
                "apply all of it with --snapshot-position to resync the table, which deletes every row that it lacks"
            }
            _ => "load a new table from it",
        };
        let load = serde_json::json!([reload, batch.full_load_ms, batch.segments]).to_string();
        let subject = format!("{:016x}", xxhash_rust::xxh3::xxh3_64(load.as_bytes()));
        Some(Warning::new(code, cause).with_remedy(remedy).about(subject))
    }

    fn span_with(&self, batch: &Observed) -> Option<Span> {
        let mut span = self.highest.map(Span::of);
        if let Some(next) = &batch.span {
            Span::extend(&mut span, next);
        }
        span
    }

    /// The earliest evidence that the log restarted.
    fn restart(&self, batch: &Observed) -> Option<Boundary> {
        let span = self.span_with(batch);
        let mut found: Vec<Boundary> = span.and_then(|span| span.restart).into_iter().collect();
        let snapshots = self
            .rules
            .current_snapshots()
            .chain(batch.snapshots.iter().map(|rows| &rows.snapshot));
        let points = snapshots.clone().filter_map(|known| known.point);
        if self.highest.is_none()
            && let Some(span) = &batch.span
        {
            found.extend(points.clone().filter_map(|old| span.restart_after(&old)));
        }
        for SnapshotRows {
            snapshot,
            is_certain,
            ..
        } in &batch.snapshots
        {
            if self.rules.snapshot(snapshot.offset).is_none() {
                let is_second = *is_certain
                    && snapshots
                        .clone()
                        .any(|known| known.offset != snapshot.offset);
                let earlier = span
                    .map(|span| span.highest)
                    .into_iter()
                    .chain(self.highest)
                    .chain(points.clone());
                found.extend(earlier.filter_map(|old| snapshot.restart_after(&old, is_second)));
            }
        }
        found.into_iter().min_by_key(|boundary| boundary.from_ms)
    }

    /// Inherited positions have no commit times; only an initial snapshot far below the stored one shows a restart.
    fn is_below_inherited(&self, batch: &Observed) -> bool {
        let first = self
            .rules
            .current_snapshots()
            .next()
            .filter(|first| first.point.is_none());
        first.is_some_and(|first| {
            batch
                .snapshots
                .iter()
                .any(|rows| rows.is_certain && is_large_fall(first.offset, rows.snapshot.offset))
        })
    }

    fn add_snapshot(
        &mut self,
        reader @ (spec, source): LogReader<'_>,
        rows: &SnapshotRows,
        stored: &EarlyChanges,
        is_harmless: bool,
    ) -> Result<Option<Warning>> {
        let mut snapshot = rows.snapshot.clone();
        let is_replay = self
            .inherited
            .is_some_and(|watermark| snapshot.offset <= watermark);
        let is_second = self.inherited.is_some() || self.rules.current_snapshots().next().is_some();
        let follows_changes = self
            .early
            .iter()
            .any(|change| change.offset < snapshot.offset && !snapshot.lacks(&change))
            || stored
                .iter()
                .any(|change| snapshot.follows_undated(&change));
        let follows_epoch = self.rules.epoch() > self.first_epoch;
        snapshot.is_repeat = !is_replay && (is_second || follows_changes || follows_epoch);
        stored.iter().for_each(|change| snapshot.yield_to(&change));

        let is_undecided =
            snapshot.is_repeat && !is_harmless && spec.source.on_resnapshot.is_none();
        let doubles = follows_epoch && spec.mode == TableMode::Append;
        if is_undecided && rows.is_certain && (is_second || doubles) {
            return Err(resnapshot(&spec.name, source, &rows.at));
        }
        let snapshots = &mut self.rules.snapshots;
        if snapshots.len() >= SNAPSHOTS_MAX {
            snapshots.remove(0);
        }
        snapshots.push(snapshot);
        snapshots.sort_by_key(|known| (known.epoch, known.offset));
        let whose = of(source);
        let cause = format!(
            "a new snapshot{whose} follows older events, so rows that were deleted meanwhile remain, and an append table has duplicates"
        );
        let remedy = format!(
            "set `source.on_resnapshot: sync` to delete the rows{whose} that it lacks, or `upsert` to keep them"
        );
        Ok(is_undecided.then(|| {
            Warning::new(snapshot_code(reader), cause)
                .with_remedy(remedy)
                .about(format!("{:?}{whose}", rows.snapshot.offset))
                .at(rows.at.to_string())
        }))
    }

    /// Notes complete snapshots; warns if the batch ends inside one.
    fn sync(&mut self, batch: &Observed) -> Option<Warning> {
        let mut pending = None;
        for rows in &batch.snapshots {
            let offset = rows.snapshot.offset;
            self.completed = self.completed.max(rows.has_last.then_some(offset));
            if let Some(known) = self.rules.snapshot(offset).filter(|known| known.is_repeat) {
                pending = (self.completed < Some(offset)).then_some(&rows.at);
                let sequence = known.sequence.clone();
                self.rules.first_resync.get_or_insert(sequence);
            }
        }
        if let Some(complete) = self
            .completed
            .and_then(|offset| self.rules.snapshot(offset))
            && (complete.is_repeat || self.rules.snapshots.first() != Some(complete))
        {
            self.rules.synced = Some(complete.sequence.clone());
        }
        let message = "a new snapshot is incomplete; rows that it lacks are deleted when its last row arrives";
        pending.map(|at| Warning::new(WarningCode::Resnapshot, message).at(at.to_string()))
    }
}

/// The table that reads a log, and the source table if the log is only that one's.
type LogReader<'a> = (&'a TableSpec, Option<&'a str>);

fn of(source: Option<&str>) -> String {
    source
        .map(|name| format!(" of {}", printable(name)))
        .unwrap_or_default()
}

/// Among several source tables that share a log, a later snapshot may be the first of one of them.
fn snapshot_code((spec, source): LogReader<'_>) -> WarningCode {
    if source.is_none() && selects_several(spec) {
        WarningCode::Resnapshot
    } else {
        WarningCode::SecondSnapshot
    }
}

fn source_reset(table: &str, source: Option<&str>) -> Error {
    let whose = of(source);
    let message = format!(
        "table {table}: source positions{whose} went back while commit times advanced, as after a failover or a move to a new server"
    );
    let remedy = StopRemedy::NewEpoch {
        table: table.to_owned(),
    };
    Error::new(Code::SourceReset, message)
        .with_hint(format!(
            "run `{}`, then apply the batch again",
            remedy.command()
        ))
        .with_remedy(remedy)
}

fn resnapshot(table: &str, source: Option<&str>, at: &FoundAt) -> Error {
    let whose = of(source);
    let message = format!(
        "table {table}: {at}: found a second initial snapshot{whose}, which does not report rows deleted since the first"
    );
    Error::new(Code::Resnapshot, message).with_hint(format!(
        "set `source.on_resnapshot: sync` to delete the rows{whose} that it lacks, or `upsert` to keep them (for a filtered snapshot)"
    ))
}
