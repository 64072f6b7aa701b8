//! What an existing table's spec may change to.
//!
//! Columns may be added, widened, renamed and dropped; retention, policies, the source's format and options, the feed mode,
//! the number of buckets (by doubling), the column list (by addition) and upkeep may change. Everything that
//! gives stored rows their meaning may not: keys, sequence, types, conditions, partial-update options.

use super::layout::ResolvedColumn;
use super::{Buckets, ColumnSpec, HideRequest, HistoryColumns, OneOrMany, ResolvedSpec, TableSpec};
use crate::{Code, Error, Result, types};

/// The resolved spec of a table under a new spec.
///
/// # Errors
/// `INVALID_ALTER` that names the field which may not change, or what is wrong with the new spec.
pub fn alter(stored: &ResolvedSpec, mut new: TableSpec) -> Result<ResolvedSpec> {
    new.dialect = new.dialect.or(stored.spec.dialect);
    new.source.epoch = new.source.epoch.max(stored.spec.source.epoch);
    if !new.gains_commit_times(&stored.spec)
        && let Some(columns) = &mut new.history_columns
    {
        columns.times_since_ms = stored.spec.times_since_ms();
    }
    let mut stored = stored.clone();
    // The new rules decide whether a column may be renamed or dropped.
    stored.spec.expectations.clone_from(&new.expectations);
    // First, so that dropping a key is reported as such.
    for (name, to) in new.clone().take_column_changes() {
        stored.request(&name, to.as_deref())?;
    }
    let stored = &stored;
    new.validate()?;
    new.take_column_changes();
    check_fixed(&stored.spec, &new)?;
    new.inherit_guards(stored);
    let names = stored
        .columns
        .iter()
        .map(|known| known.column.name.as_str());
    new.inherit_marks(&stored.spec, names);
    let explained = |error: Error, new: &TableSpec| match HideRequest::between(stored, new) {
        Some(request) => error.with_hint(request.hint(&new.name)),
        None => error,
    };
    check_exclusions(stored, &new).map_err(|error| explained(error, &new))?;
    check_buckets(&stored.spec, &new)?;
    check_column_lists(stored, &new).map_err(|error| explained(error, &new))?;
    let (columns, changed) = merge_columns(stored, &new)?;
    let schema_number = stored.schema_number + u32::from(changed);
    let mut resolved = ResolvedSpec {
        revision: stored.revision,
        spec: new,
        columns,
        sequence_type: stored.sequence_type.clone(),
        schema_number,
        column_changes: stored.column_changes.clone(),
        empty_fields: stored.empty_fields.clone(),
    };
    resolved.confine_new_masks(stored);
    check_masks(stored, &resolved).map_err(|error| explained(error, &resolved.spec))?;
    if !resolved.columns.is_empty() {
        resolved.layout()?;
    }
    Ok(resolved)
}

fn refused(spec: &TableSpec, what: &str) -> Error {
    Error::new(Code::InvalidAlter, format!("table {}: {what}", spec.name))
        .with_hint("create a new table with this spec and reload the data")
}

fn check_fixed(old: &TableSpec, new: &TableSpec) -> Result<()> {
    let moved = new.location.is_some() && new.location != old.location;
    let has_conditions = old.apply_as_deletes.is_some() || old.apply_as_truncates.is_some();
    let fixed = [
        ("dialect", has_conditions && old.dialect != new.dialect),
        ("name", old.name != new.name),
        ("location", moved),
        ("keys", old.keys != new.keys),
        (
            "sequence_by",
            names_of(old) != names_of(new) || is_list(old) != is_list(new),
        ),
        (
            "apply_as_deletes",
            old.apply_as_deletes != new.apply_as_deletes,
        ),
        (
            "apply_as_truncates",
            old.apply_as_truncates != new.apply_as_truncates,
        ),
        (
            "stored_as_scd_type",
            old.stored_as_scd_type != new.stored_as_scd_type,
        ),
        (
            "track_history_column_list",
            old.track_history_column_list != new.track_history_column_list,
        ),
        (
            "track_history_except_column_list",
            old.track_history_except_column_list != new.track_history_except_column_list,
        ),
        (
            "ignore_null_updates",
            old.ignore_null_updates != new.ignore_null_updates,
        ),
        (
            "columns_to_update",
            old.columns_to_update != new.columns_to_update,
        ),
        ("absent_fields", old.absent_fields != new.absent_fields),
        ("delete_mode", old.delete_mode != new.delete_mode),
        ("mode", old.mode != new.mode),
        (
            "snapshot_version_type",
            old.snapshot_version_type != new.snapshot_version_type,
        ),
        (
            "history_columns",
            old.history_columns != new.history_columns && !only_gains_commit_times(old, new),
        ),
        (
            "column_mapping",
            !old.column_mapping.is_off() && new.column_mapping.is_off(),
        ),
        ("partition_by", old.partition_by != new.partition_by),
        ("event_time", old.event_time != new.event_time),
        (
            "a generated column",
            old.generated_columns().ne(new.generated_columns()),
        ),
    ];
    match fixed.iter().find(|(_, changed)| *changed) {
        Some((field, _)) => Err(refused(old, &format!("{field} cannot change"))),
        None => Ok(()),
    }
}

/// With `open_end` that is not possible, because the value would move from `end` to `end_time`.
fn only_gains_commit_times(old: &TableSpec, new: &TableSpec) -> bool {
    let without_times = HistoryColumns {
        start_time: None,
        end_time: None,
        times_since_ms: None,
        ..new.history_columns.clone().unwrap_or_default()
    };
    new.gains_commit_times(old)
        && without_times.open_end.is_none()
        && without_times == old.history_columns.clone().unwrap_or_default()
}

fn names_of(spec: &TableSpec) -> Option<&[String]> {
    spec.sequence_by.as_ref().map(OneOrMany::names)
}

/// A list of one column is a STRUCT, which is another type than the column.
fn is_list(spec: &TableSpec) -> bool {
    matches!(spec.sequence_by, Some(OneOrMany::Many(_)))
}

/// A column cannot hold both masked and plain values.
fn check_masks(stored: &ResolvedSpec, new: &ResolvedSpec) -> Result<()> {
    let (before, after) = (stored.masks(), new.masks());
    let mut names = stored
        .columns
        .iter()
        .map(|own| own.column.name.to_lowercase());
    match names.find(|name| before.get(name) != after.get(name)) {
        Some(name) => Err(refused(
            &stored.spec,
            &format!("the mask of the existing column {name} cannot change"),
        )),
        None => Ok(()),
    }
}

fn check_buckets(old: &TableSpec, new: &TableSpec) -> Result<()> {
    let (before, after) = (old.buckets.count(), new.buckets.count());
    let doubled = after >= before && after.is_multiple_of(before);
    if old.buckets == new.buckets || doubled || new.buckets == Buckets::Auto {
        return Ok(());
    }
    Err(refused(old, "buckets can only be doubled"))
}

/// The list can gain only names that no column has yet.
fn check_exclusions(stored: &ResolvedSpec, new: &TableSpec) -> Result<()> {
    let is_added = |name: &String| stored.find_column(name).is_none();
    // Without a list, that column is excluded implicitly.
    let is_update_list = |name: &String| new.columns_to_update.as_ref() == Some(name);
    match (&stored.spec.except_column_list, &new.except_column_list) {
        (None, None) => Ok(()),
        (None, Some(after))
            if after
                .iter()
                .all(|name| is_added(name) || is_update_list(name))
                && new
                    .columns_to_update
                    .iter()
                    .all(|name| after.contains(name)) =>
        {
            Ok(())
        }
        (Some(_), None) if lists_stored_columns(stored, new) => Ok(()),
        (Some(before), Some(after))
            if before.iter().all(|name| after.contains(name))
                && after
                    .iter()
                    .all(|name| before.contains(name) || is_added(name)) =>
        {
            Ok(())
        }
        _ => Err(refused(&stored.spec, "except_column_list cannot change")),
    }
}

/// Whether a table with hidden columns gets a `column_list` that selects the columns that it stores.
fn lists_stored_columns(stored: &ResolvedSpec, new: &TableSpec) -> bool {
    let mut names = stored.columns.iter().map(|known| &known.column.name);
    new.column_list.is_some()
        && new.hides_columns()
        && new.columns_to_update.is_none()
        && names.all(|name| new.excludes(name) == stored.spec.excludes(name))
}

fn check_column_lists(stored: &ResolvedSpec, new: &TableSpec) -> Result<()> {
    let old = &stored.spec;
    match (&old.column_list, &new.column_list) {
        (None, None) => Ok(()),
        (None, Some(_)) if lists_stored_columns(stored, new) => Ok(()),
        (Some(before), Some(after)) => match before.iter().find(|name| !after.contains(name)) {
            None => Ok(()),
            Some(name) => Err(refused(
                old,
                &format!("column_list cannot drop column {name}"),
            )),
        },
        _ => Err(refused(old, "column_list can only gain columns")),
    }
}

/// The columns under the new spec, and whether rows must say from now on which schema they were written under.
fn merge_columns(stored: &ResolvedSpec, new: &TableSpec) -> Result<(Vec<ResolvedColumn>, bool)> {
    let next = stored.schema_number + 1;
    let mut columns = stored.columns.clone();
    let mut changed = false;
    let declared = new.schema.as_deref().unwrap_or_default();
    check_none_lost(stored, new, declared)?;
    for column in declared {
        match columns
            .iter_mut()
            .find(|known| known.column.name == column.name)
        {
            Some(known) if converts_number(new, &known.column, column)? => {
                known.column = column.clone();
                changed = true;
            }
            Some(known) => changed |= change_column(&stored.spec, &mut known.column, column)?,
            None => {
                let names_other_case = columns
                    .iter()
                    .any(|known| known.column.name.eq_ignore_ascii_case(&column.name));
                if names_other_case {
                    let what = format!(
                        "column {} differs from an existing column only by case",
                        column.name
                    );
                    return Err(refused(&stored.spec, &what));
                }
                columns.push(ResolvedColumn {
                    column: column.clone(),
                    since: next,
                });
                changed = true;
            }
        }
    }
    // A column that the list gains begins with this schema: older rows do not author it.
    if let (Some(before), Some(after)) = (&stored.spec.column_list, &new.column_list) {
        for known in &mut columns {
            let name = &known.column.name;
            if after.contains(name) && !before.contains(name) && known.since < next {
                known.since = next;
                changed = true;
            }
        }
    }
    Ok((columns, changed))
}

/// A column that the new format's envelope brings is not lost: it is declared by `metadata_columns`.
fn check_none_lost(stored: &ResolvedSpec, new: &TableSpec, declared: &[ColumnSpec]) -> Result<()> {
    let before = stored.spec.schema.as_deref().unwrap_or_default();
    let stays = |old: &ColumnSpec| {
        let mut names = declared.iter().map(|column| &column.name);
        names.any(|name| *name == old.name)
            || new
                .source
                .metadata_columns
                .values()
                .any(|name| *name == old.name)
    };
    match before.iter().find(|old| !stays(old)) {
        None => Ok(()),
        Some(lost) => Err(
            refused(&stored.spec, &format!("schema lacks column {}", lost.name))
                .with_hint("declare it, or list it under renamed_columns or dropped_columns"),
        ),
    }
}

/// The rewrite rejects the conversion of a key or partition column, so that is possible only while a table is empty.
fn converts_number(spec: &TableSpec, known: &ColumnSpec, new: &ColumnSpec) -> Result<bool> {
    Ok(known.type_name != new.type_name
        && !spec.mask.contains_key(&new.name)
        && spec.converts_number(&new.name, &known.data_type()?, &new.data_type()?))
}

/// Takes a column's new declaration; true when its type changed.
fn change_column(spec: &TableSpec, known: &mut ColumnSpec, new: &ColumnSpec) -> Result<bool> {
    let (from, to) = (known.data_type()?, new.data_type()?);
    if from == to {
        *known = new.clone();
        return Ok(false);
    }
    // Batches may have added struct fields that the declaration does not list.
    if types::gains_fields(&to, &from) {
        *known = ColumnSpec {
            type_name: known.type_name.clone(),
            ..new.clone()
        };
        return Ok(false);
    }
    let named = |names: &[String]| names.contains(&new.name);
    // The canonical form and the rank of an integer key do not depend on its width.
    let is_same_key = from.is_integer() && to.is_integer();
    if (named(&spec.keys) && !is_same_key)
        || names_of(spec).is_some_and(named)
        || named(&spec.partition_by)
    {
        let what = format!(
            "column {} is a key, sequence or partition column, its type cannot change",
            new.name
        );
        return Err(refused(spec, &what));
    }
    if !types::evolves_to(&from, &to) {
        let what = format!(
            "column {} cannot change from {} to {}, which is not a widening conversion",
            new.name, known.type_name, new.type_name
        );
        return Err(refused(spec, &what));
    }
    *known = new.clone();
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(extra: &str, columns: &str) -> TableSpec {
        let text = format!(
            "name: t\nkeys: [id]\nsequence_by: seq\n{extra}\nschema:\n  - {{name: id, type: long}}\n  - {{name: seq, type: long}}\n{columns}"
        );
        TableSpec::from_yaml(&text).unwrap()
    }

    const PRICE: &str = "  - {name: price, type: integer}\n";

    fn altered(extra: &str, columns: &str) -> Result<ResolvedSpec> {
        alter(
            &ResolvedSpec::declared(spec("", PRICE)),
            spec(extra, columns),
        )
    }

    #[test]
    fn columns_are_added_behind_the_known_ones() {
        let resolved = altered(
            "",
            "  - {name: note, type: string}\n  - {name: price, type: integer}\n",
        )
        .unwrap();
        let names: Vec<_> = resolved
            .columns
            .iter()
            .map(|c| (c.column.name.as_str(), c.since))
            .collect();
        assert_eq!(names, [("id", 0), ("seq", 0), ("price", 0), ("note", 1)]);
        assert_eq!(resolved.schema_number, 1);
    }

    #[test]
    fn a_column_may_come_from_the_envelope_of_another_format() {
        let before = spec("", PRICE);
        let text = "name: t\nkeys: [id]\nsequence_by: seq\nschema:\n  - {name: id, type: long}\n  - {name: price, type: integer}\nsource: {format: debezium, metadata_columns: {lsn: seq}}\n";
        let after = TableSpec::from_yaml(text).unwrap();
        let resolved = alter(&ResolvedSpec::declared(before.clone()), after).unwrap();
        assert_eq!(
            resolved.columns,
            ResolvedSpec::declared(before.clone()).columns
        );
        let without = TableSpec::from_yaml(&text.replace("lsn: seq", "lsn: other")).unwrap();
        let refused = alter(&ResolvedSpec::declared(before), without).unwrap_err();
        assert_eq!(refused.code(), Code::InvalidAlter);
    }

    #[test]
    fn types_widen_and_never_narrow() {
        assert_eq!(
            altered("", "  - {name: price, type: long}\n")
                .unwrap()
                .schema_number,
            1
        );
        let error = altered("", "  - {name: price, type: short}\n").unwrap_err();
        assert_eq!(error.code(), Code::InvalidAlter);
    }

    #[test]
    fn what_gives_rows_their_meaning_is_fixed() {
        for extra in [
            "delete_mode: soft",
            "ignore_null_updates: true",
            "apply_as_deletes: \"price = 1\"",
        ] {
            assert_eq!(
                altered(extra, PRICE).unwrap_err().code(),
                Code::InvalidAlter,
                "{extra}"
            );
        }
        assert_eq!(altered("", "").unwrap_err().code(), Code::InvalidAlter);
    }

    #[test]
    fn policies_change_and_buckets_double() {
        let extra =
            "on_invalid: quarantine\ntombstone_retention: 7d\nchange_data_feed: true\nbuckets: 32";
        let resolved = altered(extra, PRICE).unwrap();
        assert_eq!(resolved.schema_number, 0);
        assert_eq!(
            altered("buckets: 8", PRICE).unwrap_err().code(),
            Code::InvalidAlter
        );
    }
}
