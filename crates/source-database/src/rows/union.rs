//! The columns and the key of a table that merges sources, which may be at different steps of a migration. Pure.

use arrow::datatypes::{DataType, Field};
use tidegate_capture::Layout;
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE};
use tidegate_change::{Result, types};

use super::renamed;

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

/// Adds the source's name to a layout, as its last column and the first of its key.
pub(crate) fn with_source(mut layout: Layout) -> Layout {
    layout.key_positions.insert(0, layout.fields.len());
    layout
        .fields
        .push(Field::new(SOURCE_TABLE, DataType::Utf8, true));
    layout
}

/// The layout with the columns of all sources, which must have the same key. None without sources.
pub(crate) fn union<'a>(mut layouts: impl Iterator<Item = &'a Layout>) -> Option<Layout> {
    let mut all = layouts.next()?.clone();
    for field in layouts.flat_map(|layout| &layout.fields) {
        match all.fields.iter_mut().find(|own| own.name() == field.name()) {
            Some(own) => own.set_data_type(common_type(own.data_type(), field.data_type())),
            None => all.fields.push(field.clone()),
        }
    }
    Some(with_source(all))
}

/// Keeps each stored type that holds the sources' values, because the rows of an absent source may need it.
pub(crate) fn keep_wider_types(union: &mut Layout, stored: &ResolvedSpec) -> Result<()> {
    for field in &mut union.fields {
        if let Some(known) = stored.column(renamed(&stored.spec, field.name())) {
            let known = known.column.data_type()?;
            if common_type(&known, field.data_type()) == known {
                field.set_data_type(known);
            }
        }
    }
    Ok(())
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
        let all = union(sources.iter()).unwrap();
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
    fn an_integer_beside_a_narrow_decimal_widens_it() {
        assert_eq!(common_type(&Int32, &Decimal128(8, 2)), Decimal128(12, 2));
    }

    #[test]
    fn decimals_that_need_more_than_38_digits_together_are_strings() {
        assert_eq!(common_type(&Decimal128(38, 0), &Decimal128(38, 10)), Utf8);
    }
}
