//! Identifies the columns of a view by the table columns that they read, and compares two states of a view.

use std::collections::{BTreeMap, BTreeSet};

use super::columns::{position, possible_places};
use super::state::{BaseColumn, BaseTable, Derivation, Revision, SourceIdentity, ViewLineage};

/// A view, or a table that a view reads.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct CatalogEntry {
    pub schema: String,
    pub name: String,
    pub table: BaseTable,
    /// In MySQL the creation time of a table, and in PostgreSQL the transaction that defined a view.
    pub created: i64,
    /// None for a table, and empty if it was not read.
    pub definition: Option<String>,
    /// The names of the entries that the definition refers to.
    pub reads: BTreeSet<String>,
    /// The user-defined functions and operators that it calls, each with a digest of all that it reaches.
    pub functions: Vec<(String, i32)>,
    /// In MySQL: whether it calls a stored function, and the account may not see all routines.
    pub has_unseen_calls: bool,
    /// The visible bodies of the functions that it may reach, and the names of the columns that they depend on.
    #[serde(skip)]
    pub called_code: String,
}

/// By qualified name.
pub type Entries = BTreeMap<String, CatalogEntry>;

/// A view, and everything that it reads at any depth.
pub fn dependencies(entries: &Entries, view: &str) -> Entries {
    let mut found = Entries::new();
    let mut pending = vec![view];
    while let Some(name) = pending.pop() {
        if let Some(entry) = entries.get(name).filter(|_| !found.contains_key(name)) {
            pending.extend(entry.reads.iter().map(String::as_str));
            found.insert(name.to_owned(), entry.clone());
        }
    }
    found
}

/// The columns of a table, each derived from itself.
pub fn base_columns(name: &str, table: &BaseTable) -> Vec<(String, Derivation)> {
    let derivation = |column: &String| Derivation {
        inputs: BTreeSet::from([(name.to_owned(), column.clone())]),
        formula: 0,
    };
    table
        .columns
        .iter()
        .map(|column| (column.0.clone(), derivation(&column.0)))
        .collect()
}

impl Derivation {
    /// A value that may come from anywhere, and changes with a text.
    pub fn opaque(text: &str) -> Self {
        let mut derivation = Self::default();
        derivation.inputs.insert(BaseColumn::default());
        derivation.add_term(text);
        derivation
    }

    pub fn add_term(&mut self, text: &str) {
        self.formula =
            xxhash_rust::xxh3::xxh3_64_with_seed(text.as_bytes(), self.formula.into()) as u32;
    }

    pub fn add(&mut self, other: &Self) {
        self.inputs.extend(other.inputs.iter().cloned());
        self.formula = self.formula.wrapping_add(other.formula);
    }

    /// Whether it depends on a function's body, on a whole row, or on SQL that cannot be followed.
    fn is_untraced(&self) -> bool {
        self.inputs.iter().any(|(table, _)| table.is_empty())
    }

    fn reads_whole_row(&self) -> bool {
        self.inputs
            .iter()
            .any(|(table, name)| table.is_empty() && name.starts_with('(') && name.contains(", "))
    }
}

/// How often the functions that some entries call mention each name, if at all.
pub fn mentions<'a>(
    entries: &Entries,
    names: impl Iterator<Item = &'a String>,
) -> BTreeMap<String, usize> {
    let code = String::from_iter(
        entries
            .values()
            .map(|entry| entry.called_code.to_lowercase()),
    );
    let is_in_name = |character: char| character.is_alphanumeric() || character == '_';
    let is_whole = |(at, name): &(usize, &str)| {
        !code[..*at].ends_with(is_in_name) && !code[at + name.len()..].starts_with(is_in_name)
    };
    names
        .map(|name| {
            (
                name.clone(),
                code.match_indices(&name.to_lowercase())
                    .filter(is_whole)
                    .count(),
            )
        })
        .filter(|(_, count)| *count > 0)
        .collect()
}

/// By untraced column whose computation may have changed: whether the catalog newly links it to a hidden column.
pub type Recomputed = BTreeMap<String, bool>;

impl ViewLineage {
    /// Whether the catalog shows the origin of every column.
    pub fn is_complete(&self) -> bool {
        !self.columns.is_empty() && self.readers(&BaseColumn::default()).is_empty()
    }

    /// A digest for each of its columns, and for the other names in its tables. Empty if all columns are traced.
    pub fn digests(&self) -> BTreeMap<String, u32> {
        let mut digests = BTreeMap::<String, u32>::new();
        if !self.columns.values().any(Derivation::is_untraced) {
            return digests;
        }
        for column in self.tables.values().flat_map(|table| &table.columns) {
            *digests.entry(column.0.clone()).or_default() += u32::from(column.1.unsigned_abs());
        }
        for (name, derivation) in &self.columns {
            let numbered = Vec::from_iter(derivation.inputs.iter().filter_map(|(table, input)| {
                self.tables
                    .get(table)?
                    .columns
                    .iter()
                    .find(|column| column.0 == *input)
            }));
            let text = serde_json::json!([derivation, numbered]).to_string();
            digests.insert(
                name.clone(),
                xxhash_rust::xxh3::xxh3_64(text.as_bytes()) as u32,
            );
        }
        digests
    }

    /// The clear columns that only their values can confirm, given an earlier revision and the view's [`dependencies`].
    pub fn recomputed(
        &self,
        before: &Revision,
        entries: &Entries,
        hidden: &BTreeSet<String>,
    ) -> Recomputed {
        let now = self.digests();
        if hidden.is_empty() || now == before.digests {
            return Recomputed::new();
        }
        let has_changed = |name: &String| before.digests.get(name) != now.get(name);
        let inputs = hidden
            .iter()
            .filter_map(|name| self.columns.get(name))
            .flat_map(|derivation| &derivation.inputs);
        let names = inputs
            .filter(|input| !input.0.is_empty())
            .map(|input| &input.1)
            .chain(hidden);
        let is_linked = hidden.iter().any(has_changed)
            || mentions(entries, names)
                .iter()
                .any(|(name, count)| Some(count) > before.mentions.get(name));
        let mut recomputed = Recomputed::new();
        for (name, derivation) in &self.columns {
            if derivation.is_untraced()
                && before.digests.contains_key(name)
                && has_changed(name)
                && !hidden.contains(name)
            {
                let may_read_anything = derivation.inputs.iter().all(|input| input.1.is_empty());
                recomputed.insert(name.clone(), is_linked || may_read_anything);
            }
        }
        recomputed
    }

    fn readers(&self, input: &BaseColumn) -> BTreeSet<String> {
        let readers = self
            .columns
            .iter()
            .filter(|(_, derivation)| derivation.inputs.contains(input));
        readers.map(|(name, _)| name.clone()).collect()
    }

    /// What an input of a `later` state was here. Where only names are known, also the other columns that it may have been.
    fn origins(&self, later: &Self, input: &BaseColumn) -> Option<(BaseColumn, Vec<BaseColumn>)> {
        let Some(table) = later.tables.get(&input.0) else {
            return Some((input.clone(), Vec::new()));
        };
        let at = position(&table.columns, &input.1)?;
        let tables = || self.tables.iter();
        if let Some((name, known)) =
            tables().find(|(_, known)| known.id.is_some() && known.id == table.id)
        {
            let column = known
                .columns
                .iter()
                .find(|column| column.1 == table.columns[at].1)?;
            return Some(((name.clone(), column.0.clone()), Vec::new()));
        }
        let renamed = || {
            tables().find(|(name, known)| {
                !later.tables.contains_key(*name) && known.columns == table.columns
            })
        };
        let (name, known) = self.tables.get_key_value(&input.0).or_else(renamed)?;
        let places = Vec::from_iter(
            table
                .columns
                .iter()
                .map(|column| position(&known.columns, &column.0)),
        );
        let width = known.columns.len();
        let column = |old: usize| (name.clone(), known.columns[old].0.clone());
        let others = (0..width).filter(|old| possible_places(&places, width, *old).contains(&at));
        Some((column(places[at]?), others.map(column).collect()))
    }

    /// The names whose values a column of a `later` state may have gained. An input that is new may be any `hidden` one.
    pub fn gained(
        &self,
        later: &Self,
        column: &str,
        hidden: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let Some(now) = later.columns.get(column) else {
            return names;
        };
        let before = self.columns.get(column);
        for input in &now.inputs {
            let origins = self.origins(later, input);
            let readers = origins
                .as_ref()
                .map(|(origin, _)| self.readers(origin))
                .unwrap_or_default();
            // `recomputed` reports these two cases.
            let is_code = input.0.is_empty() && (readers.is_empty() || input.1.is_empty());
            if is_code && before.is_some_and(Derivation::is_untraced) {
                continue;
            }
            if origins.is_none()
                && now.reads_whole_row()
                && before.is_some_and(Derivation::reads_whole_row)
            {
                names.insert(input.1.clone());
            } else if readers.is_empty() {
                names.insert(input.1.clone());
                names.extend(hidden.iter().filter(|_| before.is_some()).cloned());
            } else if !readers.contains(column)
                || before.is_some_and(|before| before.formula != now.formula)
            {
                names.extend(readers);
            }
            let others = origins.iter().flat_map(|(_, others)| others);
            names.extend(others.flat_map(|other| self.readers(other)));
        }
        names.remove(column);
        names
    }
}

impl SourceIdentity {
    /// Takes the current lineage of the view `source`. `before` is the view or table that had this name.
    pub fn observe_view(
        &mut self,
        source: &str,
        before: Option<&Self>,
        now: ViewLineage,
        hidden: &BTreeSet<String>,
    ) {
        let as_view = |table: &Self| {
            let table = BaseTable {
                id: table.id,
                columns: table.columns.clone(),
            };
            ViewLineage {
                signature: 0,
                columns: base_columns(source, &table).into_iter().collect(),
                tables: BTreeMap::from([(source.to_owned(), table)]),
            }
        };
        let earlier = match before {
            Some(before) => before.view.clone().or_else(|| Some(as_view(before))),
            None => self.view.take(),
        };
        if let Some(earlier) =
            earlier.filter(|earlier| !earlier.columns.is_empty() && *earlier != now)
        {
            let is_traced = earlier.is_complete() && now.is_complete();
            for column in now.columns.keys() {
                let gained = earlier.gained(&now, column, hidden);
                if !gained.is_empty() {
                    self.suspect_redefined(column, gained);
                } else if is_traced
                    && earlier.columns.contains_key(column)
                    && let Some((before, history)) = before.zip(self.histories.get_mut(column))
                {
                    // It reads what it did, whatever its position suggests.
                    let known = before.histories.get(column);
                    history.suspected = known
                        .map(|known| known.suspected.clone())
                        .unwrap_or_default();
                }
            }
        }
        self.view = Some(now);
    }
}
