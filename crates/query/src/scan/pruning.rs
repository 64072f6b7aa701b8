//! File skipping by partition values and statistics. A value that is missing or unreadable excludes nothing.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, StringArray, UInt64Array, make_comparator,
};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, SchemaRef, TimestampMicrosecondType};
use datafusion_common::{Column, ScalarValue};
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::{CastExpr, NegativeExpr, TryCastExpr};
use datafusion_physical_expr::utils::{conjunction, split_conjunction};
use datafusion_pruning::{PruningPredicate, PruningPredicateBuilder, PruningStatistics};
use serde_json::Value;
use tidegate_delta::TableSchema;
use tidegate_delta::actions::AddFile;

/// The files that may hold rows that satisfy the predicate.
#[must_use]
pub fn matching(
    files: Vec<Arc<AddFile>>,
    table: &TableSchema,
    predicate: &Arc<dyn PhysicalExpr>,
    schema: &SchemaRef,
) -> Vec<Arc<AddFile>> {
    match compile(predicate, schema) {
        Some(predicate) => matching_compiled(files, table, &predicate),
        None => files,
    }
}

pub(super) fn matching_compiled(
    files: Vec<Arc<AddFile>>,
    table: &TableSchema,
    predicate: &PruningPredicate,
) -> Vec<Arc<AddFile>> {
    let keep = evaluate(predicate, &FileStatistics::new(table, &files));
    files
        .into_iter()
        .zip(keep)
        .filter_map(|(file, keep)| keep.then_some(file))
        .collect()
}

/// A predicate on rows as one on statistics. None if it can exclude nothing.
pub(super) fn compile(
    predicate: &Arc<dyn PhysicalExpr>,
    schema: &SchemaRef,
) -> Option<Arc<PruningPredicate>> {
    let terms = split_conjunction(predicate)
        .into_iter()
        .filter(|term| !changes_order(term, schema));
    PruningPredicateBuilder::new()
        .with_file_schema(Arc::clone(schema))
        .build(conjunction(terms.cloned()))
}

/// DataFusion applies any cast or negation to the bounds. But -1 and 1 as booleans do not enclose 0, and negation wraps.
fn changes_order(expression: &Arc<dyn PhysicalExpr>, schema: &SchemaRef) -> bool {
    let is_cast = expression.downcast_ref::<CastExpr>().is_some()
        || expression.downcast_ref::<TryCastExpr>().is_some();
    let is_time = |own: &DataType| matches!(own, DataType::Date32 | DataType::Timestamp(..));
    let keeps_order = |input: &Arc<dyn PhysicalExpr>| match (
        input.data_type(schema),
        expression.data_type(schema),
    ) {
        (Ok(from), Ok(to)) => {
            (from.is_numeric() && to.is_numeric())
                || (from.is_string() && to.is_string())
                || (is_time(&from) && is_time(&to))
        }
        _ => false,
    };
    expression.downcast_ref::<NegativeExpr>().is_some()
        || expression
            .children()
            .into_iter()
            .any(|child| (is_cast && !keeps_order(child)) || changes_order(child, schema))
}

/// For each file or row group, whether it may hold a matching row.
pub(super) fn evaluate(
    predicate: &PruningPredicate,
    statistics: &dyn PruningStatistics,
) -> Vec<bool> {
    // The error is not logged, because it may quote a bound.
    predicate.prune(statistics).unwrap_or_else(|_| {
        tracing::debug!("failed to evaluate a predicate on statistics; skipping nothing");
        vec![true; statistics.num_containers()]
    })
}

/// For each file, whether one of the keys is within the bounds of all key columns.
#[must_use]
pub fn may_hold_keys(files: &[Arc<AddFile>], table: &TableSchema, keys: &RecordBatch) -> Vec<bool> {
    let statistics = FileStatistics::new(table, files);
    let mut limits = Vec::new();
    for (field, values) in keys.schema_ref().fields().iter().zip(keys.columns()) {
        let column = Column::new_unqualified(field.name().as_str());
        for (bounds, outside) in [
            (statistics.min_values(&column), Ordering::Less),
            (statistics.max_values(&column), Ordering::Greater),
        ] {
            if let Some(bounds) = bounds
                && let Ok(compare) =
                    make_comparator(values.as_ref(), bounds.as_ref(), SortOptions::default())
            {
                limits.push((bounds, compare, outside));
            }
        }
    }
    let is_within = |key: usize, file: usize| {
        limits.iter().all(|(bounds, compare, outside)| {
            bounds.is_null(file) || compare(key, file) != *outside
        })
    };
    (0..files.len())
        .map(|file| (0..keys.num_rows()).any(|key| is_within(key, file)))
        .collect()
}

struct FileStatistics<'a> {
    table: &'a TableSchema,
    files: Vec<(&'a AddFile, Value)>,
}

impl<'a> FileStatistics<'a> {
    fn new(table: &'a TableSchema, files: &'a [Arc<AddFile>]) -> Self {
        let parse = |file: &AddFile| serde_json::from_str(file.stats.as_deref()?).ok();
        Self {
            table,
            files: files
                .iter()
                .map(|file| (file.as_ref(), parse(file).unwrap_or(Value::Null)))
                .collect(),
        }
    }

    fn bounds(&self, column: &str, side: &str) -> Option<ArrayRef> {
        let data_type = self.table.arrow().field_with_name(column).ok()?.data_type();
        // Writers differ in how they bound NaN and encode bytes.
        if data_type.is_floating() || data_type.is_nested() || *data_type == DataType::Binary {
            return None;
        }
        let name = self.table.physical_name(column);
        let is_partition = self.table.is_partition_column(column);
        // Other writers may truncate strings and round decimals.
        let may_be_lossy = matches!(data_type, DataType::Utf8 | DataType::Decimal128(..));
        let texts = self
            .files
            .iter()
            .map(|(file, stats)| match &stats[side][name] {
                _ if is_partition => partition_value(file, name).map(str::to_owned),
                _ if may_be_lossy && !file.is_own() => None,
                Value::String(text) => Some(text.clone()),
                Value::Number(number) => Some(number.to_string()),
                _ => None,
            });
        cast(&texts.collect::<StringArray>(), data_type).ok()
    }
}

fn partition_value<'a>(file: &'a AddFile, name: &str) -> Option<&'a str> {
    file.partition_values
        .get(name)?
        .as_deref()
        .filter(|text| !text.is_empty())
}

impl PruningStatistics for FileStatistics<'_> {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        self.bounds(&column.name, "minValues")
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        let bounds = self.bounds(&column.name, "maxValues")?;
        let Some(times) = bounds.as_primitive_opt::<TimestampMicrosecondType>() else {
            return Some(bounds);
        };
        // Delta truncates timestamp statistics to milliseconds.
        let widened =
            times.unary::<_, TimestampMicrosecondType>(|micros| micros.saturating_add(999));
        Some(Arc::new(widened.with_data_type(bounds.data_type().clone())))
    }

    fn num_containers(&self) -> usize {
        self.files.len()
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        let name = self.table.physical_name(&column.name);
        let is_partition = self.table.is_partition_column(&column.name);
        let counts = self.files.iter().map(|(file, stats)| {
            match (is_partition, partition_value(file, name)) {
                (true, Some(_)) => Some(0),
                (true, None) => stats["numRecords"].as_u64(),
                (false, _) => stats["nullCount"][name].as_u64(),
            }
        });
        Some(Arc::new(counts.collect::<UInt64Array>()))
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        let counts = self
            .files
            .iter()
            .map(|(_, stats)| stats["numRecords"].as_u64());
        Some(Arc::new(counts.collect::<UInt64Array>()))
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}
