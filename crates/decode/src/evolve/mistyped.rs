//! Handles values that contradict the type that an earlier batch inferred.
//!
//! JSON writes the price 5.00 as `5`, so a long may later receive `4.99`, and then becomes a double. A string that
//! receives other values stays one, with a warning, unless it has had no value (see `empty_fields`).

use arrow::datatypes::DataType;
use tidegate_change::numbers::{NumberDigits, VALUE_TYPES, element_type, with_element_type};
use tidegate_change::spec::{OnInvalid, ResolvedSpec, SchemaEvolution, SourceFormat};
use tidegate_change::{Result, Warning, WarningCode, types};

use super::ordering_columns;
use crate::findings::Findings;
use crate::members;
use crate::seen::Seen;

/// The decimal for a copied number that has outgrown its type. If none holds both types, the rewrite checks the stored values.
fn holding(stored: &DataType, needed: Option<&DataType>) -> Option<DataType> {
    let digits = |data_type: &DataType| match *data_type {
        DataType::Decimal128(precision, scale) => Some(NumberDigits {
            whole: usize::from(precision - scale.unsigned_abs()),
            fraction: usize::from(scale.unsigned_abs()),
            has_other: false,
        }),
        _ => None,
    };
    let (mut both, needed) = (
        digits(element_type(stored))?,
        digits(element_type(needed?))?,
    );
    both.include(needed);
    let element = both.decimal(&VALUE_TYPES).or_else(|| needed.decimal(&[]))?;
    Some(with_element_type(stored, element))
}

/// A spec in which some inferred types have changed. The table's files must be rewritten for it.
#[derive(Debug)]
pub struct TypeConversion {
    /// The new spec.
    pub resolved: ResolvedSpec,
    /// One for each converted column or nested field that the table stores.
    pub warnings: Vec<Warning>,
}

impl Findings {
    /// Converts the inferred longs that received fractions, and the copied numbers that received more digits (R-E2).
    /// None if no column may change.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a stored type is invalid.
    pub fn convert_to_doubles(&self, stored: &ResolvedSpec) -> Result<Option<TypeConversion>> {
        let spec = &stored.spec;
        // A mirror follows the types in its database's catalog.
        if spec.schema_evolution == SchemaEvolution::None
            || spec.on_invalid == OnInvalid::Quarantine
            || spec.source.format == SourceFormat::Postgres
        {
            return Ok(None);
        }
        let mut fixed = Vec::from_iter(
            ordering_columns(stored)
                .chain(&spec.partition_by)
                .chain(&spec.event_time),
        );
        // The source declares these as decimals, which a double does not hold exactly.
        fixed.extend(self.widened.iter().map(|field| &field.name));
        let mut resolved = stored.clone();
        let mut warnings = Vec::new();
        for column in resolved.columns.iter_mut().map(|known| &mut known.column) {
            let field = self.mistyped.iter().find(|field| field.name == column.name);
            if let Some(field) = field.filter(|field| !fixed.contains(&&field.name))
                && let Some(data_type) = members::grow(&column.data_type()?, &field.seen)
            {
                column.type_name = types::type_name(&data_type)?;
                if !spec.excludes(&column.name) {
                    let paths = paths_of(&Seen::Double, &field.seen, &field.name);
                    warnings.extend(
                        paths
                            .iter()
                            .map(|path| converted(path).in_column(&field.name)),
                    );
                }
            }
        }
        for field in &self.widened {
            let is_exact = spec.marks_number(&field.name);
            let mut columns = resolved.columns.iter_mut().map(|known| &mut known.column);
            if let Some(column) = columns.find(|own| is_exact && own.name == field.name)
                && let Some(data_type) = holding(&column.data_type()?, field.data_type().as_ref())
            {
                column.type_name = types::type_name(&data_type)?;
            }
        }
        if resolved == *stored {
            return Ok(None);
        }
        // A flow lists the columns of its query under `schema`.
        for declared in resolved.spec.schema.iter_mut().flatten() {
            let mut columns = resolved.columns.iter().map(|known| &known.column);
            if let Some(column) = columns.find(|own| own.name == declared.name) {
                declared.type_name.clone_from(&column.type_name);
            }
        }
        resolved.schema_number += 1;
        Ok(Some(TypeConversion { resolved, warnings }))
    }

    /// Reports the new columns that only the word `NULL` makes strings.
    #[must_use]
    pub fn spelled_nulls(&self, evolved: &ResolvedSpec) -> Vec<Warning> {
        let cause = "the word NULL would make this column a string";
        let remedy = "set `source.null_value: 'NULL'`, or declare the column as string";
        let fields = self.fields.iter();
        let fields = fields.filter(|field| field.spells_null && field.seen != Seen::Text);
        let warnings = fields.filter_map(|field| {
            let name = &evolved.find_column(&field.name)?.column.name;
            let warning = Warning::new(WarningCode::NullAsText, cause)
                .with_remedy(remedy)
                .in_column(name);
            let file = &*field.at.as_ref()?.file;
            (!evolved.spec.excludes(name)).then(|| warning.at(file))
        });
        warnings.collect()
    }

    /// Reports the strings in a table's existing columns that received other JSON values.
    pub(super) fn text_warnings(&self, stored: &ResolvedSpec) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for field in &self.mistyped {
            let name = &field.name;
            if stored.column(name).is_some()
                && !stored.spec.excludes(name)
                && stored.hidden().get(name).is_none()
            {
                let paths = paths_of(&Seen::Text, &field.seen, name);
                warnings.extend(
                    paths
                        .iter()
                        .map(|path| stored_as_text(path).in_column(name)),
                );
            }
        }
        warnings
    }
}

/// The paths, such as `items[].price`, at which `seen` has this leaf.
fn paths_of(leaf: &Seen, seen: &Seen, path: &str) -> Vec<String> {
    match seen {
        Seen::List(items) => paths_of(leaf, items, &format!("{path}[]")),
        Seen::Struct(members) => members
            .iter()
            .flat_map(|(name, member)| paths_of(leaf, member, &format!("{path}.{name}")))
            .collect(),
        _ => Vec::from_iter((seen == leaf).then(|| path.to_owned())),
    }
}

fn converted(path: &str) -> Warning {
    let message = format!(
        "{path} was inferred as long and received a fraction, so the table is rewritten with the type double; restart \
         other engines' streams after that version"
    );
    Warning::new(WarningCode::ColumnChanged, message)
}

fn stored_as_text(path: &str) -> Warning {
    let message = format!(
        "{path} was inferred as string, so its other JSON values are stored as text; cast it in queries, or declare \
         the column's type and reload the table"
    );
    Warning::new(WarningCode::StoredAsText, message)
}
