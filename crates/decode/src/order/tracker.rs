//! Assigns sequences to the events of a chunk, and records what the rules depend on.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::source::Place;

use super::deliveries::{Deliveries, Delivery, Digests, Exception, StreamPlace};
use super::document_copies::DocumentCopies;
use super::entry::{LastCommit, LogEntry, Offset, Role};
use super::epochs::{Point, Span};
use super::loads::{Loads, name_of};
use super::overtaking::{Dated, DatedChange, MisorderedChanges, Overtaking};
use super::partitions::Partitions;
use super::position::{Member, Position, PositionKind};
use super::snapshots::{Change, EarlyChanges, SNAPSHOTS_MAX, Snapshot, SnapshotRows};
use super::state::OrderRules;
use crate::debezium::SourceBlock;
use crate::findings::FoundAt;

/// What consecutive events show about their source's log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Observed {
    /// The first event that has a position.
    pub(super) start: Option<FoundAt>,
    pub(super) span: Option<Span>,
    pub(super) early: EarlyChanges,
    pub(super) snapshots: Vec<SnapshotRows>,
    pub(super) deliveries: Deliveries,
    #[serde(default)]
    pub(crate) partitions: Partitions,
    /// Whether an event's table is spelled exactly like `source.table`.
    pub(crate) has_exact_table: bool,
    /// The time of the first row of a DMS full load.
    pub(super) full_load_ms: Option<i64>,
    #[serde(default)]
    pub(super) loads: Loads,
    /// The segments of DMS loads, each with its time or, without one, a digest of its first rows.
    #[serde(default)]
    pub(super) segments: Loads,
    /// The changes that arrived after a later-dated one.
    #[serde(default)]
    pub(super) misorders: MisorderedChanges,
    #[serde(default)]
    pub(super) dated: Dated,
    /// The earliest commit time of any event.
    #[serde(default)]
    pub(crate) earliest_ms: Option<i64>,
    #[serde(default)]
    pub(super) copies: DocumentCopies,
    /// The latest time of a row of a snapshot or full load.
    #[serde(default)]
    pub(super) last_copy_ms: Option<i64>,
    /// Whether an event has SQL Server's `command_id`.
    #[serde(default)]
    pub(super) has_commands: bool,
    /// The positions, snapshots and loads of each source table, if those have their own logs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) sources: BTreeMap<String, Observed>,
}

impl Observed {
    /// What a resync keeps of its files: which full load of DMS they are, so that this load is no second one afterwards.
    #[must_use]
    pub fn into_loads(self) -> Self {
        Self {
            full_load_ms: self.full_load_ms,
            segments: self.segments,
            sources: self
                .sources
                .into_iter()
                .map(|(name, facts)| (name, facts.into_loads()))
                .collect(),
            ..Self::default()
        }
    }

    /// Appends what the following events show.
    pub(crate) fn merge(&mut self, next: Self) {
        self.start = self.start.take().or(next.start);
        if let Some(span) = &next.span {
            Span::extend(&mut self.span, span);
        }
        self.has_exact_table |= next.has_exact_table;
        self.add_time(next.earliest_ms);
        self.full_load_ms = self.full_load_ms.max(next.full_load_ms);
        self.loads.extend(&next.loads);
        self.copies.extend(&next.copies);
        self.last_copy_ms = self.last_copy_ms.max(next.last_copy_ms);
        self.segments.extend(&next.segments);
        self.misorders.extend(self.dated.extend(next.dated));
        self.misorders.extend(next.misorders);
        self.early.merge(&next.early);
        for rows in next.snapshots {
            self.add_snapshot(rows.snapshot.offset, rows.has_last, || rows);
        }
        self.deliveries.extend(next.deliveries);
        self.partitions.extend(next.partitions);
        self.has_commands |= next.has_commands;
        for (name, facts) in next.sources {
            self.sources.entry(name).or_default().merge(facts);
        }
    }

    /// Whether there are changes or other snapshots that precede this one.
    pub(super) fn has_rows_before(&self, snapshot: &Snapshot) -> bool {
        let snapshots = self.snapshots.iter().map(|rows| rows.snapshot.offset);
        let mut offsets = snapshots.chain(self.early.iter().map(|change| change.offset));
        offsets.any(|offset| offset < snapshot.offset)
    }

    fn add_time(&mut self, time_ms: Option<i64>) {
        self.earliest_ms = self.earliest_ms.into_iter().chain(time_ms).min();
    }

    fn add_snapshot(
        &mut self,
        offset: Offset,
        has_last: bool,
        rows: impl FnOnce() -> SnapshotRows,
    ) {
        let index = self
            .snapshots
            .partition_point(|known| known.snapshot.offset < offset);
        match self.snapshots.get_mut(index) {
            Some(known) if known.snapshot.offset == offset => known.has_last |= has_last,
            _ => self.snapshots.insert(index, rows()),
        }
        if self.snapshots.len() > SNAPSHOTS_MAX {
            self.snapshots.remove(0);
        }
    }
}

/// A change that must be skipped, because a later one at its position is already stored.
#[derive(Debug)]
pub(crate) struct Superseded;

/// The name of a file in a stream of files.
#[derive(Debug)]
pub(crate) struct StreamFile {
    name: Arc<str>,
    /// With its numbers padded, so that `part-9` sorts before `part-10`.
    sortable: Arc<str>,
}

impl StreamFile {
    pub(crate) fn new(name: &Arc<str>) -> Self {
        let runs = name
            .as_bytes()
            .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        let runs = runs.map(String::from_utf8_lossy).map(|run| {
            match run.starts_with(|c: char| c.is_ascii_digit()) {
                true => format!("{run:0>12}"),
                false => run.into_owned(),
            }
        });
        Self {
            name: Arc::clone(name),
            sortable: runs.collect::<String>().into(),
        }
    }
}

/// The order of one chunk's events.
#[derive(Debug)]
pub(crate) struct Tracker<'p> {
    rules: &'p OrderRules,
    file: &'p StreamFile,
    observed: Observed,
    /// The first change at each position and row, until a shared position is found.
    seen: HashMap<(u64, i64), Delivery>,
    overtaking: Overtaking,
}

impl<'p> Tracker<'p> {
    pub(crate) fn new(rules: &'p OrderRules, file: &'p StreamFile) -> Self {
        Self {
            rules,
            file,
            observed: Observed::default(),
            seen: HashMap::new(),
            overtaking: Overtaking::default(),
        }
    }

    pub(crate) fn finish(self) -> Observed {
        self.observed
    }

    /// What the events of a source table's log show.
    fn log_facts(&mut self, source: Option<&str>) -> &mut Observed {
        let Some(source) = source.filter(|_| self.rules.by_source) else {
            return &mut self.observed;
        };
        let sources = &mut self.observed.sources;
        if !sources.contains_key(source) {
            sources.insert(source.to_owned(), Observed::default());
        }
        #[expect(
            clippy::expect_used,
            reason = "`entry` would allocate the name for every event"
        )]
        sources.get_mut(source).expect("inserted above")
    }

    /// Notes that a full load of a source table started, in epoch seconds.
    pub(crate) fn observe_load(&mut self, source: &SourceBlock<'_>, start: i64) {
        self.observed.loads.insert(name_of(source), start);
    }

    /// Notes the first row of a DMS full load, or of one segment of a parallel one.
    pub(crate) fn observe_first_row(
        &mut self,
        entry: &LogEntry<'_>,
        source: Option<&str>,
        segment: Option<&str>,
    ) {
        let facts = self.log_facts(source);
        match (segment, entry.time_ms()) {
            (None, time) => facts.full_load_ms = time,
            (Some(name), Some(time)) => facts.segments.insert(name.to_owned(), time / 1000),
            (Some(_), None) => {}
        }
    }

    /// Notes the first rows of a DMS load that has no times, whose content alone tells it from an earlier one.
    pub(crate) fn observe_first_rows(&mut self, segment: String, digest: u64) {
        self.observed.segments.insert(segment, digest.cast_signed());
    }

    /// The sequence of the next event. With its topic, the order of its partition can correct its date.
    pub(crate) fn position<'a>(
        &mut self,
        (entry, source): (&LogEntry<'a>, Option<&str>),
        (place, topic): (&Place, Option<&str>),
        digests: impl FnOnce() -> Digests,
    ) -> Result<Position<'a>, Superseded>
    where
        'p: 'a,
    {
        self.observed.add_time(entry.time_ms());
        if entry.role != Role::Change {
            self.observed.last_copy_ms = self.observed.last_copy_ms.max(entry.time_ms());
        }
        if entry.is_clock {
            self.log_facts(source)
                .copies
                .extend(&DocumentCopies::of(entry));
        }
        let mut position = self.log_position((entry, source), place);
        if entry.role == Role::Change && entry.kind.can_share() && position.is_known() {
            let delivery = self.delivery(entry, place, digests());
            let dated = DatedChange::of(entry, &delivery, (place, topic), &self.file.name);
            if let Some(change) = dated {
                let at = || FoundAt {
                    file: Arc::clone(&self.file.name),
                    line: place.line.unwrap_or(place.row + 1),
                };
                self.overtaking
                    .add(&change, at, &mut self.observed.misorders);
                self.observed.dated.push(change, at);
            }
            let stream = self.stream_members(entry, &delivery);
            self.observe_delivery(entry, delivery);
            position.stream = stream?;
            if let Some(change) = dated {
                self.rules.date_floors.raise(&change, &mut position);
            }
        }
        Ok(position)
    }

    fn log_position<'a>(
        &mut self,
        (entry, source): (&LogEntry<'a>, Option<&str>),
        place: &Place,
    ) -> Position<'a> {
        let rules = self.rules.of_source(source);
        let epoch = rules.epochs.iter().rfind(|epoch| epoch.includes(entry));
        let mut position = Position {
            kind: entry.kind,
            epoch: epoch.map_or(0, |epoch| epoch.number),
            log: entry.log,
            stream: None,
            row: entry.row,
            rank: i64::from(entry.role == Role::Change),
            record_lsn: None,
            commit_micros: entry.commit_micros,
        };
        if let (PositionKind::Postgres, [Member::Number(own), ..]) = (entry.kind, entry.log) {
            let lsn = Self::ordering_lsn(rules, entry, position.epoch, own);
            position.log[0] = Member::Number(lsn);
            if entry.role == Role::Change && lsn != own {
                (position.rank, position.record_lsn) = (0, Some(own));
            }
        }
        self.observed.has_commands |= entry.command.is_some();
        if position.is_known() && position.epoch == rules.epoch() {
            self.observe((entry, source), &position, place);
        }
        if self.rules.has_commands && entry.kind == PositionKind::SqlServer {
            let [commit, change, serial, ..] = entry.log;
            position.kind = PositionKind::SqlServerCommands;
            position.log = [commit, entry.command.into(), change, serial, Member::Null];
        }
        position
    }

    /// A change is ordered at the highest LSN known to precede its commit. Row locks make that rise with the changes
    /// of a key, and it is never below a snapshot row that was read before the commit.
    fn ordering_lsn(rules: &OrderRules, entry: &LogEntry<'_>, epoch: u32, own: i64) -> i64 {
        let mut snapshots = rules.snapshots.iter().filter(|known| known.epoch == epoch);
        match (entry.role, entry.last_commit) {
            (Role::Change, _) => change_of(entry).map_or(own, |change| {
                let lacking = snapshots.filter(|snapshot| snapshot.lacks(&change));
                lacking
                    .map(|snapshot| snapshot.lsn)
                    .fold(change.offset[0], i64::max)
            }),
            (_, LastCommit::At(commit)) => commit,
            _ => snapshots
                .find(|known| known.offset == [own, 0])
                .map_or(own, |known| known.lsn),
        }
    }

    fn observe(
        &mut self,
        (entry, source): (&LogEntry<'_>, Option<&str>),
        position: &Position<'_>,
        place: &Place,
    ) {
        let file = self.file;
        let at = || FoundAt {
            file: Arc::clone(&file.name),
            line: place.line.unwrap_or(place.row + 1),
        };
        let facts = self.log_facts(source);
        facts.start.get_or_insert_with(at);
        match (entry.role, entry.offset()) {
            (Role::Change, Some(_)) => {
                if let Some(point) = Point::of(entry) {
                    Span::extend(&mut facts.span, &Span::of(point));
                }
                if let Some(change) = change_of(entry) {
                    facts
                        .early
                        .merge(&EarlyChanges::of(change, entry.commit_micros));
                }
            }
            (Role::Initial { is_last }, Some(offset)) => {
                facts.add_snapshot(offset, is_last, || SnapshotRows {
                    snapshot: Snapshot {
                        epoch: position.epoch,
                        offset,
                        point: Point::of(entry),
                        sequence: Position {
                            log: entry.log,
                            ..*position
                        }
                        .to_json(),
                        lsn: offset[0],
                        is_repeat: false,
                    },
                    is_certain: entry.last_commit == LastCommit::NotYet,
                    has_last: is_last,
                    at: at(),
                });
            }
            (Role::AdHoc, _) | (_, None) => {}
        }
    }

    fn delivery(&self, entry: &LogEntry<'_>, place: &Place, digests: Digests) -> Delivery {
        let position = entry.log.iter().fold(0, |digest, member| match member {
            Member::Null => digest,
            Member::Number(number) => Digests::chain(digest, &number.to_le_bytes()),
            Member::Text(text) => Digests::chain(digest, text.as_bytes()),
        });
        let record = i64::try_from(place.row + 1).unwrap_or(i64::MAX);
        let mut delivery = Delivery {
            position,
            row: entry.row,
            digests,
            partition: place.partition.filter(|_| entry.ordinal.is_none()),
            place: match entry.ordinal.or(place.offset) {
                Some(number) => StreamPlace(None, number),
                None => StreamPlace(Some(Arc::clone(&self.file.sortable)), record),
            },
        };
        // Both halves of a key change need one sequence for LOB values to be carried over (R-K6). In the stream, a
        // tombstone may separate them.
        let has_lobs = matches!(entry.kind, PositionKind::Oracle | PositionKind::SqlServer);
        let distance = 1 + i64::from(has_lobs && entry.ordinal.is_none());
        if let Some(last) = self.observed.deliveries.last()
            && last.is_first_half_of(&delivery)
            && last.partition == delivery.partition
            && delivery.place.1.saturating_sub(last.place.1) <= distance
        {
            delivery.place = last.place.clone();
        }
        delivery
    }

    fn stream_members(
        &self,
        entry: &LogEntry<'_>,
        delivery: &Delivery,
    ) -> Result<Option<(Option<&'p str>, i64)>, Superseded> {
        let (rules, file): (&'p OrderRules, &'p str) = (self.rules, &self.file.sortable);
        if !rules.shares_positions && !entry.kind.is_coarse() {
            return Ok(None);
        }
        // A resent change has a later clock, so an equal change at one position is a second one.
        match rules
            .continuation
            .exception(delivery)
            .filter(|_| !entry.is_clock)
        {
            Some(Exception::Superseded) => Err(Superseded),
            Some(Exception::Original(place)) => {
                Ok(place.as_ref().map(|place| (place.0.as_deref(), place.1)))
            }
            None => Ok(Some((
                delivery.place.0.is_some().then_some(file),
                rules.continuation.number(delivery),
            ))),
        }
    }

    fn observe_delivery(&mut self, entry: &LogEntry<'_>, delivery: Delivery) {
        let deliveries = &mut self.observed.deliveries;
        deliveries.are_shared |= entry.kind.is_coarse() || self.rules.shares_positions;
        if !deliveries.are_shared {
            let key = (delivery.position, delivery.row);
            deliveries.are_shared = match self.seen.get(&key) {
                Some(first) if first.is_same_change(&delivery) => false,
                Some(first) => {
                    first.collides(&delivery)
                        || deliveries
                            .last()
                            .is_some_and(|last| last.row > delivery.row && last.collides(&delivery))
                }
                None => {
                    self.seen.insert(key, delivery.clone());
                    deliveries.last().is_some_and(|last| {
                        let restarts =
                            last.position == delivery.position && last.row > delivery.row;
                        (entry.row_restarts && restarts) || last.collides(&delivery)
                    })
                }
            };
        }
        deliveries.push(delivery);
    }
}

fn change_of(entry: &LogEntry<'_>) -> Option<Change> {
    let offset = match (entry.last_commit, entry.log) {
        (LastCommit::At(commit), [Member::Number(own), ..]) => [commit.max(own), 0],
        _ => entry.offset()?,
    };
    Some(Change {
        offset,
        processed_ms: entry.processed_ms.or_else(|| entry.time_ms()),
        has_sequence: entry.last_commit != LastCommit::Unknown,
        is_first: entry.last_commit == LastCommit::NotYet,
    })
}
