//! SQL's `VARIANT`. A table stores it as a string of JSON text, so that every reader opens the table, and records the
//! column's SQL type in a property. Only plans and expressions see a distinct type.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use arrow::error::ArrowError;

use crate::{Result, TableSpec, types};

/// The type of variants in plans. No table column has it.
pub const VARIANT: DataType = DataType::LargeUtf8;

/// Why a statement that would compare the text of variants is rejected.
pub const UNORDERED: &str =
    "a variant cannot be compared or ordered; cast it, as in body:id::bigint";

/// Whether a type is a variant, or has one nested in it.
#[must_use]
pub fn has_variant(data_type: &DataType) -> bool {
    types::contains(data_type, &|own| *own == VARIANT)
}

/// The type with strings instead of variants.
#[must_use]
pub fn stored_type(data_type: &DataType) -> DataType {
    overlay(data_type, &DataType::Null)
}

/// The columns with strings instead of variants.
#[must_use]
pub fn stored_schema(schema: &Schema) -> SchemaRef {
    let fields = schema
        .fields()
        .iter()
        .map(|own| overlay_field(own, &DataType::Null));
    Arc::new(Schema::new_with_metadata(
        Vec::from_iter(fields),
        schema.metadata().clone(),
    ))
}

/// The type whose text is a variant exactly where `declared` has one. It may have gained or widened fields since.
fn overlay(own: &DataType, declared: &DataType) -> DataType {
    use DataType as T;
    let field = |field: &FieldRef| {
        let same = match declared {
            T::List(item) | T::Map(item, _) => Some(item),
            T::Struct(fields) => fields.find(field.name()).map(|(_, same)| same),
            _ => None,
        };
        overlay_field(field, same.map_or(&T::Null, |same| same.data_type()))
    };
    match own {
        T::Utf8 | &VARIANT if *declared == VARIANT => VARIANT,
        &VARIANT => T::Utf8,
        T::List(item) => T::List(field(item)),
        T::Map(entry, is_sorted) => T::Map(field(entry), *is_sorted),
        T::Struct(fields) => T::Struct(fields.iter().map(field).collect()),
        other => other.clone(),
    }
}

fn overlay_field(field: &FieldRef, declared: &DataType) -> FieldRef {
    Arc::new(
        field
            .as_ref()
            .clone()
            .with_data_type(overlay(field.data_type(), declared)),
    )
}

/// Whether two types have their variants in the same places, as far as they have the same fields.
#[must_use]
pub fn have_same_variants(one: &DataType, other: &DataType) -> bool {
    use DataType as T;
    match (one, other) {
        (T::List(a), T::List(b)) | (T::Map(a, _), T::Map(b, _)) => {
            have_same_variants(a.data_type(), b.data_type())
        }
        (T::Struct(fields), T::Struct(others)) => fields.iter().all(|a| {
            let same = others
                .iter()
                .find(|b| a.name().eq_ignore_ascii_case(b.name()));
            same.is_none_or(|b| have_same_variants(a.data_type(), b.data_type()))
        }),
        _ => one == other || !(has_variant(one) || has_variant(other)),
    }
}

/// Relabels JSON text as variants, or variants as JSON text, without changing it. Other columns are returned as they are.
///
/// # Errors
/// If the text exceeds the size of a string array.
pub fn relabel(column: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    match column.data_type() {
        from if from != to && (has_variant(from) || has_variant(to)) => cast(column, to),
        _ => Ok(Arc::clone(column)),
    }
}

/// A batch of these columns, each relabelled to its field's type.
///
/// # Errors
/// If the columns do not match the schema.
pub fn relabel_all(
    schema: &SchemaRef,
    columns: &[ArrayRef],
    rows: usize,
) -> Result<RecordBatch, ArrowError> {
    let columns = columns.iter().zip(schema.fields());
    let columns = columns.map(|(column, field)| relabel(column, field.data_type()));
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(
        Arc::clone(schema),
        columns.collect::<Result<_, _>>()?,
        &options,
    )
}

fn property(column: &str) -> String {
    format!("column.{column}.sqlType")
}

impl TableSpec {
    /// Records a column's SQL type if it has variants, and returns the name of the type that stores it.
    ///
    /// # Errors
    /// If tables have no such type.
    pub fn declare_sql_type(&mut self, column: &str, data_type: &DataType) -> Result<String> {
        if has_variant(data_type) {
            self.properties
                .insert(property(column), types::sql_type_name(data_type)?);
        }
        types::type_name(&stored_type(data_type))
    }

    /// Whether both declare the same columns, with the same variants.
    #[must_use]
    pub fn has_columns_of(&self, other: &Self) -> bool {
        let mut keys = self.schema.iter().flatten().map(|own| property(&own.name));
        self.schema == other.schema
            && keys.all(|key| self.properties.get(&key) == other.properties.get(&key))
    }

    /// Columns of this table, with their variants.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a recorded type is invalid.
    pub fn sql_schema(&self, stored: &Schema) -> Result<SchemaRef> {
        let fields = stored.fields().iter().map(|field| {
            let key = property(field.name());
            let Some(name) = self.properties.get(&key) else {
                return Ok(Arc::clone(field));
            };
            let declared =
                types::parse_sql_type(name).map_err(|e| e.context(format!("property {key}")))?;
            Ok(overlay_field(field, &declared))
        });
        let fields = fields.collect::<Result<Vec<_>>>()?;
        Ok(Arc::new(Schema::new_with_metadata(
            fields,
            stored.metadata().clone(),
        )))
    }
}

/// Whether two JSON texts differ only in spaces and in the order of their members. Numbers are never rounded.
#[must_use]
pub fn have_same_value(left: &str, right: &str) -> bool {
    let [left, right] = [left, right].map(serde_json::from_str::<serde_json::Value>);
    left.is_ok_and(|left| right.is_ok_and(|right| left == right))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_survive_new_and_widened_fields() {
        let parse = |text| types::parse_sql_type(text).unwrap();
        let stored = parse("struct<n:long,m:map<string,array<string>>,added:string>");
        let typed = overlay(
            &stored,
            &parse("struct<n:int,m:map<string,array<variant>>>"),
        );
        assert_eq!(
            typed,
            parse("struct<n:long,m:map<string,array<variant>>,added:string>")
        );
        assert_eq!(stored_type(&typed), stored);
        assert!(types::parse_type("array<variant>").is_err() && types::type_name(&typed).is_err());
    }
}
