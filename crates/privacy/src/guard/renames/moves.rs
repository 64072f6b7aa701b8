//! Recognizes values that move from a hidden column to a clear one between two versions of a row.
//!
//! A rename moves the values of every row, whereas an application usually moves those of a few.
//!
//! This detector is frozen; see the parent module.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::guard::samples::MIGRATION_ROWS_MIN;

/// One column of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cell {
    /// The event does not set the column, or the table does not store it.
    Unknown,
    /// NULL or an empty string.
    Empty,
    Value(ValueDigest),
}

/// Identifies a value while its batch runs. It must never be stored or logged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ValueDigest(pub u64);

impl fmt::Debug for ValueDigest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ValueDigest")
    }
}

/// The compared columns of an event or a stored row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RowVersion {
    /// In the encoding that sorts.
    pub sequence: Vec<u8>,
    pub cells: Vec<Cell>,
    /// By column: whether the value is too long to equal another by chance.
    pub is_distinctive: Vec<bool>,
}

/// How strongly a batch indicates that a hidden column has taken the name of a clear one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// Most rows have a new clear value and no hidden one. The table does not store whether they had one.
    Emptied,
    /// An application may have written the same.
    Ambiguous,
    /// Row after row has exchanged the two values.
    Conclusive,
}

/// A clear value that was, or may have been, the hidden value of its row.
#[derive(Clone, Copy)]
struct Move {
    value: ValueDigest,
    is_distinctive: bool,
    /// Whether both values are known to have changed places. Moving only one is routine, as when a user publishes it.
    is_complete: bool,
}

/// The positions of a hidden and a clear column among the cells.
#[derive(Clone, Copy)]
pub(super) struct ColumnPair {
    pub hidden: usize,
    pub clear: usize,
}

impl ColumnPair {
    fn cells(self, version: &RowVersion) -> (Cell, Cell) {
        let cell = |column: usize| version.cells.get(column).copied().unwrap_or(Cell::Unknown);
        (cell(self.hidden), cell(self.clear))
    }

    fn move_between(self, old: &RowVersion, new: &RowVersion) -> Option<Move> {
        let (old_hidden, old_clear) = self.cells(old);
        let (new_hidden, new_clear) = self.cells(new);
        let Cell::Value(value) = new_clear else {
            return None;
        };
        if new_clear == old_clear || new_clear == new_hidden {
            return None;
        }
        let was_hidden = new_clear == old_hidden;
        let is_exchanged = matches!(new_hidden, Cell::Value(_)) && new_hidden == old_clear;
        (was_hidden || (is_exchanged && old_hidden == Cell::Unknown)).then(|| Move {
            value,
            is_distinctive: new.is_distinctive.get(self.clear) == Some(&true),
            // A late event may be a replay from before an exchange.
            is_complete: was_hidden && is_exchanged && old.sequence <= new.sequence,
        })
    }

    /// Whether a rename after the first of these versions could be seen in the last.
    fn is_comparable(self, versions: &[&RowVersion]) -> bool {
        let [_, .., last] = versions else {
            return false;
        };
        let (hidden, clear) = self.cells(last);
        matches!(clear, Cell::Value(_)) && clear != hidden
    }

    /// Judges rows in the order of their last events. Each has its versions, oldest first.
    pub(super) fn evidence(self, rows: &[Vec<&RowVersion>]) -> Option<Evidence> {
        let mut moves = Vec::new();
        for versions in rows {
            let mut steps = versions.windows(2);
            let found = steps.find_map(|step| self.move_between(step[0], step[1]));
            if found.is_some() || self.is_comparable(versions) {
                moves.push(found);
            }
        }
        let is_proof = |found: &&Move| found.is_complete && found.is_distinctive;
        let all = || moves.iter().flatten();
        let is_majority = all().count() * 2 > moves.len();
        let latest = moves.iter().rev().map_while(Option::as_ref);
        if are_several(latest.filter(is_proof))
            || (is_majority && are_several(all().filter(is_proof)))
        {
            return Some(Evidence::Conclusive);
        }
        let is_notable =
            all().any(|found| found.is_distinctive) || (is_majority && are_several(all()));
        if is_notable {
            return Some(Evidence::Ambiguous);
        }
        let emptied = rows
            .iter()
            .filter(|versions| self.is_emptied(versions))
            .count();
        (emptied >= MIGRATION_ROWS_MIN as usize && emptied * 2 > moves.len())
            .then_some(Evidence::Emptied)
    }

    fn is_emptied(self, versions: &[&RowVersion]) -> bool {
        let [old, .., new] = versions else {
            return false;
        };
        let (old_hidden, old_clear) = self.cells(old);
        let (new_hidden, new_clear) = self.cells(new);
        (old_hidden, new_hidden) == (Cell::Unknown, Cell::Empty)
            && matches!(new_clear, Cell::Value(_))
            && new_clear != old_clear
    }
}

fn are_several<'a>(moves: impl Iterator<Item = &'a Move>) -> bool {
    BTreeSet::from_iter(moves.map(|found| found.value)).len() >= MIGRATION_ROWS_MIN as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A character for the hidden value and one for the clear one. Digits stand for short values.
    fn version(text: &str) -> RowVersion {
        let cell = |byte: u8| match byte {
            b'?' => Cell::Unknown,
            b'-' => Cell::Empty,
            _ => Cell::Value(ValueDigest(u64::from(byte))),
        };
        RowVersion {
            sequence: Vec::new(),
            cells: text.bytes().map(cell).collect(),
            is_distinctive: text.chars().map(char::is_alphabetic).collect(),
        }
    }

    #[test]
    fn only_several_complete_moves_are_conclusive() {
        for (batch, expected) in [
            ("ab>ba cd>dc ef>fe", Some(Evidence::Conclusive)),
            ("ab>-a cd>-c e->-e", Some(Evidence::Ambiguous)),
            (
                "xy>xy xy>xy xy>xy ab>ba cd>dc ef>fe",
                Some(Evidence::Conclusive),
            ),
            (
                "ab>ba cd>dc ef>fe xy>xy xy>xy xy>xy",
                Some(Evidence::Ambiguous),
            ),
            ("ab>ba", Some(Evidence::Ambiguous)),
            ("ab>ba ab>ba ab>ba", Some(Evidence::Ambiguous)),
            ("ab>xa cd>yc ef>ze", Some(Evidence::Ambiguous)),
            ("?b>ba ?d>dc ?f>fe", Some(Evidence::Ambiguous)),
            ("12>21 34>43 56>65", Some(Evidence::Ambiguous)),
            ("?b>-a ?d>-c ?->-e", Some(Evidence::Emptied)),
            ("12>21", None),
            ("ab>aa ab>b- ab>xy aa>ba ?->-a ab", None),
        ] {
            let versions = |row: &str| Vec::from_iter(row.split('>').map(version));
            let owned = Vec::from_iter(batch.split(' ').map(versions));
            let rows: Vec<Vec<&RowVersion>> = owned.iter().map(Vec::from_iter).collect();
            let pair = ColumnPair {
                hidden: 0,
                clear: 1,
            };
            assert_eq!(pair.evidence(&rows), expected, "{batch}");
        }
    }
}
