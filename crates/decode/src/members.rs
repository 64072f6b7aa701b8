//! Struct fields that a column's type does not have yet, at any depth (R-E1).
//!
//! They are described by a [`Seen`] that follows the type's shape; `Seen::List` also stands for a map's values.

use arrow::datatypes::{DataType, Field};
use tidegate_change::types;

use crate::column::map_types;
use crate::names::same_name;
use crate::seen::Seen;

fn element(data_type: &DataType) -> Option<&DataType> {
    match data_type {
        DataType::List(item) => Some(item.data_type()),
        DataType::Map(entries, _) => map_types(entries).map(|(_, value)| value),
        _ => None,
    }
}

/// New fields inside the elements of an array or map.
pub(crate) fn in_elements(seen: Seen) -> Seen {
    match seen {
        Seen::Nothing => seen,
        _ => Seen::List(Box::new(seen)),
    }
}

/// New fields of a struct, and those inside its existing fields.
pub(crate) fn in_struct(members: impl Iterator<Item = (String, Seen)>) -> Seen {
    let members: Vec<_> = members.filter(|(_, seen)| *seen != Seen::Nothing).collect();
    if members.is_empty() {
        Seen::Nothing
    } else {
        Seen::Struct(members)
    }
}

/// The fields of a source schema's type that the column's type lacks.
pub(crate) fn missing(column: &DataType, source: &DataType) -> Seen {
    let (DataType::Struct(known), DataType::Struct(fields)) = (column, source) else {
        let elements = element(column).zip(element(source));
        return elements.map_or(Seen::Nothing, |(column, source)| {
            in_elements(missing(column, source))
        });
    };
    in_struct(fields.iter().map(|field| {
        let seen = match known
            .iter()
            .find(|known| same_name(known.name(), field.name()))
        {
            Some(known) => missing(known.data_type(), field.data_type()),
            None => Seen::Typed(field.data_type().clone()),
        };
        (field.name().clone(), seen)
    }))
}

/// The type with the new fields appended, and doubles for the longs that got fractions; None if a struct would have too many.
pub(crate) fn grow(data_type: &DataType, new: &Seen) -> Option<DataType> {
    Some(match (data_type, new) {
        (DataType::List(item), Seen::List(new)) => types::list_of(grow(item.data_type(), new)?),
        (DataType::Map(entries, _), Seen::List(new)) => {
            let (key, value) = map_types(entries)?;
            types::map_of(key.clone(), grow(value, new)?)
        }
        (DataType::Struct(known), Seen::Struct(new)) => {
            let mut fields: Vec<Field> = known.iter().map(|field| Field::clone(field)).collect();
            for (name, seen) in new {
                match fields
                    .iter_mut()
                    .find(|field| same_name(field.name(), name))
                {
                    Some(field) => field.set_data_type(grow(field.data_type(), seen)?),
                    None => fields.extend(seen.data_type().map(|own| Field::new(name, own, true))),
                }
            }
            (fields.len() <= crate::seen::FIELDS_MAX).then(|| DataType::Struct(fields.into()))?
        }
        (DataType::Int64, Seen::Double) => DataType::Float64,
        _ => data_type.clone(),
    })
}
