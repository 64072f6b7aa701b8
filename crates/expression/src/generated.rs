//! Computes the generated columns of a table.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, make_comparator};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, Fields, Schema, SchemaRef};
use tidegate_change::spec::{Dialect, TableLayout};
use tidegate_change::{Code, Error, Result, TableSpec, types};

use crate::Compiled;
use crate::published::published;
use crate::spark::{AnsiMode, CastMode, convert};

const REMEDY: &str = "correct the row; or drop the column, or replace the table with an expression that accepts the row, such as try_cast";

/// The compiled generated columns of a table.
#[derive(Debug, Default)]
pub struct GeneratedColumns(Vec<ColumnFormula>);

#[derive(Debug)]
struct ColumnFormula {
    name: String,
    data_type: DataType,
    expression: Compiled,
}

impl GeneratedColumns {
    /// Compiles each expression over the other stored columns, including the bounds of row versions.
    ///
    /// # Errors
    /// `INVALID_EXPRESSION`, also for a function of the time or of chance, or `UNKNOWN_COLUMN`.
    pub fn new(spec: &TableSpec, layout: &TableLayout) -> Result<Self> {
        // Until an event has fixed the type of the sequence, the table has neither bounds nor rows.
        if spec.generated_columns().next().is_none() || layout.sequence_type.is_none() {
            return Ok(Self::default());
        }
        let stored = layout.table_schema();
        let inputs = inputs(spec, &stored)?;

        let mut formulas = Vec::new();
        for field in stored.fields() {
            let name = field.name();
            let Some(sql) = spec.generation(name) else {
                continue;
            };
            let compiled = Compiled::new_with(Dialect::Spark, AnsiMode::of(spec), sql, &inputs);
            let context =
                |e: Error| e.context(format!("table {}: generated column {name}", spec.name));
            formulas.push(ColumnFormula {
                name: name.clone(),
                data_type: field.data_type().clone(),
                expression: compiled.map_err(context)?,
            });
        }
        Ok(Self(formulas))
    }

    /// The expression of a column as the Delta log states it; None for any other column. `stored` has all columns.
    ///
    /// # Errors
    /// `INVALID_SPEC` if a type is invalid.
    pub fn published(spec: &TableSpec, stored: &Schema, column: &str) -> Result<Option<String>> {
        let Some(sql) = spec.generation(column) else {
            return Ok(None);
        };
        let typed = spec.sql_schema(stored)?;
        let to = typed.field_with_name(column).map_err(failed)?.data_type();
        // An invalid expression is reported by `new`. One that reads the bounds compiles only once the table has them.
        let text = published(sql, AnsiMode::of(spec), &*inputs(spec, stored)?, to);
        Ok(Some(text.unwrap_or_else(|_| sql.to_owned())))
    }

    /// The names of the columns.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|formula| formula.name.as_str())
    }

    /// The rows with the computed values in place of whatever their generated columns held.
    ///
    /// # Errors
    /// `INVALID_EXPRESSION` or `INVALID_VALUE` if a value cannot be computed or stored.
    pub fn fill(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        if self.0.is_empty() {
            return Ok(rows.clone());
        }
        let mut columns = rows.columns().to_vec();
        for formula in &self.0 {
            let position = rows.schema_ref().index_of(&formula.name).map_err(failed)?;
            columns[position] = formula.values(rows)?;
        }
        RecordBatch::try_new(Arc::clone(rows.schema_ref()), columns).map_err(failed)
    }

    /// Like [`Self::fill`], for the rows of a statement, in which NULL means that it has given no value.
    ///
    /// # Errors
    /// Also `INVALID_VALUE` if a given value differs from the computed one.
    pub fn complete(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let filled = self.fill(rows)?;
        for ColumnFormula {
            name, expression, ..
        } in &self.0
        {
            let position = rows.schema_ref().index_of(name).map_err(failed)?;
            let given = rows.column(position);
            let compare = make_comparator(given, filled.column(position), SortOptions::default());
            let compare = compare.map_err(failed)?;
            if (0..given.len()).any(|row| given.is_valid(row) && compare(row, row).is_ne()) {
                let message = format!(
                    "generated column {name}: a value differs from {}",
                    expression.sql()
                );
                return Err(Error::new(Code::InvalidValue, message)
                    .with_hint("leave the column out of the statement"));
            }
        }
        Ok(filled)
    }
}

impl ColumnFormula {
    fn values(&self, rows: &RecordBatch) -> Result<ArrayRef> {
        let name = &self.name;
        let values = self.expression.evaluate(rows);
        let values = values.map_err(|e| {
            e.context(format!("generated column {name}"))
                .with_hint(REMEDY)
        })?;
        // The cause is left out, because it quotes the value.
        convert(&values, &self.data_type, CastMode::Store).or_else(|_| {
            let type_name = types::type_name(&self.data_type)?;
            let message =
                format!("generated column {name}: a value does not fit its type {type_name}");
            Err(Error::new(Code::InvalidValue, message).with_hint(REMEDY))
        })
    }
}

/// The columns that an expression can read.
fn inputs(spec: &TableSpec, stored: &Schema) -> Result<SchemaRef> {
    let fields = stored.fields().iter();
    let fields = fields.filter(|field| spec.generation(field.name()).is_none());
    spec.sql_schema(&Schema::new(fields.cloned().collect::<Fields>()))
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to fill the generated columns").with_source(error)
}
