//! Follows the statements of MySQL's binlog, which has no numbers for tables and columns.

use super::columns::{Successor, is_same_name, position};
use super::state::{Descent, Identities, SourceColumn, SourceIdentity};

/// What a statement does to names. Tables are named as `match` sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Renaming {
    /// The clauses of one `ALTER TABLE`.
    Columns(String, Vec<ColumnClause>),
    /// A table's old and new name.
    Table(String, String),
    /// `CREATE TABLE … LIKE`.
    Like {
        /// The new table.
        table: String,
        /// The table whose columns it gets.
        template: String,
        /// Whether the statement leaves an existing table alone.
        if_absent: bool,
    },
    /// A partitioned table, and a table that gets the rows of one of its partitions.
    Partition(String, String),
    /// A dropped table, or `database.` for all tables of a dropped database.
    Dropped(String),
}

/// A clause of `ALTER TABLE`. Old names are those before the statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnClause {
    /// A new column, unless the table has it.
    Add(String),
    /// An old name.
    Drop(String),
    /// An old and a new name.
    Rename(String, String),
    /// A column and the one before it, if any, both with their new names.
    Place(String, Option<String>),
}

/// Applies one statement. `spell` returns the catalog's spelling of a table's name.
pub fn follow_statement(
    identities: &mut Identities,
    renaming: &Renaming,
    spell: impl Fn(&str) -> String,
) {
    match renaming {
        Renaming::Columns(table, clauses) => identities
            .get_or_default(spell(table).as_str())
            .alter(clauses),
        Renaming::Table(from, to) => {
            let from = spell(from);
            identities.get_or_default(from.as_str()).is_gone = true;
            derive(identities, &from, spell(to), Descent::Renamed);
        }
        Renaming::Like {
            table,
            template,
            if_absent,
        } => {
            let table = spell(table);
            if !if_absent || identities.get(&table).is_none_or(|known| known.is_gone) {
                derive(identities, &spell(template), table, Descent::Copied);
            }
        }
        Renaming::Partition(parent, table) => {
            let identity = identities.get_or_default(spell(table).as_str());
            identity.add_ancestor(&spell(parent), Descent::Copied);
        }
        Renaming::Dropped(name) => {
            let name = spell(name);
            let is_dropped = |known: &&String| {
                **known == name || (name.ends_with('.') && known.starts_with(&name))
            };
            let names = identities.iter_from(&name).map(|(known, _)| known);
            for dropped in Vec::from_iter(names.take_while(is_dropped).cloned()) {
                identities.get_or_default(dropped.as_str()).is_gone = true;
            }
        }
    }
}

fn derive(identities: &mut Identities, from: &str, to: String, descent: Descent) {
    let origin = identities.get(from).cloned().unwrap_or_default();
    let derived = origin
        .descendant(from, descent)
        .taking_name(&to, identities.get(&to));
    identities.insert(to, derived);
}

fn current(successors: &[Successor], name: &str) -> Option<usize> {
    successors
        .iter()
        .position(|(column, _)| is_same_name(&column.0, name))
}

impl SourceIdentity {
    fn alter(&mut self, clauses: &[ColumnClause]) {
        let is_described = !self.columns.is_empty();
        if !is_described {
            self.assume_columns(clauses);
        }
        let mut successors = Vec::new();
        for SourceColumn(old, _) in &self.columns {
            let change = clauses.iter().find_map(|clause| match clause {
                ColumnClause::Drop(name) if is_same_name(name, old) => Some(None),
                ColumnClause::Rename(name, new) if is_same_name(name, old) => Some(Some(new)),
                _ => None,
            });
            if let Some(name) = change.unwrap_or(Some(old)) {
                successors.push((SourceColumn(name.clone(), 0), Some(old.clone())));
            }
        }
        for clause in clauses {
            match clause {
                ColumnClause::Add(name) if current(&successors, name).is_none() => {
                    successors.push((SourceColumn(name.clone(), 0), None));
                }
                ColumnClause::Place(name, after) => {
                    if let Some(at) = current(&successors, name) {
                        let moved = successors.remove(at);
                        let previous = after.as_ref().and_then(|after| current(&successors, after));
                        successors.insert(previous.map_or(0, |previous| previous + 1), moved);
                    }
                }
                _ => {}
            }
        }
        self.succeed(successors, true);
        if !is_described {
            self.columns.clear();
        }
    }

    /// Gives a table that was never described the columns that statements have named.
    fn assume_columns(&mut self, clauses: &[ColumnClause]) {
        let named = clauses.iter().filter_map(|clause| match clause {
            ColumnClause::Drop(name) | ColumnClause::Rename(name, _) => Some(name),
            ColumnClause::Add(_) | ColumnClause::Place(..) => None,
        });
        for name in self.histories.keys().chain(named) {
            if position(&self.columns, name).is_none() {
                self.columns.push(SourceColumn(name.clone(), 0));
            }
        }
    }
}
