//! Matches source field names to columns, ignoring case and surrounding spaces.

use std::collections::{BTreeMap, HashMap, HashSet};

use tidegate_change::spec::{ResolvedSpec, SchemaEvolution, TableSpec};

use crate::scan::{Raw, Scanned, Scanner};

fn folded_chars(name: &str) -> impl Iterator<Item = char> {
    name.trim().chars().flat_map(char::to_lowercase)
}

/// The form in which names are compared.
pub(crate) fn fold(name: &str) -> String {
    folded_chars(name).collect()
}

/// Whether two names refer to the same column.
pub(crate) fn same_name(a: &str, b: &str) -> bool {
    let (a, b) = (a.trim(), b.trim());
    a.eq_ignore_ascii_case(b)
        || (!(a.is_ascii() && b.is_ascii()) && folded_chars(a).eq(folded_chars(b)))
}

/// The table's names for source fields: `source.columns`, and the renames of columns that do not exist yet.
pub(crate) fn renames(spec: &ResolvedSpec) -> BTreeMap<String, String> {
    let former = spec.former_names();
    let former = former.filter(|(_, name)| spec.column(name).is_none());
    let former = former.map(|(old, new)| (old.to_owned(), new.to_owned()));
    former.chain(spec.spec.source.columns.clone()).collect()
}

/// What becomes of a JSON field whose name is blank, which no Delta column's can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnnamedField {
    /// The spec renames or excludes it, so it is a field like any other.
    Declared,
    /// The table takes no new columns.
    Ignored,
    /// It would become a column, so an event with a value for it is invalid.
    Invalid,
}

impl UnnamedField {
    pub(crate) fn of(spec: &TableSpec) -> Self {
        let excluded = spec.except_column_list.iter().flatten();
        if excluded
            .chain(spec.source.columns.keys())
            .any(|name| is_blank(name))
        {
            Self::Declared
        } else if stores_new_fields(spec, "") {
            Self::Invalid
        } else {
            Self::Ignored
        }
    }

    /// Whether no column is inferred from this field.
    pub(crate) fn hides(self, name: &str) -> bool {
        self != Self::Declared && is_blank(name)
    }

    /// Whether this field makes its event invalid.
    pub(crate) fn rejects(self, name: &str, value: Raw<'_>) -> bool {
        self == Self::Invalid && is_blank(name) && !value.is_null()
    }
}

fn is_blank(name: &str) -> bool {
    name.trim_start().is_empty()
}

/// Whether schema evolution adds this column, or new fields in it, to the table.
pub(crate) fn stores_new_fields(spec: &TableSpec, column: &str) -> bool {
    let has_it = |names: &Vec<String>| names.iter().any(|name| name == column);
    spec.schema_evolution != SchemaEvolution::None
        && spec.column_list.as_ref().is_none_or(has_it)
        && !spec.except_column_list.as_ref().is_some_and(has_it)
}

/// Column positions by source field name. An exact match takes precedence.
#[derive(Clone, Debug, Default)]
pub(crate) struct ColumnNames {
    exact: HashMap<Box<str>, usize>,
    /// None where `source.columns` maps several spellings, so that only exact matches are safe.
    folded: HashMap<String, Option<usize>>,
    renamed: HashSet<String>,
    /// By the folded names that columns had before a rename.
    former: HashMap<String, usize>,
}

impl ColumnNames {
    /// `renamed` are the fields of `source.columns`, which never match another column by case.
    pub(crate) fn new<'a>(renamed: impl Iterator<Item = &'a String>) -> Self {
        Self {
            renamed: renamed.cloned().collect(),
            ..Self::default()
        }
    }

    /// Lets events from before a rename fill the renamed column.
    pub(crate) fn with_former_names(mut self, spec: &ResolvedSpec) -> Self {
        for (old, new) in spec.former_names() {
            let position = spec.columns.iter().position(|own| own.column.name == new);
            self.former
                .extend(position.map(|position| (fold(old), position)));
        }
        self
    }

    pub(crate) fn insert(&mut self, name: Box<str>, column: usize) {
        let entry = self.folded.entry(fold(&name));
        entry
            .and_modify(|known| *known = None)
            .or_insert(Some(column));
        self.exact.insert(name, column);
    }

    pub(crate) fn get(&self, name: &str) -> Option<&usize> {
        match self.exact.get(name) {
            None if !self.renamed.contains(name) => {
                let name = fold(name);
                let folded = self.folded.get(&name);
                folded.map_or_else(|| self.former.get(&name), Option::as_ref)
            }
            exact => exact,
        }
    }

    /// The columns of one record's fields. If two spellings match one column, the inexact or later one gets none,
    /// and schema evolution reports the conflict.
    pub(crate) fn bind(&self, names: &[impl AsRef<str>]) -> Vec<Option<usize>> {
        let names = || names.iter().map(|name| name.as_ref());
        let exact = names().filter_map(|name| Some((*self.exact.get(name)?, name)));
        let mut owners: HashMap<usize, &str> = exact.collect();
        let bound = names().map(|name| {
            let column = *self.get(name)?;
            (*owners.entry(column).or_insert(name) == name).then_some(column)
        });
        bound.collect()
    }

    /// [`Self::bind`] for the members of the JSON object at the scanner's position.
    pub(crate) fn bind_object(&self, scanner: &Scanner<'_>) -> Scanned<Vec<Option<usize>>> {
        let mut names = Vec::new();
        scanner.clone().object(|name, _| {
            names.push(name.decode()?);
            Ok(())
        })?;
        Ok(self.bind(&names))
    }
}
