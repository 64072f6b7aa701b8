//! Logs that restart: positions fall while commit times rise.

use serde::{Deserialize, Serialize};

use super::entry::{LastCommit, LogEntry, Offset, Role};
use super::position::PositionKind;

/// Tolerance for a source clock that steps back.
const CLOCK_STEP_MS: i64 = 10_000;
/// Tolerance where times are those of statements, which may commit much later.
const STATEMENT_MS: i64 = 600_000;
/// Tolerance where positions are those of changes, so that every long transaction appears to fall.
const TRANSACTION_MS: i64 = 12 * 3_600_000;
/// The smallest fall of a counter that is large: one PostgreSQL WAL segment.
const LARGE_FALL: i64 = 16 << 20;

/// How closely positions and times follow the commit order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Precision {
    /// Both do.
    Commit,
    /// A file and an offset in commit order, with the statement's time.
    File,
    /// A counter in commit order, with the statement's time.
    Counter,
    /// A counter in the order of writing.
    Record,
}

/// A position with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) offset: Offset,
    pub(super) time_ms: i64,
    pub(super) processed_ms: Option<i64>,
    server: Option<i64>,
    precision: Precision,
}

impl Point {
    pub(super) fn of(entry: &LogEntry<'_>) -> Option<Self> {
        let precision = match (entry.kind, entry.last_commit, entry.role) {
            (PositionKind::Postgres, LastCommit::At(_), _)
            | (PositionKind::SqlServer, _, Role::Change) => Precision::Commit,
            (PositionKind::Postgres, ..) => Precision::Record,
            (PositionKind::Oracle, ..) => Precision::Counter,
            _ => Precision::File,
        };
        Some(Self {
            offset: entry.offset()?,
            time_ms: entry.time_ms()?,
            processed_ms: entry.processed_ms,
            server: entry.server.filter(|server| *server != 0),
            precision,
        })
    }

    /// Whether this point is too recent to precede `old` in the same log.
    pub(super) fn restarts(&self, old: &Self) -> bool {
        if self.offset >= old.offset {
            return false;
        }
        let is_other_server = self
            .server
            .zip(old.server)
            .is_some_and(|(new, old)| new != old);
        let tolerance = match self.precision.max(old.precision) {
            _ if is_other_server => 0,
            Precision::Commit => CLOCK_STEP_MS,
            Precision::File if self.offset[0] < old.offset[0] => CLOCK_STEP_MS,
            _ if is_large_fall(old.offset, self.offset) => CLOCK_STEP_MS,
            Precision::File | Precision::Counter => STATEMENT_MS,
            Precision::Record => TRANSACTION_MS,
        };
        self.time_ms > old.time_ms.saturating_add(tolerance)
    }
}

pub(super) fn is_large_fall([old, _]: Offset, [new, _]: Offset) -> bool {
    new < old / 2 && old.saturating_sub(new) >= LARGE_FALL
}

/// Separates the events of a restarted log from those of the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Boundary {
    /// The end of the previous log, as far as it was seen.
    pub(super) old: Point,
    /// The time of an event of the new log.
    pub(super) from_ms: i64,
}

impl Boundary {
    pub(super) fn between(old: &Point, new: &Point) -> Option<Self> {
        new.restarts(old).then_some(Self {
            old: *old,
            from_ms: new.time_ms,
        })
    }
}

/// One life of the source's log. Its events rank above those of all earlier epochs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Epoch {
    pub(super) number: u32,
    /// None if no commit time of the previous log is known.
    pub(super) boundary: Option<Boundary>,
}

impl Epoch {
    /// False for replayed and delayed events of earlier logs.
    pub(super) fn includes(&self, entry: &LogEntry<'_>) -> bool {
        let (Some(Boundary { old, from_ms }), Some(time_ms)) = (&self.boundary, entry.time_ms())
        else {
            return true;
        };
        time_ms >= *from_ms || (time_ms > old.time_ms && entry.offset() < Some(old.offset))
    }
}

/// The extremes of consecutive streamed changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Span {
    /// The highest position, with the latest time of any change that was the highest when it arrived.
    pub(super) highest: Point,
    lowest: Point,
    latest: Point,
    pub(super) restart: Option<Boundary>,
}

impl Span {
    pub(super) fn of(point: Point) -> Self {
        Self {
            highest: point,
            lowest: point,
            latest: point,
            restart: None,
        }
    }

    /// The restart that these changes show if they follow `old`.
    pub(super) fn restart_after(&self, old: &Point) -> Option<Boundary> {
        Boundary::between(old, &self.lowest).or_else(|| Boundary::between(old, &self.latest))
    }

    /// Appends the changes that follow in the stream.
    pub(super) fn extend(span: &mut Option<Self>, next: &Self) {
        let Some(span) = span else {
            *span = Some(*next);
            return;
        };
        if span.restart.is_none() {
            span.restart = next.restart_after(&span.highest).or(next.restart);
        }
        if next.highest.offset >= span.highest.offset {
            let time_ms = span.highest.time_ms.max(next.highest.time_ms);
            span.highest = Point {
                time_ms,
                ..next.highest
            };
        }
        if next.lowest.offset < span.lowest.offset {
            span.lowest = next.lowest;
        }
        if next.latest.time_ms > span.latest.time_ms {
            span.latest = next.latest;
        }
    }
}
