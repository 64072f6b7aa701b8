//! Decides how a table follows logged statements. When in doubt, it is copied again.
//!
//! The catalog may be ahead of the log, so each statement supplies its own definitions. What a statement leaves open is
//! taken from the catalog, and the table is copied again if a later statement turns out to have changed that.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;
use tidegate_change::types::widens_to;

use super::Table;
use super::defaults::{contradicts, exact_default, fill};
use super::definition::{Context, Definition, is_equivalent};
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
}

impl Former {
    /// The same steps and fills, for the columns that a table has after further statements.
    fn continued(&self, columns: &[Lineage<'_>]) -> Self {
        fn select<T: Clone>(values: &[Option<T>], columns: &[Lineage<'_>]) -> Vec<Option<T>> {
            columns
                .iter()
                .map(|column| values.get(column.known_position()?)?.clone())
                .collect()
        }
        let fill = |column: &Lineage<'_>| {
            Some((
                column.name.clone(),
                self.fills.get(&column.known?.name)?.clone(),
            ))
        };
        let steps = self.steps.iter();
        let orders = self.orders.iter();
        Self {
            steps: steps
                .map(|(lsn, names)| (*lsn, select(names, columns)))
                .collect(),
            orders: orders
                .map(|(width, positions)| (*width, select(positions, columns)))
                .collect(),
            fills: columns.iter().filter_map(fill).collect(),
        }
    }

    /// Adds the statement with this number, before which the table had `width` columns.
    fn push(&mut self, lsn: Lsn, step: usize, width: usize, columns: &[Lineage<'_>]) {
        if self.orders.len() == self.steps.len() {
            let positions = columns.iter().map(|column| column.positions[step]);
            self.orders.push((width, positions.collect()));
        }
        let names = columns.iter().map(|column| column.names[step].clone());
        self.steps.push((lsn, names.collect()));
    }

    /// Whether no change from `next` on has the former columns.
    #[must_use]
    pub fn is_over(&self, next: Lsn) -> bool {
        self.steps.iter().all(|(lsn, _)| *lsn < next)
    }
}

/// What was taken from a catalog that may have been ahead of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Assumed {
    /// The columns whose definition or default it supplied.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub columns: BTreeSet<String>,
    /// Whether it supplied the table's default character set.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub charset: bool,
}

impl Assumed {
    /// Whether a statement changes any of it.
    #[must_use]
    pub fn is_changed_by(&self, effect: &Effect) -> bool {
        let Action::Alter(edits) = &effect.action else {
            return false;
        };
        edits.iter().any(|edit| match edit {
            Edit::Drop(name)
            | Edit::Default(name)
            | Edit::Rename(name, _)
            | Edit::Define { from: name, .. } => {
                self.columns.iter().any(|column| is_same_name(column, name))
            }
            Edit::Charset => self.charset,
            Edit::Add(..) | Edit::Place(..) => false,
        })
    }
}

/// The result of statements that need no copy.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Traced {
    /// The position of the first statement.
    pub first: Lsn,
    /// The definition after the last statement.
    pub shape: Shape,
    /// Old and new names.
    pub renames: Vec<(String, String)>,
    /// The text of each added column's value in existing rows, unless it is NULL.
    pub fills: BTreeMap<String, String>,
    /// How to read the rows that were logged before.
    pub former: Former,
    /// What the statements left open.
    pub assumed: Assumed,
}

/// How to follow statements.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Columns are unaffected.
    Same,
    /// Altering the target is enough.
    Alter(Box<Traced>),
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
    /// The definitions that the statements gave it, in order.
    definitions: Vec<Defined<'a>>,
    /// Its default in the statement that added it.
    default: &'a Stated,
    /// Whether a later statement may have changed that default.
    is_default_changed: bool,
}

/// The definition of a column in one statement.
struct Defined<'a> {
    step: usize,
    /// None if it is not understood.
    definition: Option<&'a Definition>,
    is_strict: bool,
}

impl Lineage<'_> {
    /// Its position before the first statement.
    fn known_position(&self) -> Option<usize> {
        *self.positions.first()?
    }
}

/// Applies the `effects` that concern a table to its stored definition. `former` describes earlier statements that the
/// table has not committed. `is_current` if the catalog cannot have shown a later statement.
#[must_use]
pub fn compare(
    known: &Shape,
    former: Option<&Former>,
    effects: &[&Effect],
    table: &Table,
    is_current: bool,
) -> Verdict {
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
            Action::Replace => {
                return Verdict::Recopy("it was dropped, renamed or replaced".to_owned());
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
        .all(|edit| matches!(edit, Edit::Default(_) | Edit::Charset))
    {
        return Verdict::Same;
    }
    let tracer = Tracer {
        known,
        table,
        statements: &statements,
        is_current,
        traced: Traced {
            first: *first,
            ..Traced::default()
        },
    };
    match tracer.follow(former) {
        Ok(traced) => Verdict::Alter(Box::new(traced)),
        Err(reason) => Verdict::Recopy(reason),
    }
}

fn unexplained() -> String {
    "its columns changed in a way that the log does not explain".to_owned()
}

/// Applies one statement, all of whose clauses refer to the names before it.
fn apply<'a>(columns: &mut Vec<Lineage<'a>>, step: usize, edits: &'a [Edit]) -> Result<(), String> {
    for (position, column) in columns.iter_mut().enumerate() {
        column.names.push(Some(column.name.clone()));
        column.positions.push(Some(position));
    }
    for edit in edits {
        let (from, to) = match edit {
            Edit::Add(name, definition, default) => {
                let (name, names) = (name.clone(), vec![None; step + 1]);
                columns.push(Lineage {
                    known: None,
                    name,
                    names,
                    positions: vec![None; step + 1],
                    definitions: vec![Defined {
                        step,
                        definition: definition.as_ref(),
                        is_strict: false,
                    }],
                    default,
                    is_default_changed: false,
                });
                continue;
            }
            Edit::Place(..) | Edit::Charset => continue,
            Edit::Drop(name) | Edit::Default(name) => (name, name),
            Edit::Rename(from, to) | Edit::Define { from, to, .. } => (from, to),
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
            Edit::Default(_) => column.is_default_changed = true,
            Edit::Define {
                definition,
                is_strict,
                ..
            } => {
                column.name.clone_from(to);
                column.is_default_changed = true;
                column.definitions.push(Defined {
                    step,
                    definition: definition.as_ref(),
                    is_strict: *is_strict,
                });
            }
            _ => column.name.clone_from(to),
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
    statements: &[(Lsn, &'a [Edit])],
) -> Result<(Vec<Lineage<'a>>, Vec<usize>), String> {
    let columns = known.columns.iter().map(|own| Lineage {
        known: Some(own),
        name: own.name.clone(),
        names: Vec::new(),
        positions: Vec::new(),
        definitions: Vec::new(),
        default: &Stated::Other,
        is_default_changed: false,
    });
    let (mut columns, mut widths) = (Vec::from_iter(columns), Vec::new());
    for (step, (_, edits)) in statements.iter().enumerate() {
        widths.push(columns.len());
        apply(&mut columns, step, edits)?;
    }
    Ok((columns, widths))
}

/// Builds the result of some statements. An error is the reason for a new copy.
struct Tracer<'a> {
    known: &'a Shape,
    table: &'a Table,
    statements: &'a [(Lsn, &'a [Edit])],
    is_current: bool,
    traced: Traced,
}

impl<'a> Tracer<'a> {
    fn follow(mut self, earlier: Option<&Former>) -> Result<Traced, String> {
        let (mut lineages, widths) = trace(self.known, self.statements)?;
        let key = self.key(&lineages)?;
        let mut columns = Vec::new();
        for (position, lineage) in lineages.iter_mut().enumerate() {
            // `MODIFY` may spell a name in another case, which not every server adopts.
            if let Some(shown) = self.shown(&lineage.name) {
                lineage.name.clone_from(&shown.name);
            }
            columns.push(self.column(lineage, key.contains(&position))?);
        }
        let live = &self.table.shape;
        let shape = Shape {
            columns,
            key,
            is_unordered: live.is_unordered,
            ..self.known.clone()
        };
        // With grants on columns, a statement may add one that the account must not read.
        if (self.is_current || self.table.has_column_grants) && shape != *live {
            return Err(unexplained());
        }
        let mut former = earlier
            .map(|earlier| earlier.continued(&lineages))
            .unwrap_or_default();
        former.fills.extend(self.traced.fills.clone());
        for (step, ((lsn, _), width)) in self.statements.iter().zip(widths).enumerate() {
            former.push(*lsn, step, width, &lineages);
        }
        Ok(Traced {
            shape,
            former,
            ..self.traced
        })
    }

    /// The new positions of the key's columns.
    fn key(&self, lineages: &[Lineage<'_>]) -> Result<Vec<usize>, String> {
        let origins = || lineages.iter().map(Lineage::known_position);
        if self.known.key.is_empty() && !origins().eq((0..self.known.columns.len()).map(Some)) {
            return Err("it has no key, and a column was added, dropped or moved".to_owned());
        }
        let moved = |before: &usize| origins().position(|origin| origin == Some(*before));
        let key: Option<Vec<_>> = self.known.key.iter().map(moved).collect();
        key.ok_or_else(|| "its key changed".to_owned())
    }

    /// The catalog's column of a name.
    fn shown(&self, name: &str) -> Option<&'a Column> {
        self.table
            .shape
            .columns
            .iter()
            .find(|column| is_same_name(&column.name, name))
    }

    /// A column after the last statement, if each of its definitions kept its values.
    fn column(&mut self, lineage: &Lineage<'_>, is_key: bool) -> Result<Column, String> {
        let name = &lineage.name;
        let is_namesake =
            |other: &Column| Some(other) != lineage.known && is_same_name(&other.name, name);
        if self.known.columns.iter().any(is_namesake) {
            return Err(format!("the name {name} passed to another column"));
        }
        if let Some(old) = lineage.known.filter(|old| old.name != *name) {
            self.traced.renames.push((old.name.clone(), name.clone()));
        }
        let mut current = lineage.known.cloned();
        for (number, defined) in (1..).zip(&lineage.definitions) {
            let is_last = number == lineage.definitions.len();
            let next = self.define(name, defined, is_key, is_last)?;
            match &current {
                Some(old) => {
                    let rejects_nulls = defined.is_strict && self.table.engine == "InnoDB";
                    check_change(old, &next, is_key, rejects_nulls)?;
                }
                None => self.add_fill(&next, lineage)?,
            }
            current = Some(next);
        }
        let column = Column {
            name: name.clone(),
            ..current.ok_or_else(unexplained)?
        };
        let shown = self
            .shown(name)
            .filter(|shown| is_equivalent(&column, shown));
        Ok(shown.cloned().unwrap_or(column))
    }

    /// The column that one statement defined. The catalog can supply only the last definition.
    fn define(
        &mut self,
        name: &str,
        defined: &Defined<'_>,
        is_key: bool,
        is_last: bool,
    ) -> Result<Column, String> {
        let mut later = self.statements[defined.step..].iter();
        let is_charset_changed = later.any(|(_, edits)| edits.contains(&Edit::Charset));
        let context = Context {
            charset: self
                .table
                .charset
                .as_deref()
                .filter(|_| !is_charset_changed),
            is_mariadb: self.table.is_mariadb,
            is_key,
        };
        let is_shown = is_last && self.is_current;
        if let Some(definition) = defined.definition.filter(|_| !is_shown)
            && let Some(column) = definition.column(name, context)
        {
            self.traced.assumed.charset |= definition.inherits_charset();
            return Ok(column);
        }
        self.traced.assumed.columns.insert(name.to_owned());
        let shown = self.shown(name).filter(|_| is_last).cloned();
        shown.ok_or_else(|| {
            format!("column {name} had a definition that the catalog no longer shows")
        })
    }

    /// Notes the value of a new column in existing rows.
    fn add_fill(&mut self, column: &Column, lineage: &Lineage<'_>) -> Result<(), String> {
        let name = &column.name;
        let unknown = || format!("column {name} was added with values that are not in the log");
        let may_be_shown = !lineage.is_default_changed && self.shown(name).is_some();
        let mut default = exact_default(column, lineage.default);
        if default.is_none() && *lineage.default != Stated::Nothing {
            if !may_be_shown {
                return Err(unknown());
            }
            self.traced.assumed.columns.insert(name.clone());
            let shown = self.table.defaults.get(name);
            default = shown
                .map(|constant| constant.as_deref().ok_or_else(unknown))
                .transpose()?;
        }
        let relies_on_catalog = self.traced.assumed.columns.contains(name);
        if may_be_shown && relies_on_catalog && contradicts(self.table, column, default) {
            return Err(unknown());
        }
        let text = fill(column, default).ok_or_else(unknown)?;
        self.traced
            .fills
            .extend(text.map(|text| (name.clone(), text)));
        Ok(())
    }
}

/// Fails if a new definition may change values. `rejects_nulls` if its statement fails instead of replacing a NULL.
fn check_change(
    old: &Column,
    new: &Column,
    is_key: bool,
    rejects_nulls: bool,
) -> Result<(), String> {
    let name = &new.name;
    if (is_key && old.data_type() != new.data_type()) || !keeps_values(old, new) {
        return Err(format!("column {name} changed its type"));
    }
    // In any mode, a NULL `timestamp` may become the current time.
    if new.is_required && !old.is_required && (!rejects_nulls || new.kind() == Kind::Timestamp) {
        return Err(format!(
            "column {name} became NOT NULL, which may have replaced values"
        ));
    }
    Ok(())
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
        (Kind::Year, Kind::Year) => from_arguments != "2" && to_arguments != "2",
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
}

#[cfg(test)]
#[path = "ddl_tests.rs"]
mod tests;
