//! What the checkpoint holds about a database. If it is lost, every table is copied again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::pipeline::LogExtent;
use tidegate_change::{SharedMap, shared_map};

use super::guards::{CopyGuard, StoredRows};
use super::members::{MirrorName, member_name, members_of};
use super::source::Tracking;
use super::target::Lag;
use crate::{Lsn, RepairLimits, Scope};

/// The progress of a mirror, with what its kind of database keeps about the log and about each table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Capture<L, T> {
    /// What the database keeps about the log.
    pub log: L,
    /// How far the stream has been read; none until it was started.
    pub position: Option<Lsn>,
    /// The active tables, by name. A target that is neither active nor idle waits for its copy.
    pub tables: BTreeMap<String, Mirror<T>>,
    /// The tables that have every change before `position`, and no other work. Their own `next` is not kept current.
    #[serde(skip, default = "SharedMap::new")]
    pub(super) idle: SharedMap<String, Mirror<T>>,
    /// The lag of all idle tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_lag: Option<Lag>,
    /// The tables that wait for a copy. One whose source disappears is incomplete.
    #[serde(
        default,
        with = "shared_map::names",
        skip_serializing_if = "SharedMap::is_empty"
    )]
    pub(super) uncopied: SharedMap<String, ()>,
    /// The tables whose rows an automatic copy must not remove unasked.
    #[serde(default = "BTreeMap::new", skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) guards: BTreeMap<String, CopyGuard<T>>,
}

/// What a [`Capture`] holds about one table.
#[derive(Debug, Serialize, Deserialize)]
pub struct CapturePart<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<Mirror<T>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_idle: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_uncopied: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    guard: Option<CopyGuard<T>>,
}

/// A target table that follows the stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mirror<T> {
    /// What the database keeps about its source.
    pub source: T,
    /// The table's version when its latest copy began. Its events outrank those of earlier copies.
    pub epoch: i64,
    /// The pipeline file's choice of columns at that time.
    pub selection: u64,
    /// If its source has no key: how its rows are identified. None in the checkpoint of an earlier release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row_ids: Option<crate::RowIds>,
    /// It has every transaction that committed before this.
    pub next: Lsn,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copy: Option<CopyProgress>,
    /// The end of the log when the database was last read for it. From here on, the table is consistent.
    pub complete: Lsn,
    /// The end of the log when its source table was found to be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gone: Option<Lsn>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_altering: bool,
    /// Rows that wait for a comparison.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) repair: Option<Repair>,
    /// Rows that are being compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) comparing: Option<Repair>,
    /// If the log lacks its updates: when all rows were last read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) compared: Option<Compared>,
}

/// What a table is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It commits chunks of a copy together with the stream.
    Copying,
    /// It keeps its old rows until a whole copy replaces them. The stream returns for it afterwards.
    Replacing,
    /// Its columns are being changed. The stream returns for it afterwards.
    Altering,
    /// It follows the stream while some of its rows are compared with the source.
    Comparing,
    /// It has rows that the stream has not reached yet.
    CatchingUp,
    /// It follows the stream.
    Following,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct CopyProgress {
    /// What it does with the table's rows.
    #[serde(default, skip_serializing_if = "StoredRows::are_replaced")]
    pub(super) stored_rows: StoredRows,
    pub(super) start: Lsn,
    pub(super) time_ms: i64,
    /// Whether it reads one snapshot. Such a copy cannot be resumed.
    pub(super) is_exact: bool,
    /// Whether it is one commit. Such a copy cannot be resumed either.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_atomic: bool,
    /// Whether the target may have older rows.
    pub(super) replaces: bool,
    pub(super) cursor: Option<Vec<String>>,
    pub(super) rows: u64,
}

/// Rows that may differ from the source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Repair {
    pub(super) scope: Scope,
    /// The stream must pass this before they are read. For a polled table, it becomes the start of the read.
    pub(super) until: Lsn,
    /// Where the table was when they were first in doubt.
    pub(super) since: Lsn,
    /// Set if a verification has asked for it. The log then gives no reason for the rows that it would remove.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) limits: Option<RepairLimits>,
}

impl Repair {
    /// Whether it makes all rows of the table equal to the source.
    pub(super) fn is_complete(&self) -> bool {
        self.scope == Scope::Whole && self.limits.is_none()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Compared {
    /// [`SourceTable::activity`](super::SourceTable::activity) before the read.
    pub(super) activity: u64,
    pub(super) time_ms: i64,
}

impl<L: Default, T> Default for Capture<L, T> {
    fn default() -> Self {
        Self {
            log: L::default(),
            position: None,
            tables: BTreeMap::new(),
            idle: SharedMap::new(),
            idle_lag: None,
            uncopied: SharedMap::new(),
            guards: BTreeMap::new(),
        }
    }
}

impl<L: Default + PartialEq, T> Capture<L, T> {
    /// Whether the pipeline does not follow this kind of log.
    pub fn is_unused(&self) -> bool {
        self.log == L::default()
    }
}

impl<L, T> Capture<L, T> {
    /// An active or idle table.
    pub fn get(&self, table: &str) -> Option<&Mirror<T>> {
        self.tables.get(table).or_else(|| self.idle.get(table))
    }

    /// Whether a table waits for a copy.
    pub fn is_uncopied(&self, table: &str) -> bool {
        self.uncopied.contains_key(table)
    }

    /// The active and the idle tables.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Mirror<T>)> {
        self.tables.iter().chain(&self.idle)
    }

    /// The names of a table's mirrors, also of those that wait for a copy: its own, or those of its members.
    pub fn mirror_names(&self, table: &str) -> Vec<String> {
        let names = self.borrowed_names(table).into_iter();
        names.map(str::to_owned).collect()
    }

    fn borrowed_names<'a>(&'a self, table: &'a str) -> Vec<&'a str> {
        let prefix = member_name(table, "");
        let is_member = |name: &&String| name.starts_with(&prefix);
        let idle = self.idle.iter_from(&prefix).map(|(name, _)| name);
        let uncopied = self.uncopied.iter_from(&prefix).map(|(name, _)| name);
        let active = members_of(&self.tables, table).map(|(name, _)| name);
        let members = active
            .chain(idle.take_while(is_member))
            .chain(uncopied.take_while(is_member));
        let has_own = self.get(table).is_some() || self.uncopied.contains_key(table);
        members
            .map(String::as_str)
            .chain(has_own.then_some(table))
            .collect()
    }

    /// Whether the log has all changes of a table; none unless the table follows it and a source of it exists.
    pub fn is_logged(&self, table: &str) -> Option<bool> {
        let names = self.borrowed_names(table);
        let mirrors = names.iter().filter_map(|name| self.get(name));
        let live = mirrors.filter(|mirror| mirror.gone.is_none());
        live.map(|mirror| mirror.compared.is_none()).min()
    }

    /// The rows that a table's unfinished copies have committed; none unless one runs or waits.
    pub fn copied_rows(&self, table: &str) -> Option<u64> {
        let rows = |name: &str| match self.get(name) {
            Some(mirror) => mirror.copy.as_ref().map(|copy| copy.rows),
            None => Some(0),
        };
        self.borrowed_names(table)
            .into_iter()
            .filter_map(rows)
            .reduce(u64::saturating_add)
    }

    /// Whether a member of a table is in an atomic copy.
    pub fn is_replacing(&self, table: &str) -> bool {
        members_of(&self.tables, table).any(|(_, own)| own.phase() == Phase::Replacing)
    }

    /// The lag of a table, if it or one of its members is idle.
    pub fn lag_of(&self, table: &str) -> Option<Lag> {
        let prefix = member_name(table, "");
        let next = self.idle.iter_from(&prefix).next();
        let has_member = next.is_some_and(|(name, _)| name.starts_with(&prefix));
        self.idle_lag
            .filter(|_| has_member || self.idle.contains_key(table))
    }

    /// Up to where a table has every change, once it is copied. Rows that were read later may be ahead of that.
    pub fn reached(&self, table: &str) -> Option<i64> {
        let names = self.borrowed_names(table);
        names.iter().map(|name| self.reached_by(name)).min()?
    }

    fn reached_by(&self, table: &str) -> Option<i64> {
        if self.idle.contains_key(table) {
            return self.position.map(|position| position.0);
        }
        let mirror = self.tables.get(table)?;
        let repairs = mirror.repair.iter().chain(&mirror.comparing);
        let reached = repairs
            .map(|repair| repair.since)
            .fold(mirror.next, Lsn::min);
        mirror.copy.is_none().then_some(reached.0)
    }

    /// How far a table and all its members follow the log, or why it equals its source at no position. None unless it follows
    /// the log, or waits for its first copy.
    pub fn extent(&self, table: &str) -> Option<Result<LogExtent, &'static str>> {
        let mirror_position = self.position.unwrap_or_default().0;
        let mut extent = None;
        for name in self.borrowed_names(table) {
            let mirror = match self.get(name) {
                None => return Some(Err("waits for its copy")),
                Some(mirror) if mirror.gone.is_some() => continue,
                Some(mirror) => mirror,
            };
            if let Some(obstacle) = mirror.obstacle() {
                return Some(Err(obstacle));
            }

            let extent = extent.get_or_insert(LogExtent {
                table_position: mirror_position,
                read_position: 0,
                mirror_position,
            });
            if !self.idle.contains_key(name) {
                extent.table_position = extent.table_position.min(mirror.next.0);
            }
            // A table that the log lacks changes of is read again and again, and is never exact.
            if mirror.compared.is_none() {
                extent.read_position = extent.read_position.max(mirror.complete.0);
            }
        }
        extent.map(Ok)
    }

    /// The earliest position that any table still needs.
    pub fn needed(&self) -> Lsn {
        let tables = self.tables.values().map(|mirror| mirror.next);
        tables.chain(self.position).min().unwrap_or_default()
    }
}

impl<L: Clone, T: Tracking> Capture<L, T> {
    /// Makes one table or member wait for a new copy, or all of them together with the stream.
    pub fn reset(&mut self, table: Option<&String>) {
        let tables = match table {
            Some(table) => self.mirror_names(table),
            None => self.iter().map(|(name, _)| name.clone()).collect(),
        };
        for table in tables {
            if self.remove(&table) {
                self.uncopied.insert(table, ());
            }
        }
        if table.is_none() {
            self.position = None;
            // A new stream may have other positions.
            for guard in self.guards.values_mut() {
                (guard.from, guard.has_gap) = (Lsn::default(), true);
            }
        }
    }

    /// Forgets everything but the guards, for a new stream.
    pub fn restart(&mut self)
    where
        Self: Default,
    {
        *self = Self {
            guards: std::mem::take(&mut self.guards),
            ..Self::default()
        };
    }

    /// Keeps what is known about the sources of a table or member, for the checks before its next copy.
    pub fn guard_all(&mut self, name: &str) {
        for name in self.mirror_names(name) {
            self.guard(&name);
        }
    }

    /// Lets the next copy of a table or member remove any rows.
    pub fn unguard(&mut self, name: &str) {
        self.guards
            .retain(|guarded, _| guarded != name && MirrorName::parse(guarded).table != name);
    }

    /// Lets a table or member continue from its position, past the truncates that the stream has shown so far. Returns
    /// false if it has no position.
    pub fn accept_truncates(&mut self, name: &str) -> bool {
        let position = self.position.unwrap_or_default();
        let is_following = self.get(name).is_some_and(|mirror| !mirror.is_copying());
        match self.guard(name).filter(|_| is_following) {
            Some(guard) => guard.from = guard.from.max(position),
            None => return false,
        }
        true
    }

    /// Returns the guard of a table. A table that has its rows gets one for its current source and position.
    pub(super) fn guard(&mut self, table: &str) -> Option<&mut CopyGuard<T>> {
        if let Some(mirror) = self.wake(table).filter(|mirror| !mirror.is_copying()) {
            let (source, next) = (mirror.source.clone(), mirror.next);
            let earlier = self.guards.get(table);
            let guard = CopyGuard {
                source,
                from: earlier.map_or(next, |guard| guard.from.max(next)),
                is_gone: earlier.is_some_and(|guard| guard.is_gone),
                has_gap: false,
                is_doubted: earlier.is_some_and(|guard| guard.is_doubted),
            };
            self.guards.insert(table.to_owned(), guard);
        }
        self.guards.get_mut(table)
    }

    /// The tables that have a mirror or a guard, each with its source and the position from which its losses count.
    pub(super) fn watched(&self) -> impl Iterator<Item = (&String, &T, Lsn)> {
        let following = self.iter().map(|(table, mirror)| {
            let idle_at = self.position.filter(|_| self.idle.contains_key(table));
            let accepted = self.guards.get(table).map(|guard| guard.from);
            let from = idle_at.unwrap_or(mirror.next);
            (table, &mirror.source, from.max(accepted.unwrap_or(from)))
        });
        let waiting = self
            .guards
            .iter()
            .filter(|(table, _)| self.get(table).is_none());
        following.chain(waiting.map(|(table, guard)| (table, &guard.source, guard.from)))
    }

    /// Stops following a table, which then waits for no copy. Returns whether it was active or idle.
    pub fn remove(&mut self, table: &str) -> bool {
        self.tables.remove(table).is_some() || self.idle.remove(table).is_some()
    }

    /// Makes a table active if it is idle, and returns it.
    pub fn wake(&mut self, table: &str) -> Option<&mut Mirror<T>> {
        if let Some(mut mirror) = self.idle.remove(table) {
            mirror.next = self.position.unwrap_or_default();
            mirror.source.resume(mirror.next);
            self.tables.insert(table.to_owned(), mirror);
        }
        self.tables.get_mut(table)
    }

    /// Has all rows of a table or member compared with the source.
    pub fn request_comparison(&mut self, table: &str) {
        for name in self.mirror_names(table) {
            if let Some(mirror) = self.wake(&name) {
                mirror.doubt(Scope::Whole, mirror.next);
            }
        }
    }

    /// Has some rows of a table or member corrected, because a verification found them to differ.
    pub fn request_repair(&mut self, name: &str, scope: Scope, limits: RepairLimits) {
        if let Some(mirror) = self.wake(name) {
            mirror.add_repair(Repair {
                scope,
                until: mirror.next,
                since: mirror.next,
                limits: Some(limits),
            });
        }
    }

    /// Widens the repairs that verifications have asked for to whole tables, because their bounds are values of rows.
    pub fn remove_repair_bounds(&mut self) {
        let mirrors = self.tables.values_mut();
        for repair in
            mirrors.flat_map(|mirror| mirror.repair.iter_mut().chain(&mut mirror.comparing))
        {
            if let Some(limits) = &mut repair.limits {
                limits.from = None;
                limits.to = None;
                repair.scope = Scope::Whole;
            }
        }
    }

    /// Makes all tables active.
    pub fn wake_all(&mut self) {
        for table in self.idle.clone().keys() {
            self.wake(table);
        }
    }

    /// Makes a table idle, unless it is behind or has other work. Returns whether it did.
    ///
    /// An idle table holds no position that moves with the stream, so waking it in vain leaves nothing to save.
    pub(super) fn rest(&mut self, table: &str) -> bool {
        let is_done = |mirror: &mut Mirror<T>| {
            Some(mirror.next) == self.position
                && mirror.phase() == Phase::Following
                && !mirror.is_in_doubt()
                && mirror.gone.is_none()
                && mirror.source.rest()
        };
        if !self.tables.get_mut(table).is_some_and(is_done) {
            return false;
        }
        let Some((name, mut mirror)) = self.tables.remove_entry(table) else {
            return false;
        };
        mirror.next = mirror.complete;
        self.idle.insert(name, mirror)
    }

    /// What it holds apart from its tables.
    #[must_use]
    pub fn head(&self) -> Self {
        Self {
            log: self.log.clone(),
            position: self.position,
            tables: BTreeMap::new(),
            idle: SharedMap::new(),
            idle_lag: self.idle_lag,
            uncopied: SharedMap::new(),
            guards: BTreeMap::new(),
        }
    }

    /// What it holds about a table, if anything.
    pub fn part(&self, table: &str) -> Option<CapturePart<T>> {
        let part = CapturePart {
            mirror: self.get(table).cloned(),
            is_idle: self.idle.contains_key(table),
            is_uncopied: self.uncopied.contains_key(table),
            guard: self.guards.get(table).cloned(),
        };
        (part.mirror.is_some() || part.is_uncopied || part.guard.is_some()).then_some(part)
    }

    /// Adds a table to a [`Self::head`].
    pub fn add_part(&mut self, table: &str, part: CapturePart<T>) {
        if part.is_uncopied {
            self.uncopied.insert(table.to_owned(), ());
        }
        self.guards
            .extend(part.guard.map(|guard| (table.to_owned(), guard)));
        match part.mirror {
            Some(mirror) if part.is_idle => drop(self.idle.insert(table.to_owned(), mirror)),
            Some(mirror) => drop(self.tables.insert(table.to_owned(), mirror)),
            None => {}
        }
    }

    /// The tables whose parts differ from those of an earlier state. A name may repeat.
    pub fn changed<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a String>
    where
        T: PartialEq,
    {
        let active = self.tables.keys().chain(earlier.tables.keys());
        let guarded = self.guards.keys().chain(earlier.guards.keys());
        active
            .filter(|name| self.tables.get(*name) != earlier.tables.get(*name))
            .chain(guarded.filter(|name| self.guards.get(*name) != earlier.guards.get(*name)))
            .chain(earlier.idle.diff(&self.idle).map(|(name, ..)| name))
            .chain(earlier.uncopied.diff(&self.uncopied).map(|(name, ..)| name))
    }
}

impl<T> Mirror<T> {
    /// What it is doing.
    pub fn phase(&self) -> Phase {
        match &self.copy {
            Some(copy) if copy.is_atomic => Phase::Replacing,
            Some(_) => Phase::Copying,
            None if self.is_altering => Phase::Altering,
            None if self.comparing.is_some() => Phase::Comparing,
            None if self.next < self.complete => Phase::CatchingUp,
            None => Phase::Following,
        }
    }

    /// Why it lacks changes from before its position, if it does.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        match self.phase() {
            Phase::Copying | Phase::Replacing => Some("is being copied"),
            Phase::Altering => Some("is being altered"),
            // It never has all changes, so nothing waits for its comparisons.
            _ if self.compared.is_some() => None,
            _ => self
                .is_in_doubt()
                .then_some("is being compared with the source"),
        }
    }

    /// Whether it lacks rows, because its copy has not ended.
    pub fn is_copying(&self) -> bool {
        self.copy.is_some()
    }

    /// Has some rows compared with the source, once the stream has passed a position.
    pub fn doubt(&mut self, scope: Scope, until: Lsn) {
        let since = self.next;
        self.add_repair(Repair {
            scope,
            until,
            since,
            limits: None,
        });
    }

    pub(super) fn add_repair(&mut self, repair: Repair) {
        self.repair = Some(match self.repair.take() {
            None => repair,
            // A verification's repair gives way to any other, because the two have different limits. It is asked for again.
            Some(earlier) if earlier.limits.is_some() => repair,
            Some(earlier) if repair.limits.is_some() => earlier,
            Some(earlier) => Repair {
                scope: earlier.scope.join(repair.scope),
                until: earlier.until.max(repair.until),
                since: earlier.since.min(repair.since),
                limits: None,
            },
        });
    }

    /// Whether the stream must return for it.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.phase(), Phase::Replacing | Phase::Altering)
    }

    /// Whether some of its rows wait for a comparison, or are being compared.
    pub fn is_in_doubt(&self) -> bool {
        self.repair.is_some() || self.comparing.is_some()
    }

    /// Whether it has no work left before a position, apart from doubts that arose after `doubted`.
    pub(super) fn has_reached(&self, position: Lsn, doubted: Lsn) -> bool {
        matches!(self.phase(), Phase::Following | Phase::CatchingUp)
            && self
                .repair
                .as_ref()
                .is_none_or(|repair| repair.since > doubted)
            && self.next >= position
    }

    /// Whether its work is lost if the process ends.
    pub(super) fn cannot_resume(&self) -> bool {
        self.is_held() || self.copy.as_ref().is_some_and(|copy| copy.is_exact)
    }

    /// The name of the table's stored position for `next`.
    pub(super) fn next_name(&self) -> String {
        format!("database/{}/next", self.epoch)
    }

    /// The name of the table's stored position for `complete`.
    pub(super) fn complete_name(&self) -> String {
        format!("database/{}/complete", self.epoch)
    }
}

impl<T: Tracking> Mirror<T> {
    /// Whether it has yet to receive the rows of a snapshot, which the stream skips.
    pub(super) fn awaits_snapshot(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_exact)
            || (self.comparing.is_some() && !self.source.layout().has_key)
    }

    pub(super) fn advance(&mut self, to: Lsn) {
        self.next = self.next.max(to);
        let is_settled = self.phase() == Phase::Following;
        self.source.advance(self.next, is_settled);
    }
}
