//! The columns and the key of a table that merges sources, which may be at different steps of a migration. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, RecordBatch, StringArray, StringBuilder};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field};
use arrow::util::display::array_value_to_string;
use tidegate_capture::Layout;
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE};
use tidegate_change::{Code, Error, Result, numbers, types};
use tidegate_stream::staging::failed;

use super::renamed;

/// The key column of rows whose sources have different keys, or none.
pub(crate) const ROW_ID: &str = "_row_id";

/// The narrowest type that holds the values of both, or else a string.
fn common_type(one: &DataType, other: &DataType) -> DataType {
    if [one, other].contains(&&DataType::Binary) && [one, other].contains(&&DataType::Utf8) {
        return DataType::Binary;
    }
    if let (DataType::List(one), DataType::List(other)) = (one, other) {
        return types::list_of(common_type(one.data_type(), other.data_type()));
    }
    let as_decimal = |own: &DataType| match own {
        DataType::Int8 | DataType::Int16 | DataType::Int32 => DataType::Decimal128(10, 0),
        DataType::Int64 => DataType::Decimal128(20, 0),
        other => other.clone(),
    };
    let decimal = match (&as_decimal(one), &as_decimal(other)) {
        (DataType::Decimal128(p, s), DataType::Decimal128(q, t)) => {
            let whole = (p.cast_signed() - s).max(q.cast_signed() - t);
            let precision = (whole + s.max(t)).cast_unsigned();
            (precision <= types::DECIMAL_DIGITS_MAX)
                .then_some(DataType::Decimal128(precision, *s.max(t)))
        }
        _ => None,
    };
    let candidates = [one.clone(), other.clone()].into_iter().chain(decimal);
    let mut fitting =
        candidates.filter(|own| types::widens_to(one, own) && types::widens_to(other, own));
    fitting.next().unwrap_or(DataType::Utf8)
}

/// Whether a column of one type takes the values of another.
pub(crate) fn holds(column: &DataType, values: &DataType) -> bool {
    common_type(column, values) == *column
}

/// Arrow's own text of a list does not quote its strings, so different lists could look the same.
fn json_arrays(lists: &ListArray) -> ArrayRef {
    let text = |list: ArrayRef| serde_json::Value::from_iter(list.as_string::<i32>()).to_string();
    Arc::new(StringArray::from_iter(
        lists.iter().map(|list| list.map(text)),
    ))
}

/// Converts values to the type of a field, and fails if one does not fit.
pub(crate) fn cast(column: &ArrayRef, field: &Field) -> Result<ArrayRef> {
    let options = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    let converted = match (column.data_type(), field.data_type()) {
        (DataType::List(_), DataType::Utf8) => {
            cast_with_options(column, &types::list_of(DataType::Utf8), &options)
                .map(|own| json_arrays(own.as_list()))
        }
        (_, to) => cast_with_options(column, to, &options),
    };
    // The cause is left out, because it quotes the value.
    converted.map_err(|_| {
        let (name, from, to) = (field.name(), column.data_type(), field.data_type());
        let message = format!("column {name}: failed to convert a value of type {from} to {to}");
        Error::new(Code::InvalidValue, message)
            .with_hint("give the column one type in all source tables")
    })
}

/// Whether a merged table with this key identifies a source's rows by a row id.
pub(crate) fn is_row_id_key(keys: &[String]) -> bool {
    keys == [SOURCE_TABLE, ROW_ID]
}

/// Makes a row id the key of a layout.
pub(crate) fn with_row_id(mut layout: Layout) -> Layout {
    if layout.keys() != [ROW_ID] {
        layout.key_positions = vec![layout.fields.len()];
        layout.fields.push(Field::new(ROW_ID, DataType::Utf8, true));
    }
    layout
}

/// The row ids for a key whose values are in `columns`: JSON objects, or NULL where a value is. None if a column is
/// missing. Tables store these ids, so their text must never change.
pub(crate) fn row_ids(
    keys: &[String],
    rows: &RecordBatch,
    columns: &[String],
) -> Result<Option<ArrayRef>> {
    let mut parts = Vec::new();
    for (key, name) in keys.iter().zip(columns) {
        let Some(mut column) = rows.column_by_name(name).cloned() else {
            return Ok(None);
        };
        match column.data_type() {
            DataType::List(_) => column = cast(&column, &Field::new(key, DataType::Utf8, true))?,
            other if other.is_temporal() => {
                column = cast(&column, &Field::new(key, DataType::Int64, true))?;
            }
            _ => {}
        }
        parts.push((key, column));
    }
    let mut ids = StringBuilder::new();
    for row in 0..rows.num_rows() {
        if parts.iter().any(|(_, column)| column.is_null(row)) {
            ids.append_null();
            continue;
        }
        let mut id = BTreeMap::new();
        for (key, column) in &parts {
            id.insert(key, array_value_to_string(column, row).map_err(failed)?);
        }
        ids.append_value(serde_json::json!(id).to_string());
    }
    Ok(Some(Arc::new(ids.finish())))
}

/// A layout with its key and the chosen ones of its other fields.
pub(crate) fn select(layout: &Layout, is_chosen: impl Fn(&str) -> bool) -> Layout {
    let keys = layout.keys();
    let mut selected = layout.clone();
    selected
        .fields
        .retain(|field| keys.contains(field.name()) || is_chosen(field.name()));
    let position = |key: &String| selected.fields.iter().position(|field| field.name() == key);
    selected.key_positions = keys.iter().filter_map(position).collect();
    selected
        .numbers
        .retain(|name, _| keys.contains(name) || is_chosen(name));
    selected
}

/// Adds the source's name to a layout, as its last column and the first of its key.
pub(crate) fn with_source(mut layout: Layout) -> Layout {
    layout.key_positions.insert(0, layout.fields.len());
    layout
        .fields
        .push(Field::new(SOURCE_TABLE, DataType::Utf8, true));
    layout
}

/// The numbers of any source that are integers or decimals in all others.
fn common_numbers<'a>(
    layouts: impl Iterator<Item = &'a Layout> + Clone,
) -> BTreeMap<String, String> {
    let mut found = BTreeMap::from_iter(layouts.clone().flat_map(|layout| layout.numbers.clone()));
    let mut shapes = BTreeSet::new();
    for layout in layouts {
        for field in &layout.fields {
            let (name, data_type) = (field.name(), field.data_type());
            if !found.contains_key(name) {
                continue;
            }
            let is_exact = layout.numbers.contains_key(name)
                || numbers::has_decimals(data_type)
                || numbers::element_type(data_type).is_integer();
            // An array beside a single number is stored as JSON.
            shapes.insert((name, data_type.is_nested()));
            if !is_exact || shapes.contains(&(name, !data_type.is_nested())) {
                found.remove(name);
            }
        }
    }
    found
}

/// The layout with the columns of all sources, which must have the same key unless it is a row id. None without sources.
pub(crate) fn union<'a>(
    layouts: impl Iterator<Item = &'a Layout> + Clone,
    uses_row_ids: bool,
) -> Option<Layout> {
    let mut all = layouts.clone().next()?.clone();
    all.numbers = common_numbers(layouts.clone());
    if uses_row_ids {
        all = with_row_id(all);
    }
    for field in layouts.skip(1).flat_map(|layout| &layout.fields) {
        match all.fields.iter_mut().find(|own| own.name() == field.name()) {
            Some(own) => own.set_data_type(common_type(own.data_type(), field.data_type())),
            None => all.fields.push(field.clone()),
        }
    }
    Some(with_source(all))
}

/// Adds the stored columns that no source has, and keeps each stored type that holds the sources' values.
pub(crate) fn keep_stored_columns(union: &mut Layout, stored: &ResolvedSpec) -> Result<()> {
    let spec = &stored.spec;
    for column in stored.columns.iter().map(|known| &known.column) {
        let name = &column.name;
        let known = column.data_type()?;
        let is_derived = name == ROW_ID
            || spec
                .source
                .metadata_columns
                .values()
                .any(|metadata| metadata == name);
        let mut fields = union.fields.iter_mut();
        match fields.find(|field| renamed(spec, field.name()).eq_ignore_ascii_case(name)) {
            Some(field) if holds(&known, field.data_type()) => field.set_data_type(known),
            None if !is_derived => union.fields.push(Field::new(name, known, true)),
            _ => {}
        }
    }
    Ok(())
}

/// A union whose types also hold the stored values.
pub(crate) fn with_common_types(union: &Layout, stored: &ResolvedSpec) -> Result<Layout> {
    let mut common = union.clone();
    for field in &mut common.fields {
        if let Some(known) = stored.find_column(renamed(&stored.spec, field.name())) {
            field.set_data_type(common_type(&known.column.data_type()?, field.data_type()));
        }
    }
    Ok(common)
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::DataType::{Boolean, Decimal128, Int32, Int64, Utf8};

    use super::*;

    fn layout(fields: &[(&str, DataType)]) -> Layout {
        let fields = fields
            .iter()
            .map(|(name, own)| Field::new(*name, own.clone(), true));
        Layout::new("s.t".into(), fields.collect(), vec![0])
    }

    #[test]
    fn every_value_of_every_source_has_a_column_that_holds_it() {
        let sources = [
            layout(&[
                ("id", Int32),
                ("old", Utf8),
                ("price", Decimal128(12, 2)),
                ("flag", Int32),
            ]),
            layout(&[
                ("id", Int64),
                ("flag", Boolean),
                ("price", Decimal128(8, 4)),
                ("new", Int32),
            ]),
        ];
        let all = union(sources.iter(), false).unwrap();
        let expected = layout(&[
            ("id", Int64),
            ("old", Utf8),
            ("price", Decimal128(14, 4)),
            ("flag", Utf8),
            ("new", Int32),
            (SOURCE_TABLE, Utf8),
        ]);
        assert_eq!(all.fields, expected.fields);
        assert_eq!(all.keys(), [SOURCE_TABLE, "id"]);
    }

    #[test]
    fn the_text_of_a_row_id_is_fixed() {
        use arrow::array::{BinaryArray, Date32Array};

        let columns: [(&str, ArrayRef); 3] = [
            (
                "name",
                Arc::new(StringArray::from(vec![Some("a\"b"), None])),
            ),
            ("day", Arc::new(Date32Array::from(vec![3, 4]))),
            (
                "hash",
                Arc::new(BinaryArray::from_iter_values([[255], [0]])),
            ),
        ];
        let keys = ["name", "day", "hash"].map(str::to_owned);
        let rows = RecordBatch::try_from_iter(columns).unwrap();
        let ids = row_ids(&keys, &rows, &keys).unwrap().unwrap();
        let expected = [Some(r#"{"day":"3","hash":"ff","name":"a\"b"}"#), None];
        assert_eq!(Vec::from_iter(ids.as_string::<i32>()), expected);
    }

    #[test]
    fn an_integer_beside_a_narrow_decimal_widens_it() {
        assert_eq!(common_type(&Int32, &Decimal128(8, 2)), Decimal128(12, 2));
    }

    #[test]
    fn decimals_that_need_more_than_38_digits_together_are_strings() {
        assert_eq!(common_type(&Decimal128(38, 0), &Decimal128(38, 10)), Utf8);
    }
}
