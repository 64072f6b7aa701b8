//! Which columns are hidden, and which clear columns may repeat their values.
//!
//! A column is hidden if it is masked, or if it is excluded in a database mirror or in a table that has a mask. An
//! excluded operation or sequence column does not count. What a table has learned about a column is stored in the
//! property `column.NAME.guard`, so that it survives a new copy and earlier releases can read the spec.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::quoting::{printable, shell_option};
use crate::spec::column_changes::GENERATED_COLUMN;
use crate::spec::{ColumnChange, Mask, ResolvedSpec, SourceFormat, TableSpec};
use crate::{Code, Error, HIDDEN_PREFIX, types};

/// The column arrived after the table had hidden columns, so its values are compared with theirs.
const NEW: &str = "new";
/// The user confirmed that the column may be stored.
const ALLOWED: &str = "allowed";
/// A hidden, excluded column has or had this name.
const EXCLUDED: &str = "excluded";
/// The property of a table whose input also has the records of a table with hidden columns.
const SAFE_REJECTS: &str = "rejects.safeFieldsOnly";

/// How a column is hidden.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hiding {
    /// Its values are replaced.
    Masked(Mask),
    /// It is not stored.
    Excluded,
}

/// The hidden columns of a table, by every name under which their values may arrive.
#[derive(Clone, Debug, Default)]
pub struct HiddenColumns {
    /// By lowercase name; None for a clear column.
    known: BTreeMap<String, Option<Hiding>>,
    /// Whether `column_list` excludes all other names.
    excludes_unknown: bool,
}

impl HiddenColumns {
    /// How a column, a former name or a source field is hidden. Ignores case.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Hiding> {
        let name = folded(name);
        let is_unlisted = self.excludes_unknown && !name.starts_with(HIDDEN_PREFIX);
        let known = self.known.get(&name).copied();
        known.unwrap_or_else(|| is_unlisted.then_some(Hiding::Excluded))
    }
}

pub(super) fn folded(name: &str) -> String {
    name.trim().to_lowercase()
}

fn guard_property(name: &str) -> String {
    format!("column.{}.guard", folded(name))
}

impl TableSpec {
    /// Whether the table has hidden columns, or would hide a column that the source adds.
    #[must_use]
    pub fn hides_columns(&self) -> bool {
        let mut excluded = self.except_column_list.iter().flatten();
        !self.mask.is_empty()
            || self.guards().any(|(_, mark)| mark == EXCLUDED)
            || (self.source.format == SourceFormat::Postgres
                && (self.column_list.is_some() || excluded.any(|name| !self.is_control(name))))
    }

    /// The names under `mask` and `except_column_list`.
    pub fn hidden_names(&self) -> impl Iterator<Item = &String> {
        let excluded = self.except_column_list.iter().flatten();
        self.mask.keys().chain(excluded)
    }

    /// Whether rejects keep only the fields that are known to be safe.
    #[must_use]
    pub fn guards_rejects(&self) -> bool {
        self.hides_columns()
            || self
                .properties
                .get(SAFE_REJECTS)
                .is_some_and(|value| value == "true")
    }

    /// The spec of a table whose input also has the records of a table with hidden columns.
    #[must_use]
    pub fn guarding_rejects(mut self) -> Self {
        if !self.guards_rejects() {
            self.properties
                .insert(SAFE_REJECTS.to_owned(), true.to_string());
        }
        self
    }

    /// Whether `column_list` or `except_column_list` leaves out the column with exactly this name.
    #[must_use]
    pub fn excludes(&self, name: &str) -> bool {
        let is_listed = |names: &Vec<String>| names.iter().any(|listed| listed == name);
        !self.column_list.as_ref().is_none_or(is_listed)
            || self.except_column_list.as_ref().is_some_and(is_listed)
    }

    /// Adds a name to `mask` or `except_column_list`, or removes it from `column_list`.
    pub fn hide(&mut self, name: &str, hiding: Hiding) {
        if let Hiding::Masked(mask) = hiding {
            self.mask.retain(|masked, _| folded(masked) != folded(name));
            self.mask.insert(name.to_owned(), mask);
            return;
        }
        self.set_guard(name, EXCLUDED);
        self.cluster_by.retain(|own| folded(own) != folded(name));
        if let Some(selected) = &mut self.column_list {
            selected.retain(|listed| folded(listed) != folded(name));
        } else if !self.excludes(name) {
            // Without a list, `columns_to_update` is excluded implicitly.
            let implicit = Vec::from_iter(self.columns_to_update.clone());
            let excluded = self.except_column_list.get_or_insert(implicit);
            excluded.push(name.to_owned());
        }
    }

    /// Confirms that a column may be stored in clear text. It does not remove a mask or an exclusion.
    pub fn allow(&mut self, name: &str) {
        if !(self.was_excluded(name) && self.column_list.is_none() && self.excludes(name)) {
            self.set_guard(name, ALLOWED);
        }
    }

    /// Whether the user confirmed that a column may be stored.
    #[must_use]
    pub fn allows(&self, name: &str) -> bool {
        self.guard(name) == Some(ALLOWED)
    }

    /// Makes every batch compare a column with the hidden values of its row. Revokes [`Self::allow`].
    pub fn mark_new(&mut self, name: &str) {
        if !self.was_excluded(name) {
            self.set_guard(name, NEW);
        }
    }

    /// Whether batches compare a column with the hidden values of its row.
    #[must_use]
    pub fn is_marked_new(&self, name: &str) -> bool {
        self.guard(name) == Some(NEW)
    }

    /// Whether `table hide` excluded this name, or a hidden column had it before a rename or a drop.
    #[must_use]
    pub fn was_excluded(&self, name: &str) -> bool {
        self.guard(name) == Some(EXCLUDED)
    }

    /// Keeps what a table has learned about its columns, and guards the declared columns that it lacks.
    pub fn inherit_guards(&mut self, stored: &ResolvedSpec) {
        for (name, mark) in stored.spec.guards() {
            if self.guard(name).is_none() {
                self.set_guard(name, mark);
            }
        }
        if stored.columns.is_empty() || !self.hides_columns() {
            return;
        }
        for column in self.schema.clone().into_iter().flatten() {
            if stored.find_column(&column.name).is_none() {
                self.guard_added(&column.name);
            }
        }
    }

    /// Guards a column that is added to a table with hidden columns.
    pub fn guard_added(&mut self, name: &str) {
        let is_masked = self.mask.keys().any(|own| folded(own) == folded(name));
        if self.was_excluded(name) {
            self.hide(name, Hiding::Excluded);
        } else if !(is_masked || self.allows(name) || self.excludes(name) || self.is_control(name))
        {
            self.mark_new(name);
        }
    }

    /// The error that stops a table before it stores a column that may hold hidden values.
    #[must_use]
    pub fn uncertain_column(&self, column: &str, reason: &str) -> Error {
        self.uncertain_columns(&[column], reason)
    }

    /// The same for several columns, which one command can hide or allow.
    #[must_use]
    pub fn uncertain_columns(&self, columns: &[&str], reason: &str) -> Error {
        let table = &self.name;
        let options = |flag, value: &str| {
            Vec::from_iter(
                columns
                    .iter()
                    .map(|column| shell_option(flag, &format!("{column}{value}"))),
            )
            .join(" ")
        };
        let (exclude, mask, allow) = (
            options("--exclude", ""),
            options("--mask", "=hash"),
            options("--allow-column", ""),
        );
        let cause = printable(&format!(
            "{reason}, so column {} may hold hidden values",
            columns.join(" or ")
        ));
        Error::new(Code::InvalidSpec, format!("table {table}: {cause}")).with_hint(format!(
            "to hide it, run `tidegate table hide {table} {exclude}`, or use `{mask}`; to store it in clear text, run \
             `tidegate table alter {table} {allow}`"
        ))
    }

    /// Moves a column's mark along with a rename or drop. An excluded name stays excluded.
    pub(crate) fn move_guard(&mut self, from: &str, to: Option<&str>) {
        let is_listed = self.column_list.is_none() && self.excludes(from);
        let is_hidden = is_listed && self.hides_columns() && !self.is_control(from);
        if is_hidden {
            self.set_guard(from, EXCLUDED);
        } else if !self.was_excluded(from) {
            let mark = self.properties.remove(&guard_property(from));
            let successor = to.filter(|to| !self.allows(to)).map(guard_property);
            self.properties.extend(successor.zip(mark));
        }
    }

    /// Whether a column identifies, classifies or orders events, or comes from their envelope.
    #[must_use]
    pub fn is_control(&self, name: &str) -> bool {
        let mut metadata = self.source.metadata_columns.values();
        self.controlling_setting(name).is_some() || metadata.any(|column| column == name)
    }

    pub(in crate::spec) fn controlling_setting(&self, name: &str) -> Option<&'static str> {
        self.pinned_by(name, false)
            .filter(|setting| ![GENERATED_COLUMN, "expectations"].contains(setting))
    }

    fn guard(&self, name: &str) -> Option<&str> {
        self.properties
            .get(&guard_property(name))
            .map(String::as_str)
    }

    fn set_guard(&mut self, name: &str, mark: &str) {
        self.properties
            .insert(guard_property(name), mark.to_owned());
    }

    /// Each marked name with its mark.
    fn guards(&self) -> impl Iterator<Item = (&str, &str)> {
        self.properties.iter().filter_map(|(property, mark)| {
            let name = property.strip_prefix("column.")?.strip_suffix(".guard")?;
            Some((name, mark.as_str()))
        })
    }
}

impl ResolvedSpec {
    /// The hidden columns.
    #[must_use]
    pub fn hidden(&self) -> HiddenColumns {
        match self.spec.hides_columns() {
            true => self.hidden_except(|name| self.spec.is_control(name)),
            false => HiddenColumns::default(),
        }
    }

    /// The excluded columns of a table without hidden ones, which its rejects omit; None if there are none. A reject keeps
    /// the columns that expectations read, because a replay evaluates them again.
    #[must_use]
    pub fn omitted_from_rejects(&self) -> Option<HiddenColumns> {
        let spec = &self.spec;
        let is_needed = |name: &str| spec.is_control(name) || spec.pinned_by(name, false).is_some();
        let mut excluded = spec.except_column_list.iter().flatten();
        let has_any = spec.column_list.is_some() || excluded.any(|name| !is_needed(name));
        (has_any && !spec.hides_columns()).then(|| self.hidden_except(is_needed))
    }

    /// The masked columns, and the excluded ones whose values are not needed.
    fn hidden_except(&self, is_needed: impl Fn(&str) -> bool) -> HiddenColumns {
        let spec = &self.spec;
        let masks = self.masks();
        let mask_of = |name: &str| masks.get(&folded(name)).copied().map(Hiding::Masked);
        let hiding_of = |name: &str| match spec.excludes(name) && !is_needed(name) {
            true => Some(Hiding::Excluded),
            false => mask_of(name),
        };
        // Later entries replace earlier ones.
        let mut known = BTreeMap::from_iter(masks.keys().map(|name| (folded(name), mask_of(name))));
        let retired = spec.guards().filter(|(_, mark)| *mark == EXCLUDED);
        known.extend(retired.map(|(name, _)| (folded(name), Some(Hiding::Excluded))));
        let listed = spec.column_list.iter().chain(&spec.except_column_list);
        let columns = self.columns.iter().map(|known| &known.column.name);
        for name in listed.flatten().chain(columns) {
            known.insert(folded(name), hiding_of(name));
        }
        for (field, column) in self.field_names() {
            known
                .entry(folded(field))
                .or_insert_with(|| hiding_of(column));
        }
        if let Some(prefix) = self.before_image_prefix() {
            for (name, hiding) in known.clone().into_iter().filter(|(_, own)| own.is_some()) {
                // A before image that the table already stores is a clear column.
                known.entry(format!("{prefix}{name}")).or_insert(hiding);
            }
        }
        HiddenColumns {
            known,
            excludes_unknown: spec.column_list.is_some(),
        }
    }

    /// Each name that a source field may have, with the column that it fills. A later entry takes precedence.
    pub fn field_names(&self) -> impl Iterator<Item = (&str, &str)> {
        let columns = self.columns.iter().map(|known| known.column.name.as_str());
        let mapped = self.spec.source.columns.iter();
        self.former_names()
            .chain(columns.map(|name| (name, name)))
            .chain(mapped.map(|(field, column)| (field.as_str(), column.as_str())))
    }

    /// Guards the columns that a batch added to `before`, or gave new struct fields. In the `first` batch, they are the
    /// table's original columns.
    pub fn guard_evolved(&mut self, before: &Self, first: bool) {
        if !self.spec.hides_columns() {
            return;
        }
        let hidden = before.hidden();
        let changes = self.column_changes.get(before.column_changes.len()..);
        let renamed = BTreeSet::from_iter(
            changes
                .into_iter()
                .flatten()
                .filter_map(ColumnChange::target),
        );
        for column in self.columns.iter().map(|known| &known.column) {
            let name = column.name.as_str();
            let earlier = before.column(name).map(|known| known.column.data_type());
            let is_added = earlier.is_none() && !renamed.contains(name);
            let has_grown = matches!(
                (earlier, column.data_type()),
                (Some(Ok(from)), Ok(to)) if from != to && types::gains_fields(&from, &to)
            );
            let is_excluded = hidden.get(name) == Some(Hiding::Excluded);
            if is_added && is_excluded && !self.spec.excludes(name) {
                self.spec.hide(name, Hiding::Excluded);
            } else if !first && (is_added || (has_grown && !self.spec.was_excluded(name))) {
                self.spec.guard_added(name);
            }
        }
    }

    /// Whether a column or its source field has or had this name, or `table hide` excluded it.
    #[must_use]
    pub fn has_had(&self, name: &str) -> bool {
        self.column_of_field(name).is_some()
            || self.is_dropped(name)
            || self.spec.was_excluded(name)
    }

    /// The column with this name, or else the one that a source field with it fills. Ignores case.
    #[must_use]
    pub fn column_of_field(&self, name: &str) -> Option<&str> {
        let mut fields = self.field_names();
        let filled = fields.find(|(field, _)| folded(field) == folded(name));
        let column = self.find_column(name).or_else(|| self.column(filled?.1))?;
        Some(&column.column.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::HideRequest;
    use crate::spec::alter::alter;

    fn table(settings: &str) -> ResolvedSpec {
        let columns = ["id", "seq", "op", "email", "ssn"]
            .map(|name| format!("{{name: {name}, type: string}}"));
        let text = format!(
            "name: t\nkeys: [id]\nsequence_by: seq\napply_as_deletes: op = 'D'\nschema: [{}]\n{settings}",
            columns.join(", ")
        );
        ResolvedSpec::declared(TableSpec::from_yaml(&text).unwrap())
    }

    #[test]
    fn an_exclusion_is_hidden_only_with_a_mask_and_never_for_a_control_column() {
        assert_eq!(
            table("except_column_list: [op, ssn]").hidden().get("ssn"),
            None
        );
        for selection in [
            "except_column_list: [op, seq, ssn]",
            "column_list: [id, email]",
        ] {
            let hidden = table(&format!("{selection}\nmask: {{email: null}}")).hidden();
            let found = ["id", "seq", "op", "Email", "SSN"].map(|name| hidden.get(name));
            assert_eq!(
                found,
                [
                    None,
                    None,
                    None,
                    Some(Hiding::Masked(Mask::Null)),
                    Some(Hiding::Excluded)
                ]
            );
        }
    }

    #[test]
    fn an_excluded_name_that_is_dropped_and_added_again_stays_excluded() {
        let stored = table("except_column_list: [ssn]\nmask: {email: null}");
        let column = stored.require_column("ssn").unwrap().clone();
        let dropped = alter(&stored, stored.changing("ssn", None).unwrap()).unwrap();
        let added = alter(&dropped, dropped.declaring(column)).unwrap();
        assert!(added.spec.excludes("ssn"));
    }

    #[test]
    fn an_edit_is_accepted_after_the_request_that_its_error_names() {
        let stored = table("");
        let edited =
            table("except_column_list: [ssn]\nmask: {email: hash}\nmask_secret: env:KEY").spec;
        let error = alter(&stored, edited.clone()).unwrap_err();
        let command =
            "`tidegate table hide t --mask 'email=hash' --exclude ssn --mask-secret env:KEY`";
        assert!(error.hint().unwrap().contains(command), "{error:?}");
        let request = HideRequest::between(&stored, &edited).unwrap();
        let hidden = request.apply_to(&stored).unwrap();
        assert_eq!(request.apply_to(&hidden).unwrap(), hidden);
        assert_eq!(alter(&hidden, edited).unwrap(), hidden);
    }
}
