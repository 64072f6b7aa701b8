//! Decides how a table follows logged statements. When in doubt, it is copied again.
//!
//! The statements say what became of each column, and the catalog supplies the new definitions. The catalog may be
//! ahead of the statements, so the caller copies the table again if another one turns up that it may have shown.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::types::widens_to;

use super::Table;
use super::shape::{Column, Kind, Shape, is_same_name};
use super::statement::{Action, Edit, Effect, Stated};

const TEXTS: [&str; 5] = ["varchar", "tinytext", "text", "mediumtext", "longtext"];
const BLOBS: [&str; 5] = ["varbinary", "tinyblob", "blob", "mediumblob", "longblob"];

/// The columns that a table had before statements that it has not committed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    /// The position of each statement, and the name that each current column had before it, if it existed.
    pub(crate) steps: Vec<(Lsn, Vec<Option<String>>)>,
    /// For each step: the number of columns before it, and the position of each current one. Empty if that is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) orders: Vec<(usize, Vec<Option<usize>>)>,
    /// The text of each added column's value in older rows, unless it is NULL.
    pub fills: BTreeMap<String, String>,
    /// Whether one of them is the default that the catalog showed, which a later statement may have set.
    #[serde(skip)]
    pub reads_defaults: bool,
}

impl Former {
    /// Whether its first statement precedes a position.
    #[must_use]
    pub fn starts_before(&self, position: Lsn) -> bool {
        self.steps.iter().any(|(lsn, _)| *lsn < position)
    }

    /// Notes the value of a new column in existing rows.
    fn add_fill(
        &mut self,
        column: &Column,
        (stated, is_changed): &(Stated, bool),
        table: &Table,
    ) -> Result<(), String> {
        let default = match (stated, column.kind()) {
            (Stated::Nothing, _) => Some(None),
            (Stated::Number(text), Kind::Integer { .. }) if !text.contains('.') => {
                Some(Some(text.as_str()))
            }
            (Stated::Number(text), Kind::Decimal { scale, .. })
                if text.split('.').nth(1).map_or(0, str::len) <= scale.into() =>
            {
                Some(Some(text.as_str()))
            }
            (Stated::Text(text), Kind::Text)
                if !text.ends_with(' ') && !may_discard(column, text) =>
            {
                Some(Some(text.as_str()))
            }
            _ if *is_changed => None,
            _ => {
                self.reads_defaults = true;
                table
                    .defaults
                    .get(&column.name)
                    .map_or(Some(None), |constant| constant.as_deref().map(Some))
            }
        };
        let name = &column.name;
        let default = default.filter(|value| *is_changed || !contradicts(table, column, *value));
        let fill = default.and_then(|default| fill(column, default));
        let fill = fill.ok_or_else(|| {
            format!("column {name} was added with values that are not in the log")
        })?;
        self.fills.extend(fill.map(|text| (name.clone(), text)));
        Ok(())
    }

    /// Whether no change from `next` on has the former columns.
    #[must_use]
    pub fn is_over(&self, next: Lsn) -> bool {
        self.steps.iter().all(|(lsn, _)| *lsn < next)
    }
}

/// How to follow statements.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Columns are unaffected.
    Same,
    /// Only defaults changed, first at this position.
    Defaults(Lsn),
    /// Altering the target is enough.
    Alter {
        /// Old and new names.
        renames: Vec<(String, String)>,
        /// How to read the rows that were logged before.
        former: Former,
    },
    /// The table must be copied again, for this reason.
    Recopy(String),
}

/// One column, through the statements.
struct Lineage<'a> {
    /// None if a statement added it.
    known: Option<&'a Column>,
    name: String,
    /// Its name before each statement.
    names: Vec<Option<String>>,
    /// Its position before each statement.
    positions: Vec<Option<usize>>,
    is_defined: bool,
    /// If a statement added it: its default there, and whether a later one changed that.
    default: (Stated, bool),
}

/// Compares a table's stored and current definition, given the `effects` that concern it.
#[must_use]
pub fn compare(known: &Shape, effects: &[&Effect], table: &Table) -> Verdict {
    let mut statements = Vec::new();
    for effect in effects {
        match &effect.action {
            Action::DropIndex if table.is_key_chosen => {
                return Verdict::Recopy(
                    "an index was dropped, so its key may have had duplicates".to_owned(),
                );
            }
            Action::DropIndex
            | Action::Truncate
            | Action::Partitions(_)
            | Action::Rebuild
            | Action::Crash
            | Action::Cascade => {}
            Action::Alter(edits) => statements.push((effect.lsn, edits.as_slice())),
            Action::Write => {
                return Verdict::Recopy("a write was logged as a statement".to_owned());
            }
            Action::Recopy(reason) => return Verdict::Recopy((*reason).to_owned()),
        }
    }
    let Some((first, _)) = statements.first() else {
        return Verdict::Same;
    };
    if statements
        .iter()
        .flat_map(|(_, edits)| *edits)
        .all(|edit| matches!(edit, Edit::Default(_)))
    {
        return Verdict::Defaults(*first);
    }
    follow(known, &statements, table).unwrap_or_else(Verdict::Recopy)
}

fn unexplained() -> String {
    "its columns changed in a way that the log does not explain".to_owned()
}

/// Applies one statement, all of whose clauses refer to the names before it.
fn apply(columns: &mut Vec<Lineage<'_>>, step: usize, edits: &[Edit]) -> Result<(), String> {
    for (position, column) in columns.iter_mut().enumerate() {
        column.names.push(Some(column.name.clone()));
        column.positions.push(Some(position));
    }
    for edit in edits {
        let (from, to) = match edit {
            Edit::Add(name, default) => {
                let (name, names) = (name.clone(), vec![None; step + 1]);
                columns.push(Lineage {
                    known: None,
                    name,
                    names,
                    positions: vec![None; step + 1],
                    is_defined: true,
                    default: (default.clone(), false),
                });
                continue;
            }
            Edit::Place(..) => continue,
            Edit::Drop(name) | Edit::Default(name) => (name, name),
            Edit::Rename(from, to) | Edit::Define(from, to) => (from, to),
        };
        let had_name = |own: &Lineage<'_>| {
            own.names
                .last()
                .is_some_and(|own| own.iter().any(|own| is_same_name(own, from)))
        };
        let at = columns.iter().position(had_name).ok_or_else(unexplained)?;
        let column = columns.get_mut(at).ok_or_else(unexplained)?;
        match edit {
            Edit::Drop(_) => drop(columns.remove(at)),
            Edit::Default(_) => column.default.1 = true,
            Edit::Rename(..) => column.name.clone_from(to),
            Edit::Define(..) if !column.is_defined => {
                (column.name, column.is_defined) = (to.clone(), true);
            }
            _ => return Err(format!("column {from} was changed more than once")),
        }
    }
    for edit in edits {
        if let Edit::Place(name, after) = edit {
            let find = |columns: &[Lineage<'_>], name| {
                columns
                    .iter()
                    .position(|own| is_same_name(&own.name, name))
                    .ok_or_else(unexplained)
            };
            let column = columns.remove(find(columns, name)?);
            let at = after
                .as_deref()
                .map_or(Ok(0), |name| find(columns, name).map(|at| at + 1))?;
            columns.insert(at, column);
        }
    }
    Ok(())
}

/// The known columns after all statements, and their number before each.
fn trace<'a>(
    known: &'a Shape,
    statements: &[(Lsn, &[Edit])],
) -> Result<(Vec<Lineage<'a>>, Vec<usize>), String> {
    let columns = known.columns.iter().map(|own| Lineage {
        known: Some(own),
        name: own.name.clone(),
        names: Vec::new(),
        positions: Vec::new(),
        is_defined: false,
        default: (Stated::Other, false),
    });
    let (mut columns, mut widths) = (Vec::from_iter(columns), Vec::new());
    for (step, (_, edits)) in statements.iter().enumerate() {
        widths.push(columns.len());
        apply(&mut columns, step, edits)?;
    }
    Ok((columns, widths))
}

fn follow(known: &Shape, statements: &[(Lsn, &[Edit])], table: &Table) -> Result<Verdict, String> {
    let ((columns, widths), live) = (trace(known, statements)?, &table.shape);
    let find = |own: &Column| {
        columns
            .iter()
            .find(|lineage| is_same_name(&lineage.name, &own.name))
    };
    let lineages: Option<Vec<_>> = live.columns.iter().map(find).collect();
    let lineages = lineages
        .filter(|own| own.len() == columns.len())
        .ok_or_else(unexplained)?;
    if known.is_versioned != live.is_versioned {
        return Err(unexplained());
    }
    let key = live.key.iter().map(|at| lineages.get(*at)?.known);
    if !key.eq(known.key_columns().map(Some)) {
        return Err("its key changed".to_owned());
    }
    if live.key.is_empty()
        && !lineages
            .iter()
            .map(|own| own.known)
            .eq(known.columns.iter().map(Some))
    {
        return Err("it has no key, and a column was added, dropped or moved".to_owned());
    }
    let (mut renames, mut former) = (Vec::new(), Former::default());
    for (position, (column, lineage)) in live.columns.iter().zip(&lineages).enumerate() {
        let name = &column.name;
        let mut others = known
            .columns
            .iter()
            .filter(|own| Some(*own) != lineage.known);
        if others.any(|own| is_same_name(&own.name, name)) {
            return Err(format!("the name {name} passed to another column"));
        }
        let Some(old) = lineage.known else {
            former.add_fill(column, &lineage.default, table)?;
            continue;
        };
        let is_retyped_key = live.key.contains(&position) && old.data_type() != column.data_type();
        if is_retyped_key || !keeps_values(old, column) {
            return Err(format!("column {name} changed its type"));
        }
        renames.extend((old.name != *name).then(|| (old.name.clone(), name.clone())));
    }
    let is_in_order = lineages
        .iter()
        .map(|own| &own.name)
        .eq(columns.iter().map(|own| &own.name));
    for (step, ((lsn, _), width)) in statements.iter().zip(widths).enumerate() {
        let positions = lineages
            .iter()
            .map(|own| own.positions.get(step).copied().flatten());
        former
            .orders
            .extend(is_in_order.then(|| (width, positions.collect())));
        let names = lineages
            .iter()
            .map(|own| own.names.get(step).cloned().flatten());
        former.steps.push((*lsn, names.collect()));
    }
    Ok(Verdict::Alter { renames, former })
}

/// Whether existing rows may have NULL instead of a stated default. Without a strict mode, MySQL discards the empty
/// default of a `text` column, which MariaDB keeps.
fn may_discard(column: &Column, default: &str) -> bool {
    default.is_empty() && !column.is_required && column.type_parts().0.ends_with("text")
}

/// Whether the catalog shows another default. A missing one may have been dropped by a statement that has yet to arrive.
fn contradicts(table: &Table, column: &Column, default: Option<&str>) -> bool {
    let Some(shown) = table.defaults.get(&column.name) else {
        return false;
    };
    let Some((shown, default)) = shown.as_deref().zip(default) else {
        return true;
    };
    match column.kind() {
        Kind::Integer { .. } | Kind::Decimal { .. } => shown.parse::<f64>() != default.parse(),
        _ => shown.trim_end_matches(' ') != default.trim_end_matches(' '),
    }
}

/// The text of a new column's value in existing rows, which is none for NULL. The outer none means that it is unknown.
fn fill(column: &Column, default: Option<&str>) -> Option<Option<String>> {
    match default {
        _ if column.generation.is_some() => return None,
        None if !column.is_required => return Some(None),
        _ => {}
    }
    // Under `PAD_CHAR_TO_FULL_LENGTH`, the catalog keeps the padding that reads remove.
    let default = default.map(|text| match column.type_parts().0 {
        "char" => text.trim_end_matches(' '),
        _ => text,
    });
    let text = match (column.kind(), default) {
        (Kind::Integer { .. }, None) => "0",
        (Kind::Boolean, None | Some("b'0'")) => "false",
        (Kind::Boolean, Some("b'1'")) => "true",
        (Kind::Text, None) => "",
        // The catalog prints characters beyond its own character set as `?`, or the whole default in hex.
        (Kind::Text | Kind::Labels, Some(text))
            if !text.contains('?') && !text.starts_with("0x") =>
        {
            text
        }
        (Kind::Integer { .. } | Kind::Decimal { .. }, Some(text))
            if !column.type_text.contains("zerofill") =>
        {
            text
        }
        // Not `timestamp`, whose default the catalog prints in the time zone of the session that set it.
        (Kind::Year | Kind::Date | Kind::Datetime | Kind::Time { .. }, Some(text)) => text,
        _ => return None,
    };
    Some(Some(text.to_owned()))
}

/// Whether the new definition holds every value of the old one, and prints it the same.
fn keeps_values(old: &Column, new: &Column) -> bool {
    let ((from, from_arguments), (to, to_arguments)) = (old.type_parts(), new.type_parts());
    let length = |arguments: &str| arguments.parse::<u32>().unwrap_or(0);
    let is_longer = from == to && length(from_arguments) <= length(to_arguments);
    // A `varchar` may exceed a `tinytext`, but not a `text`.
    let is_larger = |family: [&str; 5]| {
        let rank = |name| family.iter().position(|own| *own == name);
        rank(from)
            .zip(rank(to))
            .is_some_and(|(from, to)| from < to && to > 1)
    };
    let holds_values = match (old.kind(), new.kind()) {
        _ if old.type_text == new.type_text => true,
        (
            Kind::Integer { bytes, is_unsigned },
            Kind::Integer {
                bytes: wider,
                is_unsigned: sign,
            },
        ) => bytes <= wider && is_unsigned == sign,
        (
            Kind::Decimal { precision, scale },
            Kind::Decimal {
                precision: wider,
                scale: same,
            },
        ) => precision <= wider && scale == same && !new.type_text.contains("unsigned"),
        (Kind::Datetime | Kind::Timestamp, _) => is_longer,
        (Kind::Text, _) => is_longer || is_larger(TEXTS),
        (Kind::Binary, _) => (is_longer && from == "varbinary") || is_larger(BLOBS),
        (Kind::Labels, _) => from == to && to_arguments.starts_with(&format!("{from_arguments},")),
        _ => false,
    };
    let (from, to) = (old.data_type(), new.data_type());
    holds_values
        && (from == to || widens_to(&from, &to))
        && (&old.charset, old.generation) == (&new.charset, new.generation)
        && (old.is_required || !new.is_required)
}

#[cfg(test)]
#[path = "ddl_tests.rs"]
mod tests;
