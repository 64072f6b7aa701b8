//! Window functions that count their results, each of which may be as large as its whole frame.

use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::{Array, ArrayRef};
use arrow::compute::concat;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction, WindowFunctionParams};
use datafusion::logical_expr::function::{
    AccumulatorArgs, ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs,
};
use datafusion::logical_expr::window_state::WindowAggState;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, ExprSchemable, LogicalPlan,
    PartitionEvaluator, Signature, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition,
    WindowUDF, WindowUDFImpl,
};
use datafusion::physical_plan::PhysicalExpr;

use super::budget::Budget;
use super::sizes;
use super::stops::SLOW_ROWS;

/// The aggregates whose result for a moving frame takes a constant time.
const QUICK_AGGREGATES: [&str; 5] = ["count", "sum", "avg", "min", "max"];

/// Wraps the window functions whose results have a variable size, or may each take long. Their names stay the same.
pub(super) fn counted(plan: LogicalPlan, budget: &Arc<Budget>) -> Result<LogicalPlan> {
    let counted = plan.transform_up_with_subqueries(|mut node| {
        let LogicalPlan::Window(window) = &mut node else {
            return Ok(Transformed::no(node));
        };
        for mut expression in &mut window.window_expr {
            let is_variable = sizes::is_variable(&expression.get_type(window.input.schema())?);
            while let Expr::Alias(alias) = expression {
                expression = &mut alias.expr;
            }
            if let Expr::WindowFunction(call) = expression
                && (is_variable || may_be_slow(call))
            {
                call.fun = counting(call, is_variable, budget);
            }
        }
        Ok(Transformed::yes(node))
    });
    Ok(counted?.data)
}

fn may_be_slow(call: &WindowFunction) -> bool {
    match call.fun {
        WindowFunctionDefinition::AggregateUDF(_) => {
            !QUICK_AGGREGATES.contains(&call.fun.name()) && !covers_partition(&call.params)
        }
        // Each row searches the NULLs beside it.
        WindowFunctionDefinition::WindowUDF(_) => {
            call.params.null_treatment == Some(NullTreatment::IgnoreNulls)
        }
    }
}

fn counting(
    call: &WindowFunction,
    is_variable: bool,
    budget: &Arc<Budget>,
) -> WindowFunctionDefinition {
    let counter = Counter {
        budget: Arc::clone(budget),
        is_variable,
        is_broadcast: covers_partition(&call.params),
        is_filtered: call.params.filter.is_some(),
        rows: 0,
    };
    match &call.fun {
        WindowFunctionDefinition::AggregateUDF(inner) => Arc::new(AggregateUDF::new_from_impl(
            Counted(Arc::clone(inner), counter),
        ))
        .into(),
        WindowFunctionDefinition::WindowUDF(inner) => Arc::new(WindowUDF::new_from_impl(Counted(
            Arc::clone(inner),
            counter,
        )))
        .into(),
    }
}

fn covers_partition(call: &WindowFunctionParams) -> bool {
    let frame = &call.window_frame;
    let are_all_peers = frame.units == WindowFrameUnits::Range && call.order_by.is_empty();
    [&frame.start_bound, &frame.end_bound]
        .into_iter()
        .all(|bound| {
            bound.is_unbounded() || (are_all_peers && *bound == WindowFrameBound::CurrentRow)
        })
}

#[derive(Clone, Debug)]
struct Counter {
    budget: Arc<Budget>,
    is_variable: bool,
    /// Whether an aggregate is evaluated once and copied into each of its `rows`.
    is_broadcast: bool,
    /// Whether a `FILTER` hides some of the partition from `rows`.
    is_filtered: bool,
    rows: usize,
}

impl Counter {
    fn count(&self, result: ScalarValue, copies: usize) -> Result<ScalarValue> {
        self.budget.check_running()?;
        if !self.is_variable {
            return Ok(result);
        }
        let bytes = sizes::of_scalar(&result)?;
        if self.is_broadcast && self.is_filtered {
            let rows = self.budget.window_rows.load(Ordering::Relaxed);
            self.budget.check_window(bytes.saturating_mul(rows))?;
        }
        self.budget
            .add_window_result(bytes.saturating_mul(copies))?;
        Ok(result)
    }
}

/// A function, or its state for one partition.
#[derive(Debug)]
struct Counted<T>(T, Counter);

impl<T: PartialEq> PartialEq for Counted<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0 && self.1.is_broadcast == other.1.is_broadcast
    }
}

impl<T: Eq> Eq for Counted<T> {}

impl<T: Hash> Hash for Counted<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl AggregateUDFImpl for Counted<Arc<AggregateUDF>> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn window_function_schema_name(&self, params: &WindowFunctionParams) -> Result<String> {
        self.0.window_function_schema_name(params)
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(arguments)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(arguments)
    }

    fn default_value(&self, data_type: &DataType) -> Result<ScalarValue> {
        self.0.default_value(data_type)
    }

    fn accumulator(&self, arguments: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Counted(
            self.0.accumulator(arguments)?,
            self.1.clone(),
        )))
    }

    fn create_sliding_accumulator(
        &self,
        arguments: AccumulatorArgs,
    ) -> Result<Box<dyn Accumulator>> {
        let counter = Counter {
            is_broadcast: false,
            ..self.1.clone()
        };
        Ok(Box::new(Counted(
            self.0.create_sliding_accumulator(arguments)?,
            counter,
        )))
    }
}

impl Accumulator for Counted<Box<dyn Accumulator>> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.1.rows += values.first().map_or(0, |values| values.len());
        self.0.update_batch(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let copies = if self.1.is_broadcast { self.1.rows } else { 1 };
        self.1.count(self.0.evaluate()?, copies)
    }

    fn size(&self) -> usize {
        self.0.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.0.supports_retract_batch()
    }
}

impl WindowUDFImpl for Counted<Arc<WindowUDF>> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(arguments)
    }

    fn expressions(&self, arguments: ExpressionArgs) -> Vec<Arc<dyn PhysicalExpr>> {
        self.0.expressions(arguments)
    }

    fn field(&self, arguments: WindowUDFFieldArgs) -> Result<FieldRef> {
        self.0.field(arguments)
    }

    fn partition_evaluator(
        &self,
        arguments: PartitionEvaluatorArgs,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(Counted(
            self.0.partition_evaluator_factory(arguments)?,
            self.1.clone(),
        )))
    }
}

impl PartitionEvaluator for Counted<Box<dyn PartitionEvaluator>> {
    fn evaluate(&mut self, values: &[ArrayRef], range: &Range<usize>) -> Result<ScalarValue> {
        self.1.count(self.0.evaluate(values, range)?, 1)
    }

    fn evaluate_ranges(
        &mut self,
        values: &[ArrayRef],
        ranges: &[Range<usize>],
    ) -> Result<ArrayRef> {
        if self.1.is_variable {
            let results = ranges.iter().map(|range| self.evaluate(values, range));
            return ScalarValue::iter_to_array(results.collect::<Result<Vec<_>>>()?);
        }
        let mut results = Vec::new();
        for ranges in ranges.chunks(SLOW_ROWS) {
            self.1.budget.check_running()?;
            results.push(self.0.evaluate_ranges(values, ranges)?);
        }
        Ok(concat(&Vec::from_iter(results.iter().map(AsRef::as_ref)))?)
    }

    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let results = self.0.evaluate_all(values, rows)?;
        if self.1.is_variable {
            self.1.budget.add_window_result(sizes::of_array(&results))?;
        }
        Ok(results)
    }

    fn memoize(&mut self, state: &mut WindowAggState) -> Result<()> {
        self.0.memoize(state)
    }

    fn get_range(&self, row: usize, rows: usize) -> Result<Range<usize>> {
        self.0.get_range(row, rows)
    }

    fn is_causal(&self) -> bool {
        self.0.is_causal()
    }

    fn supports_bounded_execution(&self) -> bool {
        self.0.supports_bounded_execution()
    }

    fn uses_window_frame(&self) -> bool {
        self.0.uses_window_frame()
    }
}
