//! Renamed and dropped columns: their effect on a spec, and the record that maps earlier names to today's.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use super::layout::ResolvedColumn;
use super::{
    ColumnSpec, IgnoreNull, OneOrMany, ResolvedSpec, SOURCE_TABLE, SourceFormat, TableMode,
    TableSpec,
};
use crate::{Code, Error, Result, types};

/// What [`TableSpec::pinned_by`] reports for a column from which another is computed.
pub(super) const GENERATED_COLUMN: &str = "a generated column";

/// Marks a column of a history table that the source no longer has. A number may follow.
pub const RETIRED: &str = "__dropped";

/// What happened to a column name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// The column got this name.
    Renamed(String),
    /// Its values moved into this column, which already existed.
    Merged(String),
    /// The column was removed, and its field is ignored.
    Dropped,
    /// The source added the name again, so its field is a new column.
    Added,
}

/// One entry of a table's column history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnChange {
    /// The name before the change.
    pub name: String,
    /// The change.
    pub kind: ChangeKind,
    /// Identifies the source's DDL statement, so that a redelivered one has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statement: Option<String>,
    /// Set if the name passed to another column before a mask was added, so that masks do not follow this change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unmasked: bool,
}

impl TableSpec {
    /// Requests a rename from the next alter, and updates every field that names the column.
    pub fn rename_column(&mut self, from: &str, to: &str) {
        self.replace_name(from, Some(to));
        self.renamed_columns.insert(from.to_owned(), to.to_owned());
    }

    /// Requests a drop from the next alter, and removes the column from the schema and the column lists.
    pub fn drop_column(&mut self, name: &str) {
        self.replace_name(name, None);
        self.dropped_columns.push(name.to_owned());
    }

    fn replace_name(&mut self, from: &str, to: Option<&str>) {
        self.move_guard(from, to);
        let ignored = match &mut self.ignore_null_updates {
            IgnoreNull::Switch(_) => None,
            IgnoreNull::Columns(names) | IgnoreNull::Except { except: names } => Some(names),
        };
        let lists = [
            self.column_list.as_mut(),
            self.except_column_list.as_mut(),
            self.track_history_column_list.as_mut(),
            self.track_history_except_column_list.as_mut(),
            ignored,
        ];
        for list in lists.into_iter().flatten() {
            if to.is_none_or(|to| list.iter().any(|name| name == to)) {
                list.retain(|name| name != from);
            }
            rename_in(list.iter_mut(), from, to);
        }
        // The layout of files is no reason to stop a mirror whose source drops the column.
        if to.is_none_or(|to| to.contains(RETIRED)) {
            self.cluster_by.retain(|name| name != from);
        }
        rename_in(self.cluster_by.iter_mut(), from, to);
        if self.ignore_null_updates == IgnoreNull::Columns(Vec::new()) {
            self.ignore_null_updates = IgnoreNull::Switch(false);
        }
        if let Some(columns) = &mut self.schema {
            if to.is_none_or(|to| columns.iter().any(|column| column.name == to)) {
                columns.retain(|column| column.name != from);
            }
            rename_in(columns.iter_mut().map(|column| &mut column.name), from, to);
        }
        let sequence = match &mut self.sequence_by {
            Some(OneOrMany::One(name)) => Some(name),
            Some(OneOrMany::Many(_)) | None => None,
        };
        let others = (self.keys.iter_mut().chain(&mut self.partition_by))
            .chain(sequence)
            .chain(&mut self.columns_to_update)
            .chain(&mut self.event_time)
            .chain(self.source.columns.values_mut())
            .chain(self.source.metadata_columns.values_mut());
        rename_in(others, from, to);
        if to.is_none() {
            self.source.metadata_columns.retain(|_, name| name != from);
        }
        for property in [
            "comment",
            "comparesAs",
            "generated",
            "inferred",
            "notNull",
            "seeded",
            "sqlType",
        ] {
            let value = self.properties.remove(&format!("column.{from}.{property}"));
            let key = to.map(|to| format!("column.{to}.{property}"));
            self.properties.extend(key.zip(value));
        }
    }

    /// The setting that keeps a column from being dropped, or from being renamed if `is_renamed`.
    pub(super) fn pinned_by(&self, name: &str, is_renamed: bool) -> Option<&'static str> {
        let is_in = |text: &str| {
            // Odd parts are string literals.
            let mut parts = text.split('\'').step_by(2);
            parts.any(|part| has_word(&part.to_lowercase(), &name.to_lowercase()))
        };
        let reads = |condition: &Option<String>| condition.as_deref().is_some_and(is_in);
        let has = |names: &[String]| names.iter().any(|own| own == name);
        let is = |own: &Option<String>| !is_renamed && own.as_deref() == Some(name);
        let is_sequence = match &self.sequence_by {
            Some(OneOrMany::One(own)) => !is_renamed && own == name,
            Some(OneOrMany::Many(names)) => has(names),
            None => false,
        };
        let settings = [
            (
                "keys",
                (!is_renamed || name == SOURCE_TABLE) && has(&self.keys),
            ),
            ("partition_by", !is_renamed && has(&self.partition_by)),
            ("sequence_by", is_sequence),
            ("columns_to_update", is(&self.columns_to_update)),
            ("event_time", is(&self.event_time)),
            ("apply_as_deletes", reads(&self.apply_as_deletes)),
            ("apply_as_truncates", reads(&self.apply_as_truncates)),
            (
                GENERATED_COLUMN,
                self.generated_columns()
                    .any(|(_, expression)| is_in(expression)),
            ),
            (
                "expectations",
                self.expectations.iter().any(|rule| is_in(&rule.expect)),
            ),
        ];
        let mut settings = settings.into_iter();
        settings.find_map(|(setting, uses)| uses.then_some(setting))
    }

    /// Whether the table has each row's source table in a column.
    #[must_use]
    pub fn is_merged(&self) -> bool {
        let is_source = |name: &String| name == SOURCE_TABLE;
        match self.mode {
            TableMode::Append => {
                self.declares(SOURCE_TABLE) || self.source.metadata_columns.values().any(is_source)
            }
            _ => self.keys.iter().any(is_source),
        }
    }

    /// Whether `schema` lists the column.
    #[must_use]
    pub fn declares(&self, name: &str) -> bool {
        self.schema.iter().flatten().any(|own| own.name == name)
    }

    /// The names of the declared columns, for callers that test many names.
    #[must_use]
    pub fn declared_names(&self) -> HashSet<&str> {
        let columns = self.schema.iter().flatten();
        columns.map(|column| column.name.as_str()).collect()
    }

    /// Rejects a spec that both removes and declares a name, since applying it twice would remove the new column.
    pub(super) fn check_column_changes(&self) -> Result<()> {
        let mut removed = self.renamed_columns.keys().chain(&self.dropped_columns);
        if let Some(name) = removed.find(|name| self.declares(name)) {
            return Err(self
                .invalid(&format!(
                    "column {name} is in schema and in renamed_columns or dropped_columns"
                ))
                .with_hint("to use the name again, declare it in a second alter"));
        }
        for (from, to) in &self.renamed_columns {
            self.check_not_reserved(to)?;
            if from == to || to.trim().is_empty() {
                return Err(self.invalid(&format!("column {from} needs a new name")));
            }
        }
        Ok(())
    }

    /// Removes the requested drops and renames from the spec. A chain of renames is returned from its start.
    pub(super) fn take_column_changes(&mut self) -> Vec<(String, Option<String>)> {
        let dropped = std::mem::take(&mut self.dropped_columns).into_iter();
        let mut changes: Vec<_> = dropped.map(|name| (name, None)).collect();
        let mut renames = std::mem::take(&mut self.renamed_columns);
        loop {
            let is_start = |from: &&String| !renames.values().any(|to| to == *from);
            let next = renames.keys().find(is_start);
            let Some(from) = next.or_else(|| renames.keys().next()).cloned() else {
                return changes;
            };
            let to = renames.remove(&from);
            changes.push((from, to));
        }
    }
}

fn rename_in<'a>(names: impl Iterator<Item = &'a mut String>, from: &str, to: Option<&str>) {
    let Some(to) = to else { return };
    for name in names.filter(|name| *name == from) {
        to.clone_into(name);
    }
}

fn has_word(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(word).any(|(at, _)| {
        !text[..at].ends_with(is_part) && !text[at + word.len()..].starts_with(is_part)
    })
}

impl ColumnChange {
    /// A rename to `to`, or a drop.
    #[must_use]
    pub fn new(name: &str, to: Option<&str>) -> Self {
        Self {
            name: name.to_owned(),
            kind: to.map_or(ChangeKind::Dropped, |to| ChangeKind::Renamed(to.to_owned())),
            statement: None,
            is_unmasked: false,
        }
    }

    /// The column that has the values afterwards.
    #[must_use]
    pub fn target(&self) -> Option<&str> {
        match &self.kind {
            ChangeKind::Renamed(to) | ChangeKind::Merged(to) => Some(to),
            ChangeKind::Dropped | ChangeKind::Added => None,
        }
    }

    /// The name that a column had first.
    #[must_use]
    pub fn original_name<'a>(changes: &'a [Self], mut name: &'a str) -> &'a str {
        for change in changes.iter().rev() {
            match &change.kind {
                ChangeKind::Renamed(to) if to == name => name = &change.name,
                _ if change.name == name => break,
                _ => {}
            }
        }
        name
    }

    /// The name that a column has after some changes; None if it was dropped.
    #[must_use]
    pub fn follow<'a>(changes: &'a [Self], name: &'a str) -> Option<&'a str> {
        changes.iter().try_fold(name, |name, change| {
            match change.name == name && change.kind != ChangeKind::Added {
                true => change.target(),
                false => Some(name),
            }
        })
    }
}

impl ResolvedSpec {
    /// The column with exactly this name.
    #[must_use]
    pub fn column(&self, name: &str) -> Option<&ResolvedColumn> {
        self.columns.iter().find(|own| own.column.name == name)
    }

    /// The column with this name in any case.
    #[must_use]
    pub fn find_column(&self, name: &str) -> Option<&ResolvedColumn> {
        let mut columns = self.columns.iter();
        columns.find(|own| own.column.name.eq_ignore_ascii_case(name))
    }

    /// The spec that declares all known columns and this one, which replaces a column of the same name.
    #[must_use]
    pub fn declaring(&self, column: ColumnSpec) -> TableSpec {
        let mut spec = self.spec.clone();
        let known = self.columns.iter();
        let mut columns: Vec<_> = known.map(|own| own.column.clone()).collect();
        match columns.iter_mut().find(|own| own.name == column.name) {
            Some(own) => *own = column,
            None => {
                if let Some(kept) = &mut spec.column_list {
                    kept.push(column.name.clone());
                }
                columns.push(column);
            }
        }
        spec.schema = Some(columns);
        spec
    }

    /// What became of a name that no column has now: its column's name, or `Some(None)` if that was dropped.
    fn successor(&self, name: &str) -> Option<Option<&str>> {
        let changes = &self.column_changes;
        let is_about = |change: &ColumnChange| change.name.eq_ignore_ascii_case(name);
        let at = changes.iter().rposition(is_about)?;
        let last = &changes[at];
        (last.kind != ChangeKind::Added && self.find_column(name).is_none())
            .then(|| ColumnChange::follow(&changes[at..], &last.name))
    }

    /// Whether a source field is ignored because its column was dropped.
    #[must_use]
    pub fn is_dropped(&self, name: &str) -> bool {
        self.successor(name) == Some(None)
    }

    /// The earlier names of renamed columns, each with today's name.
    pub fn former_names(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.column_changes.iter().map(|own| own.name.as_str());
        names.filter_map(|name| Some((name, self.successor(name)??)))
    }

    /// The spec that renames a column to `to`, or drops it. `name` may be in any case.
    ///
    /// # Errors
    /// `UNKNOWN_COLUMN`, or `INVALID_ALTER` as from [`Self::change_column`].
    pub fn changing(&self, name: &str, to: Option<&str>) -> Result<TableSpec> {
        // The first batch may already have both names.
        let name = match self.columns.is_empty() && to.is_some() {
            true => name,
            false => self.require_column(name)?.name.as_str(),
        };
        let existing = to.and_then(|to| self.find_column(to));
        let existing = existing.map(|own| own.column.name.as_str());
        let to = existing.filter(|own| *own != name).or(to);
        let mut changed = self.clone();
        changed.request(name, to)?;
        if changed == *self {
            let message = format!("column {name} was renamed before, and is a new column now");
            return Err(self
                .unalterable(&message)
                .with_hint("rename it to another name first"));
        }
        let mut spec = self.spec.clone();
        match to {
            Some(to) => spec.rename_column(name, to),
            None => spec.drop_column(name),
        }
        Ok(spec)
    }

    /// The column with this name in any case.
    ///
    /// # Errors
    /// `UNKNOWN_COLUMN`.
    pub fn require_column(&self, name: &str) -> Result<&ColumnSpec> {
        let found = self.find_column(name).map(|own| &own.column);
        found.ok_or_else(|| self.unknown(name))
    }

    fn unknown(&self, name: &str) -> Error {
        let message = format!("table {}: column {name} does not exist", self.spec.name);
        let known = self.columns.iter().map(|own| own.column.name.as_str());
        Error::new(Code::UnknownColumn, message).suggesting(name, known)
    }

    /// Applies a rename or drop that a spec requests, unless an earlier alter did.
    pub(super) fn request(&mut self, name: &str, to: Option<&str>) -> Result<()> {
        let has = |name: &str| self.column(name).is_some();
        let mut changes = self.column_changes.iter();
        let is_recorded = changes.any(|own| own.name == name && own.target() == to);
        if is_recorded && (!has(name) || to.is_some_and(has)) {
            return Ok(());
        }
        if !has(name) && !to.is_some_and(has) && !self.columns.is_empty() {
            return Err(self.unknown(name));
        }
        self.change_column(ColumnChange::new(name, to))
    }

    /// Applies a change and records it. A rename to an existing column merges the two.
    ///
    /// # Errors
    /// `INVALID_ALTER` if a setting depends on the column, or two columns cannot be merged. Nothing changes then.
    pub fn change_column(&mut self, mut change: ColumnChange) -> Result<()> {
        let (name, to) = (change.name.clone(), change.target().map(str::to_owned));
        if change.kind == ChangeKind::Added {
            self.column_changes.push(change);
            return Ok(());
        }
        let old = self.column(&name).cloned();
        let new = to.as_deref().and_then(|to| self.column(to)).cloned();
        let merged = old.as_ref().zip(new.as_ref());
        let only_renames = to.is_some() && merged.is_none();
        // A mirror's expectations read the source's field, which returns with another type.
        let is_retired = self.spec.source.format == SourceFormat::Postgres
            && to.as_ref().is_some_and(|to| to.contains(RETIRED));
        let setting = self.spec.pinned_by(&name, only_renames);
        if let Some(setting) = setting.filter(|own| !is_retired || *own != "expectations") {
            let action = if to.is_some() { "renamed" } else { "dropped" };
            return Err(self
                .unalterable(&format!(
                    "column {name} cannot be {action}: {setting} uses it"
                ))
                .with_hint(
                    "map another source field to it with source.columns, or create a new table",
                ));
        }
        let merged = merged.map(|(old, new)| self.merged(old, new)).transpose()?;
        if let (Some(merged), Some(to)) = (merged, &to) {
            self.columns.retain(|own| own.column.name != *to);
            let mut columns = self.columns.iter_mut();
            if let Some(own) = columns.find(|own| own.column.name == name) {
                *own = merged;
            }
            change.kind = ChangeKind::Merged(to.clone());
        }
        let names = self.columns.iter_mut().map(|own| &mut own.column.name);
        rename_in(names, &name, to.as_deref());
        self.columns.retain(|own| own.column.name != name);
        self.spec.replace_name(&name, to.as_deref());
        self.column_changes.push(change);
        Ok(())
    }

    /// The column that takes the values of two. A declared type wins over an inferred one.
    fn merged(&self, old: &ResolvedColumn, new: &ResolvedColumn) -> Result<ResolvedColumn> {
        let (from, to) = (&old.column, &new.column);
        let (old_type, new_type) = (from.data_type()?, to.data_type()?);
        let widens = types::widens_to(&old_type, &new_type);
        let is_plain = from.format.is_none() && from.scale.is_none() && from.encoding.is_none();
        let is_text = new_type == arrow::datatypes::DataType::Utf8;
        let converts = (new_type.is_integer() && old_type.is_numeric())
            || (new_type.is_floating() && old_type.is_numeric() && !old_type.is_integer())
            || (is_text && (old_type.is_numeric() || old_type.is_temporal()));
        let declares = |name| self.spec.declares(name);
        let column = if widens && (declares(&to.name) || !declares(&from.name)) {
            Some(to)
        } else {
            (!declares(&to.name) && (old_type == new_type || (is_plain && converts)))
                .then_some(from)
        };
        let has_leaves = matches!(old_type, arrow::datatypes::DataType::Struct(_))
            && !self.spec.ignore_null_updates.is_off();
        let is_pinned = self.spec.pinned_by(&to.name, false).is_some();
        let Some(column) = column.filter(|_| !has_leaves && !is_pinned) else {
            let message = format!(
                "column {} ({}) cannot be merged into the existing column {} ({})",
                from.name, from.type_name, to.name, to.type_name
            );
            return Err(self.unalterable(&message).with_hint(format!(
                "drop column {}, rename again, and resend the events that had the new name",
                to.name
            )));
        };
        Ok(ResolvedColumn {
            column: ColumnSpec {
                name: to.name.clone(),
                ..column.clone()
            },
            since: old.since.min(new.since),
        })
    }

    fn unalterable(&self, what: &str) -> Error {
        Error::new(
            Code::InvalidAlter,
            format!("table {}: {what}", self.spec.name),
        )
    }
}

/// Identifies a column across renames: its first name, with a suffix if another column had that name before.
#[must_use]
pub fn column_id<'a>(changes: &'a [ColumnChange], mut name: &'a str) -> String {
    for (position, change) in changes.iter().enumerate().rev() {
        match &change.kind {
            ChangeKind::Renamed(to) if to.eq_ignore_ascii_case(name) => name = &change.name,
            ChangeKind::Added => {}
            _ if change.name.eq_ignore_ascii_case(name) => {
                return format!("{}#{position}", name.to_ascii_lowercase());
            }
            _ => {}
        }
    }
    name.to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_keeps_its_id_through_a_swap_and_does_not_pass_it_on() {
        let changes = [
            ("a", Some("t")),
            ("b", Some("a")),
            ("t", Some("b")),
            ("c", None),
        ];
        let changes = changes.map(|(name, to)| ColumnChange::new(name, to));
        let ids = ["A", "b", "c", "d"].map(|name| column_id(&changes, name));
        assert_eq!(ids, ["b", "a", "c#3", "d"]);
    }
}
