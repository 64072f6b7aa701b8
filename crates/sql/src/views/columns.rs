//! Checks that a view's table can still store the result of its query, after its inputs have changed their columns.

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::LogicalPlan;
use tidegate_change::spec::ColumnChange;
use tidegate_change::{Error, Result, Warning, WarningCode};

use super::query::ViewQuery;
use crate::catalog::spec::declared_columns;
use crate::error::invalid;
use crate::functions::assign;
use crate::plan::Planner;
use crate::plan::lineage::{column_changes, origins};
use crate::sources::TableRows;
use crate::syntax::types::sql_name;

/// The property that lists, in JSON, the columns whose type the user declared. Views of earlier releases lack it.
pub(super) const TYPED_COLUMNS: &str = "view.typedColumns";
const REMEDY: &str = "run CREATE OR REPLACE MATERIALIZED VIEW to adopt the query's columns";

/// How the result of a query maps to the columns of its view.
#[derive(Clone, Debug, Default)]
pub(super) struct Columns {
    /// The name that each column of the view now has in the result.
    pub(super) result_names: Vec<String>,
    pub(super) warnings: Vec<String>,
    narrow: Vec<NarrowColumn>,
}

/// A column whose inferred type cannot hold every value that the query now returns.
#[derive(Clone, Debug)]
struct NarrowColumn {
    position: usize,
    field: Field,
    message: String,
}

impl Columns {
    /// Fails if storing these rows would round a value.
    pub(super) fn check_values(&self, rows: RecordBatch) -> Result<RecordBatch> {
        for NarrowColumn {
            position,
            field,
            message,
        } in &self.narrow
        {
            let values = rows.column(*position);
            let restored = assign(values, field.name(), field.data_type())
                .and_then(|stored| assign(&stored, field.name(), values.data_type()));
            let has_values = values.logical_null_count() < values.len();
            if has_values && !restored.is_ok_and(|restored| restored.to_data() == values.to_data())
            {
                return Err(invalid(message.clone()).with_hint(REMEDY));
            }
        }
        Ok(rows)
    }
}

pub(super) fn match_columns(
    query: &ViewQuery,
    planner: &Planner<'_>,
    plan: &LogicalPlan,
) -> Result<Columns> {
    let view = &query.spec;
    let result = planner.result_schema(plan)?;
    // Only such a query can return other columns than it once did.
    let has_star = query.stored.view.sql.contains('*');
    let table = &view.name;
    let typed = view
        .properties
        .get(TYPED_COLUMNS)
        .map(|list| serde_json::from_str::<Vec<String>>(list));
    let typed = typed.transpose().map_err(|e| {
        Error::corrupt(format!("table {table}: invalid {TYPED_COLUMNS}")).with_source(e)
    })?;
    let stored = declared_columns(view)?;
    let mut columns = Columns::default();
    if result.fields().len() > stored.fields().len() {
        columns.warnings.push(format!(
            "warning: the query of {table} has new columns; {REMEDY}"
        ));
    }
    for (position, column) in stored.fields().iter().enumerate() {
        let name = column.name();
        let mut same_column = result
            .fields()
            .iter()
            .find(|field| field.name().eq_ignore_ascii_case(name));
        if same_column.is_none() {
            same_column =
                renamed_position(plan, name)?.and_then(|found| result.fields().get(found));
        }
        columns
            .result_names
            .push(same_column.unwrap_or(column).name().clone());
        // The generated name of an expression can differ between releases.
        let same_position = result
            .fields()
            .get(position)
            .filter(|field| !has_star || field.name().contains('('));
        let Some(found) = same_column.or(same_position) else {
            return Err(invalid(format!(
                "the query of {table} no longer has the column {name}"
            ))
            .with_hint(REMEDY));
        };
        if converts_exactly(found.data_type(), column.data_type()) {
            continue;
        }
        let message = format!(
            "column {name} of {table} is {}, but its query now returns {}",
            sql_name(column.data_type())?,
            sql_name(found.data_type())?
        );
        match &typed {
            Some(typed) if typed.contains(name) => {}
            Some(_) => columns.narrow.push(NarrowColumn {
                position,
                field: column.as_ref().clone(),
                message,
            }),
            None => {
                let warning =
                    Warning::new(WarningCode::ViewInexact, format!("{message}; {REMEDY}"));
                columns.warnings.push(warning.to_string());
            }
        }
    }
    Ok(columns)
}

/// The position of the only result column that copies a table's column with this earlier name.
fn renamed_position(plan: &LogicalPlan, earlier_name: &str) -> Result<Option<usize>> {
    let mut positions = Vec::new();
    for (position, sources) in origins(plan).iter().enumerate() {
        for (relation, name) in sources {
            let Some(table) = TableRows::of(relation) else {
                continue;
            };
            let changes = column_changes(&table.scan)?;
            let is_copy = ColumnChange::follow(&changes, earlier_name)
                .is_some_and(|current| current.eq_ignore_ascii_case(name));
            // A join or an alias can copy the same column under another name.
            if is_copy
                && plan
                    .schema()
                    .field(position)
                    .name()
                    .eq_ignore_ascii_case(name)
            {
                positions.push(position);
                break;
            }
        }
    }
    Ok(positions.pop().filter(|_| positions.is_empty()))
}

/// Whether storing a value either keeps it or fails.
fn converts_exactly(from: &DataType, to: &DataType) -> bool {
    let scale = |data_type: &DataType| match data_type {
        DataType::Decimal128(_, scale) => Some(*scale),
        _ => data_type.is_integer().then_some(0),
    };
    match (from, to) {
        (_, DataType::Utf8) | (DataType::Float32, DataType::Float64) => true,
        _ if from.is_nested() => sql_name(from).ok() == sql_name(to).ok(),
        _ => {
            from == to
                || scale(from)
                    .zip(scale(to))
                    .is_some_and(|(from, to)| from <= to)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_digits_fail_by_themselves_but_more_decimals_would_be_rounded() {
        let money = DataType::Decimal128(10, 2);
        assert!(converts_exactly(&DataType::Int64, &DataType::Int32));
        assert!(converts_exactly(&DataType::Decimal128(20, 2), &money));
        assert!(!converts_exactly(&DataType::Decimal128(10, 4), &money));
        assert!(!converts_exactly(&DataType::Float64, &money));
    }
}
