//! What a record reports about its position in the source's log.

use serde_json::Value;
use tidegate_change::source::SourceOperation;

use super::position::{Member, PositionKind};

/// How far a log has advanced, comparable within one source: a file and an offset, or a counter and zero.
pub(crate) type Offset = [i64; 2];

/// Where an event came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The log.
    Change,
    /// A snapshot that may be an initial one; `is_last` marks the table's last row.
    Initial { is_last: bool },
    /// Any other snapshot.
    AdHoc,
}

/// The first element of PostgreSQL's `source.sequence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastCommit {
    /// The event has no `sequence`.
    Unknown,
    /// The connector has not streamed a commit yet.
    NotYet,
    /// The LSN of the previous commit.
    At(i64),
}

/// The ordering fields of one event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEntry<'a> {
    pub(crate) kind: PositionKind,
    pub(crate) role: Role,
    pub(super) log: [Member<'a>; 5],
    /// Number of the row within its statement.
    pub(crate) row: i64,
    /// Whether the connector is known to restart `row` within a position.
    pub(crate) row_restarts: bool,
    /// Number of the change within its transaction.
    pub(crate) ordinal: Option<i64>,
    /// SQL Server's number of the change within its transaction, which `change_lsn` can contradict.
    pub(crate) command: Option<i64>,
    pub(crate) last_commit: LastCommit,
    pub(crate) commit_micros: Option<i64>,
    /// When the connector processed the event, by the connector's clock.
    pub(crate) processed_ms: Option<i64>,
    pub(crate) server: Option<i64>,
    /// Whether the position is the producer's clock, which can go back.
    pub(crate) is_clock: bool,
    /// For a row of a MongoDB snapshot, a value that all rows of that snapshot share.
    pub(crate) copy_start: Option<i64>,
}

impl<'a> LogEntry<'a> {
    /// A streamed change with the log's own members of `kind`, in order.
    pub(crate) fn new(kind: PositionKind, members: &[Member<'a>]) -> Self {
        Self {
            kind,
            role: Role::Change,
            log: std::array::from_fn(|index| members.get(index).copied().unwrap_or(Member::Null)),
            row: 0,
            row_restarts: false,
            ordinal: None,
            command: None,
            last_commit: LastCommit::Unknown,
            commit_micros: None,
            processed_ms: None,
            server: None,
            is_clock: false,
            copy_start: None,
        }
    }

    /// Makes this the entry of an event with this operation.
    pub(crate) fn set_operation(&mut self, operation: SourceOperation) {
        if operation == SourceOperation::Copy && self.role == Role::Change {
            self.role = Role::AdHoc;
        }
    }

    pub(crate) fn has_position(&self) -> bool {
        self.log.iter().any(|member| *member != Member::Null)
    }

    /// The commit time; some connectors send 0 for snapshot rows.
    pub(super) fn time_ms(&self) -> Option<i64> {
        self.commit_micros
            .filter(|micros| *micros > 0)
            .map(|micros| micros / 1000)
    }

    /// None for formats whose positions cannot restart.
    pub(crate) fn offset(&self) -> Option<Offset> {
        use Member::{Number, Text};
        use PositionKind::{GoldenGate, Maxwell, MySql, Oracle, Postgres, SqlServer};
        match (self.kind, &self.log, self.last_commit) {
            (Postgres, _, LastCommit::At(counter))
            | (Postgres | Oracle, &[Number(counter), ..], _) => Some([counter, 0]),
            (MySql | Maxwell | GoldenGate, &[Number(file), Number(pos), ..], _) => {
                Some([file, pos])
            }
            (SqlServer, [Text(lsn), ..], _) => hex_offset(lsn),
            _ => None,
        }
    }
}

/// The offset of a stored sequence of a Debezium source.
pub(super) fn stored_offset(sequence: &Value) -> Option<Offset> {
    let number = |name: &str| sequence.get(name)?.as_i64();
    match (
        number("lsn").or_else(|| number("commit_scn")),
        number("file"),
    ) {
        (Some(counter), _) => Some([counter, 0]),
        (None, Some(file)) => Some([file, number("pos")?]),
        (None, None) => hex_offset(sequence.get("commit_lsn")?.as_str()?),
    }
}

/// Parses an LSN such as `00000027:00000ac0:0007`.
fn hex_offset(lsn: &str) -> Option<Offset> {
    let mut digits = lsn.chars().filter(|c| *c != ':');
    let value = digits.try_fold(0u128, |value, c| {
        Some(value.checked_mul(16)? | u128::from(c.to_digit(16)?))
    })?;
    Some([
        i64::try_from(value >> 48).ok()?,
        i64::try_from(value % (1 << 48)).ok()?,
    ])
}

/// The number of a binlog file such as `mysql-bin.000123`.
pub(crate) fn binlog_number(file: &str) -> Option<i64> {
    file.rsplit('.').next()?.parse().ok()
}
