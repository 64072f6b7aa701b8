//! What the checkpoint holds about a database. If it is lost, every table is copied again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::source::Tracking;
use crate::{Lsn, Scope};

/// The progress of a mirror, with what its kind of database keeps about the log and about each table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Capture<L, T> {
    /// What the database keeps about the log.
    pub log: L,
    /// How far the stream has been read; none until it was started.
    pub position: Option<Lsn>,
    /// By target table. One without an entry waits for its copy.
    pub tables: BTreeMap<String, Mirror<T>>,
    /// The tables that wait for a copy. One whose source disappears is incomplete.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) uncopied: BTreeSet<String>,
}

/// A target table that follows the stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mirror<T> {
    /// What the database keeps about its source.
    pub source: T,
    /// The table's version when its latest copy began. Its events outrank those of earlier copies.
    pub epoch: i64,
    /// The pipeline file's choice of columns at that time.
    pub(super) selection: u64,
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
    /// The stream must pass this before they are read.
    pub(super) until: Lsn,
    /// Where the table was when they were first in doubt.
    pub(super) since: Lsn,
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
            uncopied: BTreeSet::new(),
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
    /// Up to where a table has every change, once it is copied. Rows that were read later may be ahead of that.
    pub fn reached(&self, table: &str) -> Option<i64> {
        let mirror = self.tables.get(table)?;
        let repairs = mirror.repair.iter().chain(&mirror.comparing);
        let reached = repairs
            .map(|repair| repair.since)
            .fold(mirror.next, Lsn::min);
        mirror.copy.is_none().then_some(reached.0)
    }

    /// The earliest position that any table still needs.
    pub fn needed(&self) -> Lsn {
        let tables = self.tables.values().map(|mirror| mirror.next);
        tables.chain(self.position).min().unwrap_or_default()
    }

    /// Makes one table wait for a new copy, or all of them together with the stream.
    pub fn reset(&mut self, table: Option<&String>) {
        let is_reset = |own: &String, _: &mut _| table.is_none_or(|table| table == own);
        let reset = self.tables.extract_if(.., is_reset);
        self.uncopied.extend(reset.map(|(name, _)| name));
        self.position.take_if(|_| table.is_none());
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
        });
    }

    pub(super) fn add_repair(&mut self, repair: Repair) {
        self.repair = Some(match self.repair.take() {
            None => repair,
            Some(earlier) => Repair {
                scope: earlier.scope.join(repair.scope),
                until: earlier.until.max(repair.until),
                since: earlier.since.min(repair.since),
            },
        });
    }

    /// Whether the stream must return for it.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.phase(), Phase::Replacing | Phase::Altering)
    }

    /// Whether some of its rows wait for a comparison, or are being compared.
    pub(super) fn is_in_doubt(&self) -> bool {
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
