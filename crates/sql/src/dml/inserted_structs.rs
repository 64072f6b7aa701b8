//! Decides how `INSERT` matches the fields of structs.
//!
//! Delta for Spark casts by position, unless the query needs no cast at all. It then writes the query's rows as they
//! are, which matches fields by name. `BY NAME` always matches them by name, as on Databricks.

use arrow::datatypes::{DataType, Fields};

use crate::functions::FieldMatch;
use crate::syntax::statement::InsertColumns;

/// The rule for the columns of a query, which go to these columns of the table.
pub(super) fn field_match(columns: &InsertColumns, query: &Fields, table: &Fields) -> FieldMatch {
    let needs_no_cast = query.len() >= table.len()
        && query.iter().zip(table).all(|(from, to)| {
            from.name().eq_ignore_ascii_case(to.name()) && covers(from.data_type(), to.data_type())
        });
    match columns {
        InsertColumns::ByName => FieldMatch::NameIfAny,
        InsertColumns::ByPosition if needs_no_cast => FieldMatch::Name,
        _ => FieldMatch::Position,
    }
}

/// Whether a type has every field of another, with exactly its name and type.
fn covers(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::List(from), DataType::List(to))
        | (DataType::Map(from, _), DataType::Map(to, _)) => {
            covers(from.data_type(), to.data_type())
        }
        (DataType::Struct(from), DataType::Struct(to)) => to.iter().all(|field| {
            let source = from.find(field.name());
            source.is_some_and(|(_, source)| covers(source.data_type(), field.data_type()))
        }),
        _ => from == to,
    }
}
