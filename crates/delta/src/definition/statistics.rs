//! Which columns have statistics in the log. Pure.
//!
//! Every deletion vector repeats its file's statistics, so by default only keys, dates, timestamps and the
//! `cluster_by` column have them. Readers ignore the statistics of columns that `delta.dataSkippingStatsColumns` omits, so
//! that property follows the choice.

use std::collections::BTreeMap;

use arrow::datatypes::{DataType, Field, Schema};
use tidegate_change::spec::{ColumnChange, ResolvedSpec};

use super::properties::{GENERATED_STATS_COLUMNS, INDEXED_COLUMNS, STATS_COLUMNS};
use super::{has_bounds, quoted};

/// Most dates and timestamps with statistics by default. Delta's own default is the first 32 columns.
const TIME_COLUMNS_MAX: usize = 32;

type Properties = BTreeMap<String, String>;

/// The columns with statistics in addition to the keys.
enum Selection<'a> {
    /// The list in the spec.
    Listed(&'a str),
    /// The list that another writer set.
    Foreign(&'a str),
    First(usize),
    Times,
}

/// The columns that new files have statistics for in the log. `stored` are the table's Delta properties.
#[must_use]
pub fn statistics_columns(
    resolved: &ResolvedSpec,
    schema: &Schema,
    stored: &Properties,
) -> Vec<String> {
    let spec = &resolved.spec;
    let fields = schema
        .fields()
        .iter()
        .filter(|field| !spec.partition_by.contains(field.name()));
    let selected: Vec<&String> = match selection(resolved, schema, stored) {
        Selection::Listed(list) | Selection::Foreign(list) => entries(list)
            .filter_map(|entry| find(resolved, schema, entry))
            .map(Field::name)
            .collect(),
        Selection::First(count) => fields
            .clone()
            .take(count)
            .map(|field| field.name())
            .collect(),
        // Trino before 476 fails to parse a bound without an offset, so `timestamp_ntz` is left out.
        Selection::Times => fields
            .clone()
            .filter(|field| {
                matches!(
                    field.data_type(),
                    DataType::Date32 | DataType::Timestamp(_, Some(_))
                )
            })
            .take(TIME_COLUMNS_MAX)
            .map(|field| field.name())
            .collect(),
    };
    fields
        .filter(|field| has_bounds(field.data_type()))
        .map(|field| field.name())
        .filter(|name| {
            spec.keys.contains(name) || spec.cluster_by.contains(name) || selected.contains(name)
        })
        .cloned()
        .collect()
}

/// Updates the Delta properties. Spark rejects every change to a table that lists a missing column or one without bounds.
pub(super) fn declare(resolved: &ResolvedSpec, schema: &Schema, stored: &mut Properties) {
    let keys = &resolved.spec.keys;
    let columns = match selection(resolved, schema, stored) {
        Selection::Foreign(list) => {
            let mut current: Vec<_> = entries(list)
                .filter_map(|entry| renamed(resolved, schema, entry))
                .collect();
            // Spark requires statistics for a clustering column.
            for name in &resolved.spec.cluster_by {
                let is_listed = |entry: &String| {
                    find(resolved, schema, entry).is_some_and(|field| field.name() == name)
                };
                if !current.iter().any(is_listed) {
                    current.push(quoted(name));
                }
            }
            if !entries(list).eq(current.iter().map(String::as_str)) {
                stored.insert(STATS_COLUMNS.to_owned(), current.join(","));
            }
            return;
        }
        // A list would hide the statistics of its clustering columns.
        Selection::Times if keys.is_empty() => Vec::new(),
        _ => statistics_columns(resolved, schema, stored),
    };
    let list = Vec::from_iter(columns.iter().map(|name| quoted(name))).join(",");
    stored.remove(STATS_COLUMNS);
    stored.remove(GENERATED_STATS_COLUMNS);
    if columns.iter().any(|name| !keys.contains(name)) {
        stored.insert(GENERATED_STATS_COLUMNS.to_owned(), list.clone());
    }
    if !columns.is_empty() {
        stored.insert(STATS_COLUMNS.to_owned(), list);
    }
}

/// The spec takes precedence over other writers, and a list over a count.
fn selection<'a>(
    resolved: &'a ResolvedSpec,
    schema: &Schema,
    stored: &'a Properties,
) -> Selection<'a> {
    let spec = &resolved.spec;
    let is_key = |entry: &str| {
        find(resolved, schema, entry).is_some_and(|field| spec.keys.contains(field.name()))
    };
    let is_generated = |list: &str| match stored.get(GENERATED_STATS_COLUMNS) {
        Some(generated) => generated == list,
        None => entries(list).all(is_key),
    };
    let foreign = property(stored, STATS_COLUMNS).filter(|list| !is_generated(list));
    property(&spec.properties, STATS_COLUMNS)
        .map(Selection::Listed)
        .or_else(|| indexed_count(&spec.properties).map(Selection::First))
        .or_else(|| foreign.map(Selection::Foreign))
        .or_else(|| indexed_count(stored).map(Selection::First))
        .unwrap_or(Selection::Times)
}

fn property<'a>(properties: &'a Properties, name: &str) -> Option<&'a str> {
    let found = properties
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value.as_str())
}

fn indexed_count(properties: &Properties) -> Option<usize> {
    match property(properties, INDEXED_COLUMNS)?.trim() {
        "-1" => Some(usize::MAX),
        count => count.parse().ok(),
    }
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    split_unquoted(list, ',').map(str::trim)
}

fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.split(move |next: char| {
        is_quoted ^= next == '`';
        next == separator && !is_quoted
    })
}

fn unquoted(name: &str) -> String {
    let inner = name
        .strip_prefix('`')
        .and_then(|rest| rest.strip_suffix('`'));
    inner.map_or_else(|| name.to_owned(), |inner| inner.replace("``", "`"))
}

/// The top-level column that has this name, or had it before a rename.
fn find<'a>(resolved: &ResolvedSpec, schema: &'a Schema, entry: &str) -> Option<&'a Field> {
    let name = unquoted(entry);
    if let Some(field) = schema
        .fields()
        .iter()
        .find(|field| field.name().eq_ignore_ascii_case(&name))
    {
        return Some(field.as_ref());
    }
    let current = ColumnChange::follow(&resolved.column_changes, &name)?;
    schema.field_with_name(current).ok()
}

/// An entry, which may be the path of a struct member, with its column's current name. None if that was dropped.
fn renamed(resolved: &ResolvedSpec, schema: &Schema, entry: &str) -> Option<String> {
    let column = split_unquoted(entry, '.').next()?;
    let current = find(resolved, schema, column)?.name();
    if current.eq_ignore_ascii_case(&unquoted(column)) {
        return Some(entry.to_owned());
    }
    Some(format!(
        "{}{}",
        quoted(current),
        entry.strip_prefix(column)?
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_names_may_contain_separators() {
        let names: Vec<_> = entries("a, `b,c` ,`d``e`").map(unquoted).collect();
        assert_eq!(names, ["a", "b,c", "d`e"]);
    }
}
