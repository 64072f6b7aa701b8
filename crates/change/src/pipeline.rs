//! What the core of a pipeline shares with the driver of a mirror: a table's lag, and the names of the members of a
//! table that merges several sources.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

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

/// No table has it in its name.
const SEPARATOR: char = '@';

/// The name of the mirror of one source in a merged table.
#[must_use]
pub fn member_name(table: &str, source: &str) -> String {
    format!("{table}{SEPARATOR}{source}")
}

/// The table of a mirror, and its source if it is a member.
#[must_use]
pub fn split_member(name: &str) -> (&str, Option<&str>) {
    let parts = name.split_once(SEPARATOR);
    parts.map_or((name, None), |(table, source)| (table, Some(source)))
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
