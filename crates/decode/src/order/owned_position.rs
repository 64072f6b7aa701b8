//! A source position that a table can store.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::position::{Member, Position, PositionKind};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
enum OwnedMember {
    Null,
    Number(i64),
    Text(String),
}

/// A position that outlives its record. The fields are in the order of a sequence's members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OwnedPosition {
    epoch: u32,
    log: [OwnedMember; 5],
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stream: Option<(Option<String>, i64)>,
    row: i64,
    rank: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record_lsn: Option<i64>,
    commit_micros: Option<i64>,
    kind: PositionKind,
}

impl OwnedPosition {
    pub(super) fn of(position: &Position<'_>) -> Self {
        Self {
            epoch: position.epoch,
            log: position.log.map(|member| match member {
                Member::Null => OwnedMember::Null,
                Member::Number(number) => OwnedMember::Number(number),
                Member::Text(text) => OwnedMember::Text(text.to_owned()),
            }),
            stream: position
                .stream
                .map(|(file, offset)| (file.map(str::to_owned), offset)),
            row: position.row,
            rank: position.rank,
            record_lsn: position.record_lsn,
            commit_micros: position.commit_micros,
            kind: position.kind,
        }
    }

    /// A stored sequence. None if it has other members than positions of this one's kind.
    pub(super) fn parse_like(&self, sequence: &Value) -> Option<Self> {
        Position::from_json(self.kind, sequence).map(|position| Self::of(&position))
    }

    /// A position that is some steps above this one, and below the next one in the log.
    pub(super) fn raised(&self, steps: i64) -> Self {
        let mut raised = self.clone();
        (raised.rank, raised.record_lsn) = self.refinements(steps);
        raised
    }

    /// A position just below this one.
    pub(super) fn lowered(&self) -> Self {
        let mut lowered = self.clone();
        match &mut lowered.record_lsn {
            Some(lsn) => *lsn = lsn.saturating_sub(1),
            None => lowered.rank -= 1,
        }
        lowered
    }

    fn refinements(&self, steps: i64) -> (i64, Option<i64>) {
        match self.kind {
            PositionKind::Postgres => {
                let lsn = self.record_lsn.unwrap_or(0).saturating_add(steps);
                (self.rank, Some(lsn))
            }
            _ => (self.rank.saturating_add(steps).min(i32::MAX.into()), None),
        }
    }

    /// This position, raised by some steps.
    pub(crate) fn borrowed(&self, steps: i64) -> Position<'_> {
        let (rank, record_lsn) = match steps {
            0 => (self.rank, self.record_lsn),
            _ => self.refinements(steps),
        };
        Position {
            kind: self.kind,
            epoch: self.epoch,
            log: self.log.each_ref().map(|member| match member {
                OwnedMember::Null => Member::Null,
                OwnedMember::Number(number) => Member::Number(*number),
                OwnedMember::Text(text) => Member::Text(text),
            }),
            stream: self
                .stream
                .as_ref()
                .map(|(file, offset)| (file.as_deref(), *offset)),
            row: self.row,
            rank,
            record_lsn,
            commit_micros: self.commit_micros,
        }
    }
}
