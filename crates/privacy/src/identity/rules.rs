//! What a target table hides by name, according to the pipeline file and to its own spec.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::spec::{HiddenColumns, Hiding, Mask, ResolvedSpec};
use tidegate_change::{SecretPlace, TableSpec, Warning, WarningCode};

/// The table's name for a column of the source.
pub fn renamed<'a>(spec: &'a TableSpec, name: &'a str) -> &'a str {
    spec.source.columns.get(name).map_or(name, String::as_str)
}

/// Orders the ways to hide a column by how little they store.
pub(super) fn strictness(hiding: Option<Hiding>) -> u8 {
    match hiding {
        None => 0,
        Some(Hiding::Masked(Mask::Hash)) => 1,
        Some(Hiding::Masked(Mask::Null)) => 2,
        Some(Hiding::Excluded) => 3,
    }
}

pub(super) fn strictest(all: impl IntoIterator<Item = Hiding>) -> Option<Hiding> {
    all.into_iter()
        .max_by_key(|hiding| strictness(Some(*hiding)))
}

#[derive(Debug)]
pub struct Rules {
    pub table: String,
    /// The file's settings, or else the table's own.
    pub(super) settings: TableSpec,
    pub stored: Option<ResolvedSpec>,
    by_file: HiddenColumns,
    by_table: HiddenColumns,
}

impl Rules {
    pub fn new(settings: TableSpec, stored: Option<ResolvedSpec>) -> Self {
        Self {
            table: settings.name.clone(),
            by_file: ResolvedSpec::declared(settings.clone()).hidden(),
            by_table: stored
                .as_ref()
                .map(ResolvedSpec::hidden)
                .unwrap_or_default(),
            settings,
            stored,
        }
    }

    fn specs(&self) -> impl Iterator<Item = &TableSpec> {
        self.stored
            .iter()
            .map(|stored| &stored.spec)
            .chain([&self.settings])
    }

    pub fn hides_columns(&self) -> bool {
        self.specs().any(TableSpec::hides_columns)
    }

    pub(super) fn has_column_list(&self) -> bool {
        self.specs().any(|spec| spec.column_list.is_some())
    }

    pub(super) fn secret(&self) -> Option<&SecretPlace> {
        self.specs().find_map(|spec| spec.mask_secret.as_ref())
    }

    /// The target's name for a column of the source.
    pub fn column_name<'a>(&'a self, field: &'a str) -> &'a str {
        renamed(&self.settings, field)
    }

    /// Whether `column_list` has a column in the file or in the table. The two differ after an edit or a rename.
    pub(super) fn selects(&self, field: &str) -> bool {
        let mut selected = self
            .specs()
            .flat_map(|spec| spec.column_list.iter().flatten());
        selected.any(|name| name.eq_ignore_ascii_case(self.column_name(field)))
    }

    pub(super) fn in_file(&self, field: &str) -> Option<Hiding> {
        self.by_file.get(field)
    }

    pub(super) fn hiding(&self, field: &str) -> Option<Hiding> {
        let is_selected = self.selects(field) && !self.specs().any(|spec| spec.was_excluded(field));
        let both = self
            .by_file
            .get(field)
            .into_iter()
            .chain(self.by_table.get(field));
        strictest(both.filter(|hiding| !is_selected || *hiding != Hiding::Excluded))
    }
}

/// What a table must hide beyond the names in its entry, because its sources or their columns had other names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Followed {
    /// By the table's column names.
    pub columns: BTreeMap<String, Hiding>,
    /// Those of them that MySQL generates, each with a hidden column that it reads.
    pub generated: BTreeMap<String, String>,
    /// The source's fields that are left out until the user decides, each with a hidden name that it may have had.
    pub withheld: BTreeMap<String, String>,
    /// The secret of an inherited hash.
    pub(super) secret: Option<SecretPlace>,
}

impl Followed {
    pub(super) fn add(&mut self, column: &str, hiding: Hiding) {
        if strictness(Some(hiding)) > strictness(self.columns.get(column).copied()) {
            self.columns.insert(column.to_owned(), hiding);
        }
    }

    /// The part that a table does not hide yet.
    pub fn lacking_in(&self, stored: &ResolvedSpec) -> Self {
        let masks = stored.masks();
        let mut lacking = self.clone();
        lacking.columns.retain(|name, hiding| {
            let is_excluded = stored.spec.excludes(name);
            // `column_list` may gain a column that is new now.
            let stays_excluded = is_excluded
                && (stored.spec.column_list.is_none() || stored.find_column(name).is_some());
            let mask = masks.get(&name.to_lowercase()).copied().map(Hiding::Masked);
            let is_generated_key =
                self.generated.contains_key(name) && stored.spec.keys.contains(name);
            !is_generated_key && !stays_excluded && strictness(mask) < strictness(Some(*hiding))
        });
        lacking
    }

    /// The stored columns whose names have passed to hidden ones. They must go before the names can be hidden.
    pub fn displaced_in(&self, stored: &ResolvedSpec) -> BTreeSet<String> {
        let names = self.lacking_in(stored).columns.into_keys();
        names
            .filter_map(|name| Some(stored.find_column(&name)?.column.name.clone()))
            .collect()
    }

    /// Tells the user why each column is hidden.
    pub fn warnings(&self) -> Vec<Warning> {
        let warning = |(name, hiding): (&String, &Hiding)| {
            if let Some(input) = self.generated.get(name) {
                let message = format!(
                    "it is excluded, because the source generates it from the hidden column {input}; a new table stores it if \
                     it has a mask of its own, or is in `column_list`"
                );
                return Warning::new(WarningCode::ColumnSkipped, message).in_column(name);
            }
            let (state, setting) = match hiding {
                Hiding::Masked(_) => ("masked", "mask"),
                Hiding::Excluded => ("excluded", "except_column_list"),
            };
            let message = format!(
                "it is {state}, as it was under a former name or in the source table that it came from; add it to \
                 `{setting}`, so that a new mirror hides it too"
            );
            Warning::new(WarningCode::HidingFollowed, message).in_column(name)
        };
        self.columns.iter().map(warning).collect()
    }

    /// Hides the columns in a spec, without weakening a mask.
    pub fn apply_to(&self, spec: &mut TableSpec) {
        for (name, hiding) in &self.columns {
            // A table cannot do without its key. It is warned about a generated one.
            if self.generated.contains_key(name) && spec.keys.contains(name) {
                continue;
            }
            let mask = spec.mask.get(name).copied().map(Hiding::Masked);
            if strictness(mask) < strictness(Some(*hiding)) {
                spec.hide(name, *hiding);
            }
        }
        if spec.mask_secret.is_none() && spec.mask.values().any(|mask| *mask == Mask::Hash) {
            spec.mask_secret.clone_from(&self.secret);
        }
    }
}

/// The rules of one target, with those that it inherits from the ancestors of its source.
#[derive(Debug)]
pub struct Lineage<'a> {
    pub own: &'a Rules,
    /// Each with the name of its ancestor.
    pub(super) inherited: Vec<(&'a String, &'a Rules)>,
}

impl Lineage<'_> {
    pub fn hides_columns(&self) -> bool {
        self.own.hides_columns()
            || self
                .inherited
                .iter()
                .any(|(_, rules)| rules.hides_columns())
    }

    /// How an ancestor hides a name. The target's own `column_list` replaces that of an ancestor.
    pub(super) fn inherited_hiding(&self, rules: &Rules, field: &str) -> Option<Hiding> {
        let is_replaced = self.own.has_column_list() && rules.has_column_list();
        rules
            .hiding(field)
            .filter(|hiding| !is_replaced || *hiding != Hiding::Excluded)
    }

    pub(super) fn hiding(&self, field: &str) -> Option<Hiding> {
        let inherited = self
            .inherited
            .iter()
            .filter_map(|(_, rules)| self.inherited_hiding(rules, field));
        strictest(inherited.chain(self.own.hiding(field)))
    }
}
