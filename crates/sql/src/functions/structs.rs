//! Matches the fields of a struct with those of the column that stores it, at any depth.
//!
//! For example, `STRUCT<city, street>` is reordered for a column of `STRUCT<street, city>`. The result has the column's
//! fields in the column's order, so a cast by position can then convert their values.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, ListArray, MapArray, StructArray, new_empty_array, new_null_array,
};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, Fields};
use tidegate_change::{Code, Error, Result};

use super::{convert, sql_type};
use crate::error::from_arrow;

/// How the fields of a value find those of its column. No rule drops a field of the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum FieldMatch {
    /// Both have equally many fields. Their names do not matter, unless they are the same ones in another order.
    Position,
    /// Both have the same names, in any order and case.
    Name,
    /// Like `Name`, but a field without a name, as in `struct(1, 2)`, keeps its position.
    NameIfAny,
    /// Like `Name`, and a field that the value lacks is NULL.
    NameOrNull,
    /// Like `Name`, and a field that the value lacks keeps its stored value, except in an array or a map.
    NameOrStored,
}

impl FieldMatch {
    /// Delta for Spark casts by position. `BY NAME` matches fields by name, as on Databricks.
    pub(crate) fn of_insert(is_by_name: bool) -> Self {
        if is_by_name {
            Self::NameIfAny
        } else {
            Self::Position
        }
    }

    /// The position among the column's fields to which the value's field at this position goes.
    pub(crate) fn destination(self, at: usize, field: &Field, to: &Fields) -> Option<usize> {
        let same_position = (at < to.len()).then_some(at);
        if self == Self::Position {
            return same_position;
        }
        let keeps_position = self == Self::NameIfAny && is_unnamed(at, field);
        position_of(to, field.name()).or_else(|| same_position.filter(|_| keeps_position))
    }

    /// For each field of the column, the position of its field in the value. None if the two do not match.
    fn sources(self, from: &Fields, to: &Fields) -> Option<Vec<Option<usize>>> {
        // Spark would store the city as the street, which hardly any statement intends.
        if self == Self::Position && is_reordered(from, to) {
            return None;
        }
        let mut sources = vec![None; to.len()];
        for (at, field) in from.iter().enumerate() {
            if sources[self.destination(at, field, to)?]
                .replace(at)
                .is_some()
            {
                return None;
            }
        }
        let may_lack = matches!(self, Self::NameOrNull | Self::NameOrStored);
        (may_lack || from.len() == to.len()).then_some(sources)
    }

    fn mismatch(self, path: &str, from: &Fields, to: &Fields) -> Error {
        let names = |fields: &Fields| {
            Vec::from_iter(fields.iter().map(|field| field.name().as_str())).join(", ")
        };
        let message = format!(
            "column {path}: expected the fields ({}), found ({})",
            names(to),
            names(from)
        );
        let has_names = !from
            .iter()
            .enumerate()
            .any(|(at, field)| is_unnamed(at, field));
        Error::new(Code::InvalidValue, message).with_hint(match self {
            Self::Position if is_reordered(from, to) => "this INSERT goes by position; write BY NAME, or put the fields in the column's order",
            Self::Name if has_names => "build the struct with named_struct and the column's fields, or use MERGE WITH SCHEMA EVOLUTION",
            _ => "build the struct with named_struct and the column's fields",
        })
    }
}

/// Whether a field has the name that `struct(1, 2)` gives to its position.
pub(crate) fn is_unnamed(at: usize, field: &Field) -> bool {
    *field.name() == format!("col{}", at + 1)
}

/// Whether two structs have the same names in different orders.
fn is_reordered(from: &Fields, to: &Fields) -> bool {
    let positions: Option<Vec<_>> = from
        .iter()
        .map(|field| position_of(to, field.name()))
        .collect();
    from.len() == to.len() && positions.is_some_and(|positions| !positions.is_sorted())
}

/// The position of the field with this name, or else with this name in another case.
pub(crate) fn position_of(fields: &Fields, name: &str) -> Option<usize> {
    let exact = fields.iter().position(|field| field.name() == name);
    exact.or_else(|| {
        fields
            .iter()
            .position(|field| field.name().eq_ignore_ascii_case(name))
    })
}

/// Fails if the fields of a type do not match those of its column, so that a statement fails even without rows.
pub(crate) fn check_fields(
    from: &DataType,
    column: &str,
    to: &DataType,
    rule: FieldMatch,
) -> Result<()> {
    if !from.is_nested() {
        return Ok(());
    }
    arrange(&new_empty_array(from), (column, to), rule, None).map(drop)
}

/// Gives the structs in `values` the fields of `to`, and leaves the types of their values as they are.
///
/// `path` names the column in errors. `stored` has the values of the rows that are updated, if they are needed.
pub(super) fn arrange(
    values: &ArrayRef,
    (path, to): (&str, &DataType),
    rule: FieldMatch,
    stored: Option<&ArrayRef>,
) -> Result<ArrayRef> {
    let item_of = |item: &Field, values: &ArrayRef| {
        Arc::new(
            item.clone()
                .with_data_type(values.data_type().clone())
                .with_nullable(true),
        )
    };
    Ok(match (values.data_type(), to) {
        (from, _) if from == to => Arc::clone(values),
        (DataType::Struct(_), DataType::Struct(fields)) => {
            let stored = stored.and_then(|stored| stored.as_struct_opt());
            Arc::new(arrange_fields(
                values.as_struct(),
                (path, fields),
                rule,
                stored,
            )?)
        }
        (DataType::List(_), DataType::List(item)) => {
            let (field, offsets, items, nulls) = values.as_list::<i32>().clone().into_parts();
            let items = arrange(&items, (path, item.data_type()), rule, None)?;
            Arc::new(
                ListArray::try_new(item_of(&field, &items), offsets, items, nulls)
                    .map_err(from_arrow)?,
            )
        }
        (DataType::LargeList(_) | DataType::FixedSizeList(..), DataType::List(_)) => {
            let list = convert(values, &sql_type(values.data_type()), false).map_err(from_arrow)?;
            arrange(&list, (path, to), rule, None)?
        }
        (DataType::Map(..), DataType::Map(entry, _))
            if let DataType::Struct(pair) = entry.data_type() =>
        {
            Arc::new(arrange_entries(values.as_map(), (path, pair), rule)?)
        }
        _ => Arc::clone(values),
    })
}

fn arrange_fields(
    values: &StructArray,
    (path, to): (&str, &Fields),
    rule: FieldMatch,
    stored: Option<&StructArray>,
) -> Result<StructArray> {
    let sources = rule.sources(values.fields(), to);
    let sources = sources.ok_or_else(|| rule.mismatch(path, values.fields(), to))?;
    // Flattening makes the fields of a NULL struct NULL.
    let (_, given) = values.flatten();
    let stored = stored.filter(|_| lacks_fields(values.fields(), to));
    let kept = stored.map(|stored| stored.flatten().1);

    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (at, (field, source)) in to.iter().zip(sources).enumerate() {
        let kept = kept.as_ref().map(|kept| &kept[at]);
        let column = match (source, kept) {
            (Some(source), _) => {
                let path = format!("{path}.{}", field.name());
                arrange(&given[source], (&path, field.data_type()), rule, kept)?
            }
            (None, Some(kept)) => Arc::clone(kept),
            (None, None) => new_null_array(field.data_type(), values.len()),
        };
        fields.push(Field::new(field.name(), column.data_type().clone(), true));
        columns.push(column);
    }

    // As in Delta, a NULL does not erase the fields that its type lacks.
    let nulls = match stored {
        Some(stored) => values
            .nulls()
            .zip(stored.nulls())
            .map(|(new, old)| NullBuffer::new(new.inner() | old.inner())),
        None => values.nulls().cloned(),
    };
    StructArray::try_new_with_length(fields.into(), columns, nulls, values.len())
        .map_err(from_arrow)
}

fn arrange_entries(
    values: &MapArray,
    (path, pair): (&str, &Fields),
    rule: FieldMatch,
) -> Result<MapArray> {
    let (entry, offsets, entries, nulls, is_sorted) = values.clone().into_parts();
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for ((field, column), to) in entries.fields().iter().zip(entries.columns()).zip(pair) {
        let column = arrange(column, (path, to.data_type()), rule, None)?;
        fields.push(
            field
                .as_ref()
                .clone()
                .with_data_type(column.data_type().clone()),
        );
        columns.push(column);
    }

    let entries = StructArray::try_new(fields.into(), columns, None).map_err(from_arrow)?;
    let entry = entry
        .as_ref()
        .clone()
        .with_data_type(entries.data_type().clone());
    MapArray::try_new(Arc::new(entry), offsets, entries, nulls, is_sorted).map_err(from_arrow)
}

/// Whether a struct, or a struct directly inside it, lacks a field of the column.
fn lacks_fields(from: &Fields, to: &Fields) -> bool {
    to.iter().any(|field| {
        let source = position_of(from, field.name()).map(|at| from[at].data_type());
        match (source, field.data_type()) {
            (Some(DataType::Struct(from)), DataType::Struct(to)) => lacks_fields(from, to),
            (source, _) => source.is_none(),
        }
    })
}
