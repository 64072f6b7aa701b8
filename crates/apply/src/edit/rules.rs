//! Which edits a table accepts.

use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::spec::{FeedMode, LatePolicy, ScdType, TableLayout, TableMode, TableSpec};
use tidegate_change::{Code, Error, Result};
use tidegate_index::is_said_twice;

use crate::table::TableView;

const SEND_EVENT: &str = "apply a change event with a later sequence instead";

/// Rejects a table whose rows cannot be edited.
pub(super) fn check_editable(spec: &TableSpec, layout: &TableLayout) -> Result<()> {
    let when = if spec.stored_as_scd_type == ScdType::Two {
        "on an SCD type 2 table"
    } else if layout.sequence_type.is_none() {
        "before the first batch has fixed the type of the sequence"
    } else {
        return Ok(());
    };
    Err(Error::new(
        Code::Unsupported,
        format!("table {}: DML is not supported {when}", spec.name),
    ))
}

/// Whether rows have no order between their versions, so that a deleted row leaves nothing behind.
#[must_use]
pub fn is_unsequenced(layout: &TableLayout, mode: TableMode) -> bool {
    match mode {
        TableMode::Append => true,
        TableMode::InsertOnly => layout.sequence_by == SequenceSource::None,
        TableMode::Cdc | TableMode::Snapshot => false,
    }
}

/// Whether edits need more of the stored rows than their keys. Without a sequence there is no hidden state to keep,
/// and an inferred feed drops rewrites of equal values by itself (R-C9).
#[must_use]
pub fn needs_stored_values(spec: &TableSpec) -> bool {
    spec.mode != TableMode::InsertOnly
        || spec.sequence_by.is_some()
        || spec.has_derived_sequence()
        || spec.change_data_feed == FeedMode::True
}

/// Whether edits need the visible values of stored rows only to detect an update that changes nothing. The edit can
/// then read them itself, and stop at the first difference.
#[must_use]
pub fn only_compares_stored_values(spec: &TableSpec) -> bool {
    spec.mode == TableMode::Append && spec.change_data_feed != FeedMode::True
}

fn keeps_tombstones(table: &TableView) -> bool {
    let spec = &table.resolved.spec;
    matches!(spec.mode, TableMode::Cdc | TableMode::Snapshot)
        && spec.stored_as_scd_type == ScdType::One
}

pub(super) fn check_delete(table: &TableView) -> Result<()> {
    if is_unsequenced(&table.layout, table.resolved.spec.mode) || keeps_tombstones(table) {
        return Ok(());
    }
    let message =
        "cannot delete rows or change keys: the table is sequenced but does not record deletes";
    Err(Error::new(Code::ForeignRewrite, message))
}

/// A row with a new key gets the lowest sequence, which must not fall below a truncate or the purge horizon.
pub(super) fn check_new_key(table: &TableView) -> Result<()> {
    let rejects_late = table.resolved.spec.late_after_retention == LatePolicy::Quarantine;
    let why = if !keeps_tombstones(table) {
        return Ok(());
    } else if table.is_truncated() {
        "its source truncated the table"
    } else if rejects_late && !table.progress.horizon.is_null() {
        "tombstones have expired"
    } else {
        return Ok(());
    };
    let message = format!("cannot insert into a sequenced table after {why}");
    Err(Error::new(Code::ForeignRewrite, message).with_hint(SEND_EVENT))
}

/// A statement cannot tell a stored hash from a plain value.
pub(super) fn check_unmasked(table: &TableView) -> Result<()> {
    if table.resolved.spec.mask.is_empty() {
        return Ok(());
    }
    let message = "cannot insert or update rows of a table with masks";
    Err(Error::new(Code::Unsupported, message).with_hint("apply change events instead"))
}

pub(super) fn deleted_key() -> Error {
    let message = "cannot insert a key that was deleted from a sequenced table";
    Error::new(Code::ForeignDuplicate, message).with_hint(SEND_EVENT)
}

pub(super) fn duplicate_key(table: &TableView) -> Error {
    let keys = table.resolved.spec.keys.join(", ");
    let message = format!("the statement would store two rows with the same primary key ({keys})");
    Error::new(Code::DuplicateKey, message)
        .with_hint("deduplicate the source, and use MERGE to update existing rows")
}

/// Names the table, and reports a key that the index received twice as a duplicate.
pub(super) fn explained(table: &TableView, error: Error) -> Error {
    let error = if is_said_twice(&error) {
        duplicate_key(table)
    } else {
        error
    };
    error.context(format!("table {}", table.resolved.spec.name))
}
