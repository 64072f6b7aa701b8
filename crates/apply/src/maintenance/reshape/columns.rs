//! What each column of the new spec is made of.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use tidegate_change::history::HistoryLayout;
use tidegate_change::spec::layout::{ColumnRole, TableColumn};
use tidegate_change::spec::{ColumnChange, ColumnSpec, Mask, ResolvedSpec, TableLayout, TableMode};
use tidegate_change::{Code, Error, Result, hidden, json, types};
use tidegate_privacy::masks::Masks;

use super::readers::ReaderFix;
use crate::read::privacy::masks::load_masks;

/// A stored column after the change.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) name: String,
    /// The columns that supply its values, latest first. A new column has none, and a merged one several.
    pub(super) sources: Vec<TableColumn>,
    /// The value of rows in which no event set it.
    pub(super) default: Option<ArrayRef>,
    /// The mask that its stored values do not have yet.
    pub(super) new_mask: Option<Mask>,
    /// Whether it is a mirrored number that gets another type.
    pub(super) converts_number: bool,
}

/// The columns before and after a change.
#[derive(Debug)]
pub(crate) struct ColumnPlan {
    pub(super) before: TableLayout,
    /// The spec to store.
    pub(crate) resolved: ResolvedSpec,
    pub(super) targets: Vec<Target>,
    changes_format: bool,
    /// Whether a sequence of text gets a type that compares by value.
    pub(super) converts_sequence: bool,
    /// Whether every file is rewritten, so that no deleted row or dropped column keeps hidden values.
    pub(super) is_hiding: bool,
    /// Set if a column has a new mask.
    masks: Option<Masks>,
    /// The commit timestamps that a history table gains, each with the sequence column that it dates.
    pub(super) new_times: Vec<(String, String)>,
}

impl Target {
    pub(super) fn changes_values(&self) -> bool {
        self.default.is_some() || self.sources.len() > 1
    }
}

impl ColumnPlan {
    /// None if the stored rows are right as they are.
    pub(super) fn between(
        before: &ResolvedSpec,
        after: &ResolvedSpec,
        is_hiding: bool,
        reader_fix: Option<ReaderFix>,
    ) -> Result<Option<Self>> {
        let changes = after.column_changes.get(before.column_changes.len()..);
        let changes = changes.unwrap_or_default();
        let has_default = after.columns.iter().any(|own| own.column.default.is_some());
        let converted = converted_numbers(before, after, changes)?;
        let converts_sequence = converts_sequence(before, after)?;
        let changes_format = is_hiding
            || reader_fix.is_some()
            || converts_sequence
            || !converted.is_empty()
            || changes_file_format(before, after)
            || converts_inferred(before, after, changes)?;
        let new_times = new_times(before, after);
        let is_same = changes.is_empty() && !has_default && !changes_format && new_times.is_empty();
        if before.columns.is_empty() || is_same {
            return Ok(None);
        }
        let mut plan = Self {
            before: before.layout()?,
            resolved: after.clone(),
            targets: Vec::new(),
            changes_format,
            converts_sequence,
            is_hiding,
            masks: None,
            new_times,
        };
        let stored = &plan.before.columns;
        let successor =
            |own: &TableColumn| ColumnChange::follow(changes, &own.name).map(String::from);
        let old_masks = before.masks();
        let new_masks = after.masks();
        for column in after.layout()?.columns {
            let sources = stored.iter().rev().cloned();
            let mut sources: Vec<_> = sources
                .filter(|own| successor(own).as_ref() == Some(&column.name))
                .collect();
            sources.sort_by_key(|own| Reverse(own.since));
            check_masks(before, &sources)?;
            let default = new_default(before, after, &column, &sources)?;
            if default.is_some() {
                // Every row sets the column from now on.
                plan.resolved.columns[column.source].since = 0;
            }
            let mask = new_masks.get(&column.name.to_lowercase());
            let lacks_mask =
                |source: &TableColumn| old_masks.get(&source.name.to_lowercase()) != mask;
            let new_mask = mask.copied().filter(|_| sources.iter().any(lacks_mask));
            if new_mask.is_some() {
                check_maskable(after, &column)?;
                plan.masks = load_masks(after)?;
            }
            plan.targets.push(Target {
                converts_number: converted.contains(&column.name),
                new_mask,
                name: column.name,
                sources,
                default,
            });
        }
        let moves = |own: &TableColumn| successor(own).as_ref() != Some(&own.name);
        let is_needed = stored.iter().any(moves) || plan.changes_values() || changes_format;
        Ok(is_needed.then_some(plan))
    }

    /// Whether rows change for the change feed, and not only the names of their columns.
    pub(super) fn changes_values(&self) -> bool {
        self.targets.iter().any(Target::changes_values)
            || !self.new_times.is_empty()
            || self.masks.is_some()
    }

    /// The stored values of a column under its new mask, if it has one.
    pub(crate) fn masked(&self, name: &str, values: &ArrayRef) -> Result<ArrayRef> {
        let is_new = |target: &Target| target.new_mask.is_some() && target.name == name;
        match &self.masks {
            Some(masks) if self.targets.iter().any(is_new) => masks.column(name, values),
            _ => Ok(Arc::clone(values)),
        }
    }

    /// The stored columns that are renamed, dropped or merged into another.
    pub(super) fn moved(&self) -> Vec<&str> {
        let stays = |name: &str| {
            let mut targets = self.targets.iter();
            targets.any(|target| {
                target.name == name && target.sources.iter().any(|source| source.name == name)
            })
        };
        let names = self
            .before
            .columns
            .iter()
            .map(|column| column.name.as_str());
        names.filter(|name| !stays(name)).collect()
    }

    /// Whether only names change, so that column mapping can spare the files. The digests of a snapshot table's rows
    /// include the names.
    pub(super) fn changes_only_names(&self) -> bool {
        !self.changes_values()
            && !self.changes_format
            && self.resolved.spec.mode != TableMode::Snapshot
    }

    /// Whether a column is dropped, set to NULL or merged into another.
    pub(super) fn removes_columns(&self) -> bool {
        let kept = self
            .targets
            .iter()
            .filter(|own| !own.sources.is_empty() && own.new_mask != Some(Mask::Null));
        kept.count() < self.before.columns.len()
    }

    /// Whether state files hold a column that changes: all have the key and sequences, and those of SCD 2 whole rows.
    pub(super) fn changes_states(&self) -> bool {
        let keys = self.before.keys.iter();
        let keys = keys.map(|at| &self.before.columns[*at].name);
        self.is_hiding
            || self.converts_sequence
            || self.before.history.is_some()
            || keys.ne(&self.resolved.spec.keys)
    }
}

fn new_times(before: &ResolvedSpec, after: &ResolvedSpec) -> Vec<(String, String)> {
    match HistoryLayout::of(&after.spec) {
        Some(HistoryLayout {
            start,
            end,
            times: Some((start_time, end_time)),
            ..
        }) if after.spec.gains_commit_times(&before.spec) => vec![
            (start_time, start),
            (end_time, end),
            (hidden::COMMIT_TIME.into(), hidden::SEQUENCE.into()),
        ],
        _ => Vec::new(),
    }
}

fn converts_sequence(before: &ResolvedSpec, after: &ResolvedSpec) -> Result<bool> {
    if before.sequence_type == after.sequence_type || after.spec.sequence_by.is_none() {
        return Ok(false);
    }
    // A table whose sequence column is not known yet has no sequence to convert.
    let from = before.layout().ok().and_then(|layout| layout.sequence_type);
    let types = from.zip(after.layout()?.sequence_type);
    Ok(types.is_some_and(|(from, to)| types::has_leaf_change(&from, &to, types::is_text_to_typed)))
}

/// Whether a stored long becomes a double, or a string gets another type, which no reader converts by itself.
fn converts_inferred(
    before: &ResolvedSpec,
    after: &ResolvedSpec,
    changes: &[ColumnChange],
) -> Result<bool> {
    for old in before.columns.iter().map(|known| &known.column) {
        let new = ColumnChange::follow(changes, &old.name).and_then(|name| after.column(name));
        if let Some(new) = new.filter(|new| new.column.type_name != old.type_name)
            && !before.spec.excludes(&old.name)
            && types::has_leaf_change(
                &old.data_type()?,
                &new.column.data_type()?,
                types::is_inferred_again,
            )
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The mirrored numbers that get another type, by their new names.
fn converted_numbers(
    before: &ResolvedSpec,
    after: &ResolvedSpec,
    changes: &[ColumnChange],
) -> Result<Vec<String>> {
    let spec = &after.spec;
    let mut names = Vec::new();
    for old in before.columns.iter().map(|known| &known.column) {
        let new = ColumnChange::follow(changes, &old.name).and_then(|name| after.column(name));
        let Some(new) = new.map(|known| &known.column) else {
            continue;
        };
        let name = &new.name;
        if new.type_name == old.type_name
            || !spec.converts_number(name, &old.data_type()?, &new.data_type()?)
        {
            continue;
        }
        // Their values decide where a row is stored, and the hashes of erased keys.
        if spec.keys.contains(name) || spec.partition_by.contains(name) {
            let message = format!(
                "table {}: column {name} is a key or partition column, its type cannot change",
                spec.name
            );
            return Err(Error::new(Code::InvalidAlter, message));
        }
        names.push(name.clone());
    }
    Ok(names)
}

/// Whether Iceberg readers, or Delta readers after them, need the same rows in new files.
fn changes_file_format(before: &ResolvedSpec, after: &ResolvedSpec) -> bool {
    let is_widened_float = |old: &ColumnSpec| {
        let new = after.column(&old.name).map(|new| new.column.data_type());
        let (Ok(old), Some(Ok(new))) = (old.data_type(), new) else {
            return false;
        };
        types::has_leaf_change(&old, &new, |from, to| {
            *from == DataType::Float32 && *to == DataType::Float64
        })
    };
    match (before.spec.iceberg, after.spec.iceberg) {
        (false, false) => false,
        // Iceberg needs field ids in every file.
        (false, true) => true,
        // It also has other partition directories, which Polars cannot mix.
        (true, false) => !after.spec.partition_by.is_empty(),
        // DuckDB and PyIceberg round a filter's value to the type in the file, and then miss rows.
        (true, true) => before
            .columns
            .iter()
            .any(|own| is_widened_float(&own.column)),
    }
}

/// Masking a key would change the order of the files, and the hashes of erased keys.
fn check_maskable(after: &ResolvedSpec, column: &TableColumn) -> Result<()> {
    if !matches!(column.role, ColumnRole::Key(_)) {
        return Ok(());
    }
    let message = format!(
        "table {}: the key column {} holds clear values, so it cannot get a mask",
        after.spec.name, column.name
    );
    Err(Error::new(Code::InvalidAlter, message)
        .with_hint("create a new table that masks it, and reload the data"))
}

/// A merged column cannot hold both masked and plain values.
fn check_masks(before: &ResolvedSpec, sources: &[TableColumn]) -> Result<()> {
    let [first, second, ..] = sources else {
        return Ok(());
    };
    let masks = before.masks();
    if masks.get(&first.name.to_lowercase()) == masks.get(&second.name.to_lowercase()) {
        return Ok(());
    }
    let (table, first, second) = (&before.spec.name, &first.name, &second.name);
    let message = format!(
        "table {table}: columns {first} and {second} have different masks, so they cannot be merged"
    );
    Err(Error::new(Code::InvalidAlter, message)
        .with_hint("create a new table that masks both, and reload the data"))
}

/// The default of a column that had none. Filling keys or partition columns would move rows.
fn new_default(
    before: &ResolvedSpec,
    after: &ResolvedSpec,
    column: &TableColumn,
    sources: &[TableColumn],
) -> Result<Option<ArrayRef>> {
    let had_default = |own: &TableColumn| before.columns[own.source].column.default.is_some();
    let is_fixed =
        matches!(column.role, ColumnRole::Key(_)) || after.spec.partition_by.contains(&column.name);
    let default = after.columns[column.source].column.default.as_ref();
    let default = default.filter(|_| !is_fixed && !sources.iter().any(had_default));
    let context = format!(
        "table {}: default of column {}",
        after.spec.name, column.name
    );
    let Some(default) = default else {
        return Ok(None);
    };
    let value = json::scalar(&column.data_type, default).map_err(|e| e.context(context))?;
    match load_masks(after)? {
        Some(masks) => masks.column(&column.name, &value).map(Some),
        None => Ok(Some(value)),
    }
}
