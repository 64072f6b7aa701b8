//! Moves `median`, `percentile` and `mode` into their aggregates.
//!
//! A query computes them from a list of all values, above the aggregate. A state table would store those lists, and
//! write them again with each change.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, new_null_array};
use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, Aggregate, AggregateUDF, AggregateUDFImpl, EmitTo, Expr, GroupsAccumulator,
    LogicalPlan, Signature, ident,
};
use datafusion::physical_expr::PhysicalExpr;

use super::aggregates::{call_of, position_in};
use super::obstacles::{PERCENTILES, reads_only_groups};
use super::rows::{conform, nullable};

/// Takes a plan before optimization, which then removes the lists.
pub(super) fn move_into_aggregates(
    query: LogicalPlan,
    state: &SessionState,
) -> Result<LogicalPlan> {
    let moved = query.transform_up_with_subqueries(|node| {
        let LogicalPlan::Projection(select) = &node else {
            return Ok(Transformed::no(node));
        };
        // A percentile of stored groups is recomputed from them.
        match aggregate_below(&select.input)
            .filter(|below| !reads_only_groups(&below.input))
            .cloned()
        {
            Some(aggregate) => move_down(node, &aggregate, &mut Vec::new(), state),
            None => Ok(Transformed::no(node)),
        }
    });
    Ok(moved?.data)
}

/// The aggregate of a `SELECT`, below its `HAVING` and its windows.
fn aggregate_below(node: &LogicalPlan) -> Option<&Aggregate> {
    match node {
        LogicalPlan::Aggregate(aggregate) => Some(aggregate),
        LogicalPlan::Filter(filter) => aggregate_below(&filter.input),
        LogicalPlan::Window(window) => aggregate_below(&window.input),
        _ => None,
    }
}

fn move_down(
    node: LogicalPlan,
    aggregate: &Aggregate,
    measures: &mut Vec<Expr>,
    state: &SessionState,
) -> Result<Transformed<LogicalPlan>> {
    let name = |position: usize| format!("__tidegate_percentile_{position}");
    let node = if let LogicalPlan::Aggregate(mut extended) = node {
        let named = measures.iter().cloned().enumerate();
        extended
            .aggr_expr
            .extend(named.map(|(position, measure)| measure.alias(name(position))));
        LogicalPlan::Aggregate(extended)
    } else {
        // An operator can use a measure only once its input has it.
        node.apply_expressions(|value| {
            value.apply(|part| {
                let measure = measure_of(part, aggregate, state);
                Ok(
                    match measure.map(|measure| position_in(measures, measure)) {
                        Some(_) => TreeNodeRecursion::Jump,
                        None => TreeNodeRecursion::Continue,
                    },
                )
            })
        })?;
        let node = node.map_children(|input| move_down(input, aggregate, measures, state))?;

        let names = NamePreserver::new(&node.data);
        let replaced = node.data.map_expressions(|value| {
            let saved = names.save(&value);
            let value = value.transform_down(|part| {
                Ok(match measure_of(&part, aggregate, state) {
                    Some(measure) => Transformed::yes(ident(name(position_in(measures, measure)))),
                    None => Transformed::no(part),
                })
            });
            Ok(value?.update_data(|value| saved.restore(value)))
        });
        replaced?.data
    };
    if measures.is_empty() {
        return Ok(Transformed::no(node));
    }
    node.recompute_schema().map(Transformed::yes)
}

/// The call that replaces a percentile. None unless that can be evaluated from one of the aggregate's lists alone.
fn measure_of(value: &Expr, aggregate: &Aggregate, state: &SessionState) -> Option<Expr> {
    if !matches!(value, Expr::ScalarFunction(call) if PERCENTILES.contains(&call.name()))
        || value.is_volatile()
    {
        return None;
    }
    let list = value.column_refs().into_iter().next()?;
    let position = aggregate.schema.maybe_index_of_column(list)?;
    let groups = aggregate.schema.fields().len() - aggregate.aggr_expr.len();
    let call = call_of(&aggregate.aggr_expr[position.checked_sub(groups)?]);
    let mut call = call.filter(|call| call.func.name() == "array_agg")?.clone();
    let field = Arc::clone(&aggregate.schema.fields()[position]);
    let no_values = new_null_array(field.data_type(), 1);
    let schema = DFSchema::try_from(Schema::new(vec![field])).ok()?;
    let formula = Formula(
        state.create_physical_expr(value.clone(), &schema).ok()?,
        nullable(&schema),
    );
    call.params.order_by.clear();
    call.func = Arc::new(AggregateUDF::new_from_impl(Percentile {
        name: value.to_string(),
        collect: Arc::clone(&call.func),
        result: formula.evaluate(no_values).ok()?.data_type().clone(),
        formula,
    }));
    Some(Expr::AggregateFunction(call))
}

/// An expression over one column of lists.
#[derive(Clone, Debug)]
struct Formula(Arc<dyn PhysicalExpr>, SchemaRef);

impl Formula {
    fn evaluate(&self, lists: ArrayRef) -> Result<ArrayRef> {
        let count = lists.len();
        self.0
            .evaluate(&conform(&self.1, &[lists], count)?)?
            .into_array(count)
    }
}

#[derive(Debug)]
struct Percentile {
    /// The text of the formula, which identifies the function.
    name: String,
    collect: Arc<AggregateUDF>,
    formula: Formula,
    result: DataType,
}

impl PartialEq for Percentile {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && self.result == other.result
    }
}

impl Eq for Percentile {}

impl Hash for Percentile {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl AggregateUDFImpl for Percentile {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        self.collect.signature()
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn state_fields(&self, call: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.collect.state_fields(call)
    }

    fn accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Lists(
            self.collect.accumulator(call)?,
            self.formula.clone(),
        )))
    }

    fn groups_accumulator_supported(&self, call: AccumulatorArgs) -> bool {
        self.collect.groups_accumulator_supported(call)
    }

    fn create_groups_accumulator(
        &self,
        call: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let lists = self.collect.create_groups_accumulator(call)?;
        Ok(Box::new(Lists(lists, self.formula.clone())))
    }
}

/// An accumulator of `array_agg` whose results pass through a formula.
#[derive(Debug)]
struct Lists<A>(A, Formula);

impl Accumulator for Lists<Box<dyn Accumulator>> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&self.1.evaluate(self.0.evaluate()?.to_array()?)?, 0)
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
}

impl GroupsAccumulator for Lists<Box<dyn GroupsAccumulator>> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.0.update_batch(values, groups, filter, count)
    }

    fn evaluate(&mut self, groups: EmitTo) -> Result<ArrayRef> {
        self.1.evaluate(self.0.evaluate(groups)?)
    }

    fn state(&mut self, groups: EmitTo) -> Result<Vec<ArrayRef>> {
        self.0.state(groups)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.0.merge_batch(states, groups, count)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        self.0.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        self.0.size()
    }
}
