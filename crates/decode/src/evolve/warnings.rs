//! Warnings about changes to the source's columns, with the commands that resolve them.

use std::collections::HashSet;

use serde_json::Value;
use tidegate_change::quoting::{shell_option, shell_word};
use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{
    ChangeKind, ColumnChange, ResolvedSpec, SchemaEvolution, SourceFormat, TableMode,
};
use tidegate_change::{Error, TableSpec, Warning, WarningCode};

use super::statement::TableChange;
use crate::findings::Findings;

const NEW_KEY: &str = "create a table with the new key, and snapshot the source again";
pub(super) const SNAPSHOT_AGAIN: &str = "continue, and then take a new snapshot with `source.on_resnapshot: sync`, which replaces all rows";

impl Findings {
    /// The warnings of a batch that settled on `after`. `before` is the stored spec, or None in the first batch.
    #[must_use]
    pub fn column_warnings(
        &self,
        before: Option<&ResolvedSpec>,
        after: &ResolvedSpec,
        latest_ms: Option<i64>,
    ) -> Vec<Warning> {
        let mut warnings = match self.ddl.columns.is_empty() {
            true => Vec::new(),
            false => self.walk_ddl(after, latest_ms).1,
        };
        warnings.extend(self.fill_warnings(after));
        warnings.extend(self.memory_warnings(after));
        let Some(before) = before else {
            warnings.extend(self.renames_within(after));
            return warnings;
        };
        let changes = after.column_changes.get(before.column_changes.len()..);
        let changes = changes.unwrap_or_default();
        warnings.extend(changes.iter().map(followed));
        warnings.extend(self.text_warnings(before));
        let names = before.columns.iter().map(|own| own.column.name.as_str());
        let known: HashSet<&str> = names
            .filter_map(|name| ColumnChange::follow(changes, name))
            .collect();
        let (old, mut new): (Vec<_>, Vec<_>) = stored_columns(after)
            .into_iter()
            .partition(|own| known.contains(own.column.name.as_str()));
        if after.spec.source.format == SourceFormat::Postgres {
            // A mirror sends a new column together with all rows.
            new.clear();
        }
        warnings.extend(new.iter().map(|own| added(after, own)));
        let mut appeared: Vec<&str> = new.iter().map(|own| own.column.name.as_str()).collect();
        let is_frozen = after.spec.schema_evolution == SchemaEvolution::None;
        for field in self.fields.iter().filter(|own| own.data_type().is_some()) {
            let name = field.name.as_str();
            if !after.is_dropped(name) {
                // Flat JSON may lack a field in every batch.
                appeared.extend((is_frozen && self.has_fixed_fields).then_some(name));
            } else if !is_frozen && !self.announces(name) {
                warnings.push(ignored(after, name));
            }
        }
        let vanished = old.iter().map(|own| own.column.name.as_str());
        for from in vanished.filter(|name| self.lacking.contains(*name)) {
            warnings.extend(appeared.iter().map(|to| possible_rename(after, from, to)));
            // Other formats may omit a column that the source still has.
            let is_complete =
                after.spec.source.format == SourceFormat::Debezium || self.unlisted.contains(from);
            if appeared.is_empty() && is_complete {
                warnings.push(possible_drop(after, from));
            }
        }
        warnings
    }

    /// The possible renames in a table's first batch, whose first event stands for the columns before.
    fn renames_within(&self, spec: &ResolvedSpec) -> Vec<Warning> {
        // Flat JSON may lack a field in any event.
        let Some(first) = self
            .lacking_first
            .as_ref()
            .filter(|_| self.has_fixed_fields)
        else {
            return Vec::new();
        };
        // A default hides whether the first event had the column.
        let columns = stored_columns(spec).into_iter().map(|own| &own.column);
        let names = columns
            .filter(|own| own.default.is_none())
            .map(|own| &own.name);
        let lacking = names.filter(|name| self.lacking.contains(*name));
        let (mut later, vanished): (Vec<_>, Vec<_>) =
            lacking.partition(|name| first.contains(*name));
        // A declared column may never have appeared.
        let declared = spec.spec.declared_names();
        later.retain(|name| !declared.contains(name.as_str()));
        let renames = vanished
            .iter()
            .flat_map(|from| later.iter().map(move |to| possible_rename(spec, from, to)));
        renames.collect()
    }
}

/// The source's columns that the table stores.
fn stored_columns(spec: &ResolvedSpec) -> Vec<&ResolvedColumn> {
    let table = &spec.spec;
    let is_stored = |own: &&ResolvedColumn| {
        let name = &own.column.name;
        (table.column_list.as_ref()).is_none_or(|list| list.contains(name))
            && !table
                .except_column_list
                .iter()
                .flatten()
                .any(|own| own == name)
            && !table
                .source
                .metadata_columns
                .values()
                .any(|own| own == name)
    };
    spec.columns.iter().filter(is_stored).collect()
}

/// A `table alter` command that a shell accepts.
fn command(spec: &ResolvedSpec, flag: &str, arguments: &[&str]) -> String {
    let arguments = Vec::from_iter(arguments.iter().copied().map(shell_word)).join(" ");
    format!(
        "`tidegate table alter {} --{flag} {arguments}`",
        spec.spec.name
    )
}

fn added(spec: &ResolvedSpec, own: &ResolvedColumn) -> Warning {
    let name = &own.column.name;
    let message = match own.column.default {
        Some(_) => "added from the source, and existing rows got the source's default; if the source \
                    computed their values, take a new snapshot"
            .to_owned(),
        // Such rows have set the column to NULL (R-N5), so a default would not fill them.
        None if spec.spec.json_authors_future_columns() => {
            "added from the source, and NULL in existing rows; if the source gave them a default, resend them or \
             set it with SQL UPDATE"
                .to_owned()
        }
        None => format!(
            "added from the source, and NULL in existing rows; if the source gave them a default, run {}",
            command(spec, "set-default", &[name, "VALUE"])
        ),
    };
    Warning::new(WarningCode::NewColumn, message).in_column(name)
}

fn possible_rename(spec: &ResolvedSpec, from: &str, to: &str) -> Warning {
    let message = format!(
        "missing from events as the field {to} appears; if the source renamed it, run {}",
        command(spec, "rename-column", &[from, to])
    );
    Warning::new(WarningCode::PossibleRename, message).in_column(from)
}

fn possible_drop(spec: &ResolvedSpec, name: &str) -> Warning {
    let source = if spec.spec.is_merged() {
        "every source table has"
    } else {
        "the source"
    };
    let message = format!(
        "missing from events, while other rows keep its values; this is harmless if the events are older than the \
         column, but if {source} dropped it, run {}",
        command(spec, "drop-column", &[name])
    );
    Warning::new(WarningCode::PossibleDrop, message).in_column(name)
}

fn ignored(spec: &ResolvedSpec, name: &str) -> Warning {
    let message = format!(
        "was dropped, so its values in events are ignored; to store them run {}, or set schema_evolution: none to \
         ignore them silently",
        command(spec, "add-column", &[name, "TYPE"])
    );
    Warning::new(WarningCode::DroppedColumn, message).in_column(name)
}

fn followed(change: &ColumnChange) -> Warning {
    let message = match (change.target(), &change.kind) {
        (Some(to), _) => format!("renamed to {to} as in the source; update specs and queries"),
        (None, ChangeKind::Added) => {
            "the source uses this name again, so it is a new column; if events with the \
                                      new column arrived before this record, take a new snapshot"
                .to_owned()
        }
        (None, _) => "dropped as in the source; update specs and queries".to_owned(),
    };
    Warning::new(WarningCode::ColumnChanged, message).in_column(&change.name)
}

fn described(change: &ColumnChange) -> String {
    match (change.target(), &change.kind) {
        (Some(to), _) => format!("the source renamed it to {to}"),
        (None, ChangeKind::Added) => "the source added it again".to_owned(),
        (None, _) => "the source dropped it".to_owned(),
    }
}

pub(super) fn not_applied(spec: &ResolvedSpec, change: &ColumnChange, reason: &str) -> Warning {
    let name = change.name.as_str();
    let command = match (change.target(), &change.kind) {
        (Some(to), _) => command(spec, "rename-column", &[name, to]),
        (None, ChangeKind::Added) => command(spec, "add-column", &[name, "TYPE"]),
        (None, _) => command(spec, "drop-column", &[name]),
    };
    let what = described(change);
    Warning::new(
        WarningCode::DdlNotApplied,
        format!("{what}, but {reason}; to follow the source, run {command}"),
    )
}

pub(super) fn not_filled(spec: &ResolvedSpec, name: &str) -> Warning {
    let message = format!(
        "the source added it with a value in existing rows, which they lack here; for a constant run {} once the \
         table has the column, otherwise take a new snapshot",
        command(spec, "set-default", &[name, "VALUE"])
    );
    Warning::new(WarningCode::DdlNotApplied, message).in_column(name)
}

/// `is_damage` says that the change is certain to concern the table's rows, and `sequence` orders it if that is known.
pub(super) fn table_changed(
    change: TableChange,
    is_damage: bool,
    sequence: Option<&Value>,
    spec: &TableSpec,
) -> Option<Warning> {
    let message = match change {
        TableChange::Created => return None,
        TableChange::KeyExtended if is_damage => return Some(key_extended()),
        TableChange::KeyReplaced if is_damage => {
            let cause = "the source has another primary key, so rows that share this table's `keys` would replace each other";
            return Some(Warning::new(WarningCode::KeyExtended, cause).with_remedy(NEW_KEY));
        }
        TableChange::Replaced => {
            "another table took the source table's name, which sends no row events"
        }
        TableChange::Dropped => {
            "the source table was dropped, and its rows remain here until the source creates it again; otherwise drop \
             this table"
        }
        TableChange::Renamed | TableChange::RenamedTo => {
            "the source table was renamed or replaced; add its new name to source.table or to the pipeline's `match`, \
             and resync with a snapshot if another table took its name"
        }
        TableChange::Truncated => {
            "a source table was truncated or created again, and this table cannot tell which of its rows are gone"
        }
        TableChange::Key | TableChange::KeyExtended | TableChange::KeyReplaced => {
            "the source table's primary key changed; if this table's `keys` are no longer unique, create a table with \
             the new key, and snapshot the source again"
        }
        TableChange::Converted => {
            "the source changed a column's type, which sends no row events; if that rounded or converted values, \
             resync with a snapshot"
        }
        TableChange::Partitions => {
            "partitions of the source table were truncated, dropped or exchanged, which sends no row events"
        }
    };
    let warning = |code| Warning::new(code, message);
    let removes_rows = matches!(
        change,
        TableChange::Truncated | TableChange::Partitions | TableChange::Replaced
    );
    if !removes_rows {
        return Some(warning(WarningCode::SourceDdl));
    }
    let code = if is_damage {
        WarningCode::RowsRemain
    } else {
        WarningCode::SourceDdl
    };
    let keep = "or set on_truncate: ignore to keep the rows";
    if spec.mode != TableMode::Cdc {
        let remedy = format!("load a new table from a new snapshot, {keep}");
        return Some(warning(code).with_remedy(remedy));
    }
    // At an earlier position, the events in between would bring their rows back.
    let position = sequence.map_or_else(
        || "a --snapshot-position after this change".to_owned(),
        |sequence| {
            format!(
                "`{}`",
                shell_option("--snapshot-position", &sequence.to_string())
            )
        },
    );
    let rows = if spec.is_merged() {
        "the rows of the dump's source tables that it lacks"
    } else {
        "every row that the dump lacks, whatever its source table"
    };
    Some(warning(code).with_remedy(format!(
        "resync the table by applying a new dump with {position}, which deletes {rows}; {keep}"
    )))
}

pub(super) fn key_extended() -> Warning {
    let cause = "the source's primary key gained a column, so rows that share this table's `keys` replace each other";
    Warning::new(WarningCode::KeyExtended, cause).with_remedy(NEW_KEY)
}

pub(super) fn second_source(first: &str, second: &str) -> Warning {
    let cause = format!(
        "its events follow those of {first}, and replace that table's rows if they have equal keys"
    );
    Warning::new(WarningCode::SecondSource, cause)
        .with_remedy("set source.table to one of them, which skips the events of the other, or list both if they are one table")
        .about(second)
        .at(second)
}

/// The command that adds a field as a column, with its inferred type if it has had a value.
fn adding(spec: &ResolvedSpec, name: &str) -> String {
    let type_name = spec
        .column(name)
        .map_or("TYPE", |own| &own.column.type_name);
    command(spec, "add-column", &[name, type_name])
}

/// `old` are the table's columns before the batch. A table without any can rename a column, but cannot add one.
pub(super) fn column_replaced(spec: &ResolvedSpec, from: &str, to: &str, old: &[&str]) -> Warning {
    let mut commands = command(spec, "rename-column", &[from, to]);
    if !old.is_empty() {
        if !old.contains(&from) {
            commands = format!("{} and {commands}", adding(spec, from));
        }
        commands = format!(
            "{commands}; if {to} is another column, run {}",
            adding(spec, to)
        );
    }
    let cause = format!("the new field {to} has taken its position");
    Warning::new(WarningCode::ColumnSplit, cause)
        .with_remedy(format!("if the source renamed it, run {commands}"))
        .in_column(from)
}

pub(super) fn column_respelled(spec: &ResolvedSpec, from: &str, to: &str) -> Warning {
    let remedy = match spec.spec.declares(from) {
        true => format!("set `source.columns: {{{to:?}: {from:?}}}`"),
        false => format!("run {}", command(spec, "rename-column", &[from, to])),
    };
    let cause = format!("missing from the source, which has the new field {to}");
    let remedy = format!(
        "if they are the same, {remedy}; otherwise run {}",
        adding(spec, to)
    );
    Warning::new(WarningCode::ColumnSplit, cause)
        .with_remedy(remedy)
        .in_column(from)
}

pub(super) fn refused(change: &ColumnChange, error: &Error) -> Warning {
    let (what, hint) = (described(change), error.hint().unwrap_or_default());
    Warning::new(
        WarningCode::DdlNotApplied,
        format!("{what}, but {error}; {hint}"),
    )
}

pub(super) fn predates_reuse() -> Warning {
    let message = "events arrived that are older than the source's reuse of this name, so rows may have the earlier \
                   column's values under it; unless this is a replay, take a new snapshot";
    Warning::new(WarningCode::DdlNotApplied, message)
}

pub(super) fn too_many_waiting() -> Warning {
    let message = "too many column changes arrived before the table's first rows, so some were skipped; if older \
                   rows arrive, take a new snapshot";
    Warning::new(WarningCode::DdlNotApplied, message)
}

/// `has_earlier_rows` says that some rows are known to be older than the change.
pub(super) fn name_reused(has_earlier_rows: bool) -> Warning {
    let cause = "the source gave this name to another column within one batch, so earlier rows keep the first \
                 column's values under it";
    let code = if has_earlier_rows {
        WarningCode::ColumnReused
    } else {
        WarningCode::DdlNotApplied
    };
    Warning::new(code, cause).with_remedy(SNAPSHOT_AGAIN)
}
