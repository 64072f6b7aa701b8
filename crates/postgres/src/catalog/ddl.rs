//! Decides how a table follows a schema change. When in doubt, it is copied again.
//!
//! The catalog is ahead of the stream, and `Relation` messages have no column numbers. As long as columns were only
//! added, or only dropped, their count identifies them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::types::widens_to;

use super::Table;
use super::shape::{Column, Identity, Shape};
use crate::replication::pgoutput::Relation;

/// The columns that a table had before changes that the stream has not reached yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    numbers: Vec<i16>,
    last_number: i16,
    /// The values of added columns in older rows, unless they are NULL.
    fills: BTreeMap<i16, String>,
    /// No change from here on has the former columns.
    pub until: Lsn,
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
    if known.layout().fields == live.layout().fields && known.last_number == live.last_number {
        return Verdict::Same;
    }
    let mut former = former.cloned().unwrap_or_else(|| Former {
        numbers: known.columns.iter().map(|own| own.number).collect(),
        last_number: known.last_number,
        fills: BTreeMap::new(),
        until: Lsn::default(),
    });
    let added = former.last_number.saturating_add(1)..=live.last_number;
    let mut numbers = former.numbers.iter().copied().chain(added.clone());
    if !added.is_empty() && numbers.any(|number| find(live, number).is_none()) {
        return Verdict::Recopy("columns were both added and dropped".to_owned());
    }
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
    } else if known.membership != live.membership {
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
    let is_key = |number| live.key().contains(&number);
    live.columns.iter().find_map(|column| {
        let what = match find(known, column.number) {
            None if column.number <= known.last_number => "is no longer generated",
            None if is_rewritten || table.missing.get(&column.number) == Some(&None) => {
                "was added with values that are not in the log"
            }
            None => return None,
            Some(old) => {
                let (from, to) = (old.data_type(), column.data_type());
                let fits = from == to || (widens_to(&from, &to) && !is_key(column.number));
                if !fits || !column.prints_like(old.type_oid) {
                    "changed its type"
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
    let current: Vec<i16> = shape.columns.iter().map(|own| own.number).collect();
    let count = relation.columns.len();
    let numbers = match former {
        _ if count == current.len() => current.as_slice(),
        Some(former) if count == former.numbers.len() => &former.numbers,
        Some(former) if (former.numbers.len()..current.len()).contains(&count) => {
            current.get(..count)?
        }
        _ => return None,
    };
    if let Identity::Key(key) = &shape.identity
        && !relation.is_full
        && (numbers.iter().zip(&relation.columns))
            .any(|(number, sent)| sent.is_key != key.contains(number))
    {
        return None;
    }
    let origin = |column: &Column| match numbers.iter().position(|own| *own == column.number) {
        Some(at) => {
            let fits = column.prints_like(relation.columns.get(at)?.type_oid);
            fits.then_some(Origin::Position(at))
        }
        None => Some(Origin::Fill(former?.fills.get(&column.number).cloned())),
    };
    shape.columns.iter().map(origin).collect()
}

#[cfg(test)]
#[path = "ddl_tests.rs"]
mod tests;
