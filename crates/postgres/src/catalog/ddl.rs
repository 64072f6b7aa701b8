//! Decides how a table follows a schema change. When in doubt, it is copied again.
//!
//! The catalog is ahead of the stream, and `Relation` messages have no column numbers. A message is read only if the
//! order, names and types of its columns leave one possibility.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::types::widens_to;

use super::Table;
use super::shape::{Column, Identity, Shape};
use crate::replication::pgoutput::{Relation, SentColumn};

/// Built-in types by OID. Changing a column's type to one of another group rewrites the table.
const STORAGE_GROUPS: [&[u32]; 14] = [
    &[16],             // boolean
    &[17],             // bytea
    &[20],             // bigint
    &[21],             // smallint
    &[23],             // integer
    &[25, 1042, 1043], // text, char, varchar
    &[114],            // json
    &[700],            // real
    &[701],            // double precision
    &[1082],           // date
    &[1114, 1184],     // timestamp, timestamptz
    &[1700],           // numeric
    &[2950],           // uuid
    &[3802],           // jsonb
];

/// The columns that a table had before changes that the stream has not reached yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    numbers: Vec<i16>,
    last_number: i16,
    /// The values of added columns in older rows, unless they are NULL.
    pub fills: BTreeMap<i16, String>,
    /// The columns that no statement has altered, so that every message has their current names.
    #[serde(default)]
    unaltered: BTreeSet<i16>,
    /// The types of dropped columns, unless a rewrite may have changed them.
    #[serde(default)]
    dropped_types: BTreeMap<i16, u32>,
    /// No change from here on has the former columns.
    pub until: Lsn,
}

impl Former {
    /// The numbers of all columns that a message may have, in order.
    fn candidates(&self, live: &Shape) -> impl Iterator<Item = i16> {
        let added = self.last_number.saturating_add(1)..=live.last_number;
        self.numbers.iter().copied().chain(added)
    }

    /// Notes the columns that were altered or dropped between two readings of the catalog.
    fn observe(&mut self, known: &Shape, live: &Shape) {
        for old in known.columns.iter() {
            let column = find(live, old.number);
            if column != Some(old) {
                self.unaltered.remove(&old.number);
            }
            if column.is_none() && known.files == live.files {
                self.dropped_types.insert(old.number, old.type_oid);
            }
        }
    }

    /// Whether a message's column may be the one with this number, which is `column` unless it was dropped.
    fn may_be(&self, number: i16, column: Option<&Column>, sent: &SentColumn) -> bool {
        let type_oid = match column {
            Some(column) if self.unaltered.contains(&number) => {
                return column.name.as_bytes() == sent.name;
            }
            Some(column) => Some(column.type_oid),
            None => self.dropped_types.get(&number).copied(),
        };
        let group = |oid: u32| STORAGE_GROUPS.iter().position(|group| group.contains(&oid));
        let groups = type_oid.and_then(group).zip(group(sent.type_oid));
        groups.is_none_or(|(known, sent)| known == sent)
    }

    /// For each column of a message, its number, or none if it was dropped. None unless exactly one reading fits.
    fn identify(&self, live: &Shape, sent: &[SentColumn]) -> Option<Vec<Option<i16>>> {
        // By length: the readings of the message's first columns. Two of a length are enough to show an ambiguity.
        let mut readings = BTreeMap::from([(0, BTreeSet::from([Vec::new()]))]);
        for number in self.candidates(live) {
            let column = find(live, number);
            for reading in std::mem::take(&mut readings).into_values().flatten() {
                let next = sent.get(reading.len());
                let is_present = next.is_some_and(|next| self.may_be(number, column, next));
                // New columns are appended, so a message that predates one has no later column either.
                let is_absent = column.is_none() || (number > self.last_number && next.is_none());
                let longer =
                    is_present.then(|| [reading.as_slice(), &[column.map(|_| number)]].concat());
                for reading in longer.into_iter().chain(is_absent.then_some(reading)) {
                    let peers = readings.entry(reading.len()).or_default();
                    if peers.len() < 2 {
                        peers.insert(reading);
                    }
                }
            }
        }
        let mut whole = readings.remove(&sent.len())?;
        whole.pop_first().filter(|_| whole.is_empty())
    }
}

/// How to follow the difference between a table's stored and current definition.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Columns and rows are unaffected.
    Same,
    /// Altering the target is enough.
    Alter {
        /// Old and new names.
        renames: Vec<(String, String)>,
        /// The text of each added column's value in existing rows, unless it is NULL.
        fills: BTreeMap<String, String>,
        /// The caller sets its `until`.
        former: Former,
    },
    /// The table must be copied again, for this reason.
    Recopy(String),
}

fn find(shape: &Shape, number: i16) -> Option<&Column> {
    shape.columns.iter().find(|own| own.number == number)
}

/// Compares definitions. The caller checks the partitions.
#[must_use]
pub fn compare(known: &Shape, former: Option<&Former>, table: &Table) -> Verdict {
    let live = &table.shape;
    if known == live {
        return Verdict::Same;
    }
    if let Some(reason) = table_doubt(known, live).or_else(|| column_doubt(known, table)) {
        return Verdict::Recopy(reason);
    }
    // While the stream is behind an earlier change, it must also learn of columns that were altered and look the same.
    let is_observed = former.is_none() || known.columns == live.columns;
    if is_observed
        && known.layout().fields == live.layout().fields
        && known.last_number == live.last_number
        && known.withheld == live.withheld
    {
        return Verdict::Same;
    }
    let logged = known.logged();
    let mut former = former.cloned().unwrap_or_else(|| Former {
        numbers: logged.columns.iter().map(|own| own.number).collect(),
        last_number: known.last_number,
        fills: BTreeMap::new(),
        unaltered: logged.columns.iter().map(|column| column.number).collect(),
        dropped_types: BTreeMap::new(),
        until: Lsn::default(),
    });
    former.observe(&logged, &live.logged());
    let (mut renames, mut fills) = (Vec::new(), BTreeMap::new());
    for column in live.columns.iter() {
        let old = find(known, column.number);
        let mut others = known.columns.iter().filter(|own| Some(*own) != old);
        if others.any(|own| own.name.eq_ignore_ascii_case(&column.name)) {
            return Verdict::Recopy(format!("the name {} passed to another column", column.name));
        }
        match (old, table.missing.get(&column.number)) {
            (Some(old), _) if old.name != column.name => {
                renames.push((old.name.clone(), column.name.clone()));
            }
            (None, Some(Some(value))) => {
                fills.insert(column.name.clone(), value.clone());
                former.fills.insert(column.number, value.clone());
            }
            _ => {}
        }
    }
    Verdict::Alter {
        renames,
        fills,
        former,
    }
}

fn table_doubt(known: &Shape, live: &Shape) -> Option<String> {
    let reason = if known.oid != live.oid {
        "another table took its name"
    } else if known.has_heirs != live.has_heirs {
        "a table began or ceased to inherit from it"
    } else if (&known.identity, known.key(), known.primary_key)
        != (&live.identity, live.key(), live.primary_key)
    {
        "its key or replica identity changed"
    } else if known.membership != live.membership && !live.was_split_from(known) {
        "it was removed from the publication"
    } else if !live.has_key()
        && (known.last_number, known.columns.len()) != (live.last_number, live.columns.len())
    {
        "it has no key, and a column was added or dropped"
    } else {
        return None;
    };
    Some(reason.to_owned())
}

fn column_doubt(known: &Shape, table: &Table) -> Option<String> {
    let live = &table.shape;
    let is_rewritten = live
        .files
        .iter()
        .any(|(oid, file)| known.files.get(oid).is_some_and(|old| old.0 != file.0));
    let expression = |column: &Column| column.generation.as_ref().map(|generation| generation.id);
    let is_key = |number| live.key().contains(&number);
    live.columns.iter().find_map(|column| {
        let what = match find(known, column.number) {
            None if column.number <= known.last_number => "was not mirrored before",
            None if is_rewritten
                || column.generation.is_some()
                || table.missing.get(&column.number) == Some(&None) =>
            {
                "was added with values that are not in the log"
            }
            None => return None,
            Some(old) => {
                let (from, to) = (old.data_type(), column.data_type());
                let fits = from == to || (widens_to(&from, &to) && !is_key(column.number));
                if !fits || !column.prints_like(old.type_oid) {
                    "changed its type"
                } else if expression(old) != expression(column) {
                    "changed how it is generated"
                } else if is_rewritten && old.version != column.version {
                    "may have been rewritten"
                } else if !column.labels.starts_with(&old.labels) {
                    "has a type whose labels or members changed"
                } else {
                    return None;
                }
            }
        };
        Some(format!("column {} {what}", column.name))
    })
}

/// Where a column's value is in the rows of a `Relation` message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Position(usize),
    /// The column was added later, with this value.
    Fill(Option<String>),
}

/// The origin of each column; none unless exactly one reading of the message fits.
pub(crate) fn bind(
    shape: &Shape,
    former: Option<&Former>,
    relation: &Relation,
) -> Option<Vec<Origin>> {
    let logged = shape.logged();
    let numbers = match former {
        Some(former) => former.identify(&logged, &relation.columns)?,
        None if relation.columns.len() == logged.columns.len() => logged
            .columns
            .iter()
            .map(|column| Some(column.number))
            .collect(),
        None => return None,
    };
    if let Identity::Key(key) = &shape.identity
        && !relation.is_full
        && (numbers.iter().zip(&relation.columns))
            .any(|(number, sent)| sent.is_key != number.is_some_and(|number| key.contains(&number)))
    {
        return None;
    }
    let origin = |column: &Column| match numbers.iter().position(|own| *own == Some(column.number))
    {
        Some(at) => {
            let fits = column.prints_like(relation.columns.get(at)?.type_oid);
            fits.then_some(Origin::Position(at))
        }
        None if column.generation.is_some() => Some(Origin::Fill(None)),
        None => Some(Origin::Fill(former?.fills.get(&column.number).cloned())),
    };
    shape.columns.iter().map(origin).collect()
}

#[cfg(test)]
#[path = "ddl_tests.rs"]
mod tests;
