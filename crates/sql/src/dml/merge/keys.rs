//! What the condition of a `MERGE` requires of the target's columns.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field};
use datafusion::common::DFSchema;
use datafusion::common::hash_utils::{QualityRandomState, create_hashes};
use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator};
use tidegate_change::Result;

use super::super::target::Target;
use crate::error::{from_arrow, from_datafusion};
use crate::functions::{Function, table_type};
use crate::plan::comparisons::Spaces;

/// Conditions that every matching pair of rows satisfies.
pub(super) struct JoinKeys {
    /// Columns of the target, each with the source expression that it equals, in the column's type.
    pub(super) columns: Vec<Field>,
    pub(super) values: Vec<Expr>,
    /// For each, whether the column is compared without its trailing spaces. No index or bound then finds its values.
    pub(super) are_unpadded: Vec<bool>,
    /// Terms that only read the target.
    pub(super) filters: Vec<Expr>,
}

impl JoinKeys {
    pub(super) fn of(target: &Target, on: &Expr, source: &DFSchema, stored: &DFSchema) -> Self {
        let mut terms = split_conjunction(on);
        terms.retain(|term| is_repeatable(term));
        // Equal floats and nested values need not have equal bytes.
        let columns = target
            .visible
            .fields()
            .iter()
            .filter(|field| !field.data_type().is_floating() && !field.data_type().is_nested());
        let pairs = columns.filter_map(|field| {
            let value_of = |column: &Expr| {
                terms
                    .iter()
                    .find_map(|term| equated(term, (field, column), source))
            };
            let column = target.column(field.name());
            let (value, is_unpadded) = match value_of(&column) {
                Some(value) => (value, false),
                None => (value_of(&Spaces::Removed.of(column))?, true),
            };
            Some((field.as_ref().clone(), value, is_unpadded))
        });
        let (columns, values, are_unpadded) = pairs.collect();
        let filters = terms.into_iter().filter(|term| reads_only(term, stored));
        Self {
            columns,
            values,
            are_unpadded,
            filters: filters.cloned().collect(),
        }
    }

    pub(super) fn of_target(&self, target: &Target) -> Vec<Expr> {
        let columns = self.columns.iter();
        columns.map(|field| target.column(field.name())).collect()
    }

    /// The keys, which are the last columns of a batch, in the types of the target.
    pub(super) fn arrays(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let keys = &batch.columns()[batch.num_columns() - self.columns.len()..];
        let typed = keys.iter().zip(&self.columns);
        let typed =
            typed.map(|(values, field)| cast(values, field.data_type()).map_err(from_arrow));
        typed.collect()
    }

    /// A hash of each row's key.
    pub(super) fn hashes(&self, batch: &RecordBatch) -> Result<Vec<u64>> {
        let mut hashes = vec![0; batch.num_rows()];
        let state = QualityRandomState::with_seed(SEED);
        let mut keys = self.arrays(batch)?;
        for (values, _) in keys
            .iter_mut()
            .zip(&self.are_unpadded)
            .filter(|(_, is)| **is)
        {
            let texts = values.as_string::<i32>().iter();
            let unpadded = texts.map(|text| Some(text?.trim_end_matches(' ')));
            *values = Arc::new(unpadded.collect::<StringArray>());
        }
        create_hashes(&keys, &state, &mut hashes).map_err(from_datafusion)?;
        Ok(hashes)
    }
}

/// Differs from the seeds of DataFusion's join, which partitions the same keys again.
const SEED: u64 = 0x006d_6572_6765;

/// Whether a term can be evaluated outside the join, with the same result.
fn is_repeatable(term: &Expr) -> bool {
    let is_subquery = |node: &Expr| {
        Ok(matches!(
            node,
            Expr::ScalarSubquery(_)
                | Expr::InSubquery(_)
                | Expr::Exists(_)
                | Expr::SetComparison(_)
        ))
    };
    !term.is_volatile() && matches!(term.exists(is_subquery), Ok(false))
}

fn reads_only(expression: &Expr, schema: &DFSchema) -> bool {
    let columns = expression.column_refs();
    columns.iter().all(|column| schema.has_column(column))
}

/// The source expression that a term equates with a column, as a value of that column's type.
fn equated(term: &Expr, (field, column): (&Field, &Expr), source: &DFSchema) -> Option<Expr> {
    let Expr::BinaryExpr(BinaryExpr {
        left,
        op: Operator::Eq | Operator::IsNotDistinctFrom,
        right,
    }) = term
    else {
        return None;
    };
    let (_, value) = [(left, right), (right, left)]
        .into_iter()
        .find(|(side, _)| ***side == *column)?;
    // Equal values must convert to exactly the stored one.
    let is_exact = |own: &DataType| own.is_integer() || matches!(own, DataType::Decimal128(..));
    let from = table_type(&value.get_type(source).ok()?);
    let converts = from == *field.data_type() || (is_exact(&from) && is_exact(field.data_type()));
    (converts && reads_only(value, source))
        .then(|| Function::TryCast(field.data_type().clone()).call(vec![*value.clone()]))
}
