//! Fits a view's table to the result of its query, after its inputs have changed their columns.
//!
//! An inferred type follows the query. That replaces the table and stops its streams, so another type of number waits for a
//! value that needs it. The view warns until then, unless its column holds fractions and the query returns integers.
//! A streaming table keeps its types, because it cannot compute its rows again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::LogicalPlan;
use tidegate_change::spec::ColumnChange;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, types};

use super::query::ViewQuery;
use crate::catalog::spec::declared_columns;
use crate::dml::NewTable;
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
    /// A message for each column that keeps a type which may no longer fit, and one if the query has new columns.
    pub(super) outdated: Vec<String>,
    /// The new types, by the position of their column.
    new_types: Vec<(usize, DataType)>,
    narrow: Vec<NarrowColumn>,
    /// The flag that `check_values` sets when a value does not fit a narrow column.
    ///
    /// `adopt_types` replaces it with the flag of the refresh's request if a retry could adopt new types. Otherwise, as
    /// in a streaming table or a comparison, nothing reads it, and the error of `check_values` is final.
    is_outgrown: Arc<AtomicBool>,
}

/// A column whose inferred type cannot hold every value that the query now returns.
#[derive(Clone, Debug)]
struct NarrowColumn {
    position: usize,
    field: Field,
    message: String,
    /// Whether computations on the stored values can give other results than on those of the query.
    is_inexact: bool,
}

impl Columns {
    /// Gives a view's spec the new types if it needs them, and returns the table that then replaces the stored one.
    ///
    /// The types are needed if a changed column cannot stay narrow, or if the previous attempt set `is_outgrown`. This
    /// function always clears that flag. If the columns stay narrow, it keeps the flag for `check_values` to set, and
    /// adds a message to `inexact` if computations on them can be inexact.
    pub(super) fn adopt_types(
        &mut self,
        view: &mut ViewQuery,
        is_stored: bool,
        is_outgrown: &Arc<AtomicBool>,
        inexact: &mut Vec<String>,
    ) -> Result<Option<NewTable>> {
        let is_needed =
            is_outgrown.swap(false, Ordering::Relaxed) || self.new_types.len() > self.narrow.len();
        if self.new_types.is_empty() {
            return Ok(None);
        }
        if !is_stored {
            let message = format!(
                "an input of {} changed its types while the view was defined",
                view.spec.name
            );
            return Err(
                Error::new(Code::CommitConflict, message).with_hint("run the statement again")
            );
        }
        if !is_needed {
            self.is_outgrown = Arc::clone(is_outgrown);
            let inexact_columns = self.narrow.iter().filter(|column| column.is_inexact);
            let causes = Vec::from_iter(inexact_columns.map(|column| column.message.as_str()));
            if causes.is_empty() {
                return Ok(None);
            }
            let message = format!(
                "{}, so computations in queries of the view can overflow or round; {REMEDY}",
                causes.join("; ")
            );
            self.warnings
                .push(Warning::new(WarningCode::ViewInexact, &message).to_string());
            inexact.push(message);
            return Ok(None);
        }
        self.narrow.clear();
        view.replaced = Some(view.spec.clone());
        let spec = &mut view.spec;
        let mut declared = spec.schema.take().unwrap_or_default();
        for (position, data_type) in self.new_types.drain(..) {
            let column = &mut declared[position];
            spec.properties
                .remove(&format!("column.{}.sqlType", column.name));
            column.type_name = spec.declare_sql_type(&column.name, &data_type)?;
            let message = format!(
                "column {} of {} became {}, so all rows were replaced; streams of the view must start over",
                column.name,
                spec.name,
                sql_name(&data_type)?
            );
            self.warnings
                .push(Warning::new(WarningCode::TableRecreated, message).to_string());
        }
        spec.schema = Some(declared);
        Ok(Some(NewTable {
            spec: spec.clone(),
            replaces: true,
        }))
    }

    /// Fails if storing these rows would round or overflow a value in a narrow column.
    ///
    /// It then also sets `is_outgrown`, so that `refresh::run` retries, and `adopt_types` changes the types in that
    /// retry.
    pub(super) fn check_values(&self, rows: RecordBatch) -> Result<RecordBatch> {
        for NarrowColumn {
            position,
            field,
            message,
            ..
        } in &self.narrow
        {
            let values = rows.column(*position);
            let restored = assign(values, field.name(), field.data_type())
                .and_then(|stored| assign(&stored, field.name(), values.data_type()));
            let has_values = values.logical_null_count() < values.len();
            if has_values && !restored.is_ok_and(|restored| restored.to_data() == values.to_data())
            {
                self.is_outgrown.store(true, Ordering::Relaxed);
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
        columns
            .outdated
            .push(format!("the query of {table} has new columns; {REMEDY}"));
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
        let is_declared = typed
            .iter()
            .flatten()
            .any(|typed| typed.eq_ignore_ascii_case(name));
        if is_declared || fits(found.data_type(), column.data_type()) {
            continue;
        }
        let message = format!(
            "column {name} of {table} is {}, but its query now returns {}",
            sql_name(column.data_type())?,
            sql_name(found.data_type())?
        );
        if typed.is_none() {
            columns.outdated.push(format!("{message}; {REMEDY}"));
            continue;
        }
        let is_streaming = query.stored.is_streaming;
        if !is_streaming {
            columns
                .new_types
                .push((position, found.data_type().clone()));
        }
        if is_streaming && *column.data_type() == DataType::Utf8 {
            columns
                .outdated
                .push(format!("{message}; declare the streaming table again"));
        } else if is_streaming || compare_alike(found.data_type(), column.data_type()) {
            columns.narrow.push(NarrowColumn {
                position,
                field: column.as_ref().clone(),
                is_inexact: !(found.data_type().is_integer() && column.data_type().is_floating()),
                message,
            });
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

/// Whether a column holds every value of a type, and compares them alike.
fn fits(from: &DataType, to: &DataType) -> bool {
    sql_name(from).ok() == sql_name(to).ok()
        || (compare_alike(from, to) && types::widens_to(from, to))
}

/// Whether the values that both types hold compare alike. A decimal fraction such as 0.1 is no float.
fn compare_alike(first: &DataType, second: &DataType) -> bool {
    let has_integer = first.is_integer() || second.is_integer();
    first.is_numeric()
        && second.is_numeric()
        && (has_integer || first.is_floating() == second.is_floating())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_narrower_number_fits_another_type() {
        let money = DataType::Decimal128(10, 2);
        assert!(fits(&DataType::Int32, &DataType::Int64));
        assert!(fits(&DataType::Decimal128(8, 2), &money));
        assert!(fits(&DataType::Int32, &DataType::Float64));
        assert!(!fits(&DataType::Int64, &DataType::Float64));
        assert!(!fits(&DataType::Int64, &DataType::Int32));
        assert!(!fits(&DataType::Decimal128(10, 4), &money));
        assert!(!fits(&money, &DataType::Utf8));
    }
}
