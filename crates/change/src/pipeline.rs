//! What the core of a pipeline shares with the driver of a mirror: a table's lag and log positions, and the names of the
//! members of a table that merges several sources.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

/// How far a mirrored table follows the log of its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogExtent {
    /// The table has every transaction before this position.
    pub table_position: i64,
    /// The end of the log when rows were last read from the database. Those rows can be as late as that.
    pub read_position: i64,
    /// How far the mirror has read the log.
    pub mirror_position: i64,
}

/// How far a table is behind its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lag {
    /// Offsets, files or versions that are not committed.
    pub pending: u64,
    /// The events in them, if known.
    pub events: Option<u64>,
    /// When the oldest of them was produced.
    pub since_ms: Option<i64>,
}

impl Lag {
    /// That of a table that has every change.
    pub const NONE: Self = Self {
        pending: 0,
        events: Some(0),
        since_ms: None,
    };
}

/// Why a mirrored table is stopped until a command continues it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HaltCause {
    /// The source was truncated or replaced, and the table has `on_truncate: fail`.
    Truncate,
    /// A new copy would remove rows that only this append table has.
    KeptRows,
    /// The log lacks changes, and the table's settings rule out a comparison.
    MissedChanges,
    /// Rows of the source share a value of `keys`.
    DuplicateKeys,
    /// A repair would remove too many rows, or did not help.
    Repair,
    /// A table that a copy cannot rebuild kept failing, and had to release the log.
    LastingFailure,
}

/// No table has it in its name.
const SEPARATOR: char = '@';

/// The name of the mirror of one source in a merged table.
#[must_use]
pub fn member_name(table: &str, source: &str) -> String {
    format!("{table}{SEPARATOR}{source}")
}

/// The parts of a mirror's name: `TABLE`, or `TABLE@SOURCE` for a member of a merged table.
///
/// Maps and checkpoints use the text as their key, so that the members of a table are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorName<'a> {
    /// The target table.
    pub table: &'a str,
    /// The source table, if the mirror is a member.
    pub source: Option<&'a str>,
}

impl<'a> MirrorName<'a> {
    /// Splits a name at its first separator, because the name of a source may contain more.
    #[must_use]
    pub fn parse(name: &'a str) -> Self {
        let parts = name.split_once(SEPARATOR);
        Self {
            table: parts.map_or(name, |(table, _)| table),
            source: parts.map(|(_, source)| source),
        }
    }

    /// Whether the mirror is a member of a merged table.
    #[must_use]
    pub fn is_member(self) -> bool {
        self.source.is_some()
    }

    /// The table and the source, if the mirror is a member.
    #[must_use]
    pub fn member(self) -> Option<(&'a str, &'a str)> {
        Some((self.table, self.source?))
    }
}

/// The entries of a table's members.
pub fn members_of<'a, V>(
    map: &'a BTreeMap<String, V>,
    table: &str,
) -> impl Iterator<Item = (&'a String, &'a V)> + use<'a, V> {
    let prefix = member_name(table, "");
    let later = map.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
    later.take_while(move |(name, _)| name.starts_with(&prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_name_is_split_at_its_first_separator() {
        for (name, table, source) in [
            ("orders", "orders", None),
            ("orders@eu.orders", "orders", Some("eu.orders")),
            ("orders@eu.a@b", "orders", Some("eu.a@b")),
            ("@eu.orders", "", Some("eu.orders")),
            ("@", "", Some("")),
        ] {
            assert_eq!(MirrorName::parse(name), MirrorName { table, source });
        }
    }
}
