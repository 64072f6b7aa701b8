//! Follows marked text and the clock from the scans of a plan to the places that compare them.
//!
//! A mark stays on a value that is passed on unchanged, as by `CASE` or `max`. Any other function ends it, which is how
//! a query says what it wants to compare. The clock reaches every value that is computed from it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchemaRef, Result};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Distinct, Expr, JoinType, LogicalPlan, Operator, SortExpr, TableScan, Volatility, lit,
};
use tidegate_change::spec::{ResolvedSpec, TextComparison};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_engine::lineage::{Lineage, VIEW_DEFINITION};

use super::rules::{Operand, Usage, explanation, may_differ};
use crate::error::{from_datafusion, to_datafusion};
use crate::sources::TableRows;

/// The columns that one message names, so that it fits in a stored warning.
const NAMED_MAX: usize = 4;

/// Whether anything depends on the order of a plan's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowOrder {
    Used,
    Ignored,
}

/// What is known about a column or an expression.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// Each with the `table.column` that it comes from.
    pub(crate) marks: BTreeSet<(TextComparison, String)>,
    reads_clock: bool,
    /// Set for a literal, to its text or None.
    literal: Option<Option<String>>,
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// The columns of the result.
    pub(crate) columns: Vec<Facts>,
    /// Whether the clock is compared, combined with a column, or generates rows. A mere timestamp of the refresh does not count.
    pub(crate) depends_on_clock: bool,
    /// For each text column at any level of the plan, whether it is a number wherever it has this qualified name.
    pub(super) is_number: HashMap<Column, bool>,
    /// The columns that are compared differently, by explanation.
    differences: BTreeMap<&'static str, BTreeSet<String>>,
    /// The inputs that an expression can read, innermost last.
    scopes: Vec<(DFSchemaRef, Vec<Facts>)>,
}

impl Trace {
    pub(crate) fn of(plan: &LogicalPlan, order: RowOrder) -> tidegate_change::Result<Self> {
        let mut trace = Self::default();
        trace.columns = trace.plan(plan, order).map_err(from_datafusion)?;
        Ok(trace)
    }

    /// One message for each kind of difference.
    pub(crate) fn messages(&self) -> Vec<String> {
        let messages = self.differences.iter().map(|(explanation, columns)| {
            let names = Vec::from_iter(columns.iter().take(NAMED_MAX).cloned()).join(", ");
            let more = if columns.len() > NAMED_MAX { " and other columns" } else { "" };
            format!("the query treats {names}{more} as plain text, but the source database {explanation}")
        });
        messages.collect()
    }

    fn plan(&mut self, plan: &LogicalPlan, order: RowOrder) -> Result<Vec<Facts>> {
        let input_order = match plan {
            LogicalPlan::Limit(_) => RowOrder::Used,
            LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) => {
                order
            }
            _ => RowOrder::Ignored,
        };
        let depth = self.scopes.len();
        let mut inputs = Vec::new();
        for input in plan.inputs() {
            let columns = self.plan(input, input_order)?;
            inputs.extend(columns.iter().cloned());
            self.scopes.push((Arc::clone(input.schema()), columns));
        }
        let mut columns = self.operator(plan, inputs, order)?;
        self.scopes.truncate(depth);
        columns.resize(plan.schema().fields().len(), Facts::default());
        for ((qualifier, field), facts) in plan.schema().iter().zip(&mut columns) {
            facts.literal = None;
            if *field.data_type() != DataType::Utf8 {
                if !field.data_type().is_nested() {
                    facts.marks.clear();
                }
                continue;
            }
            let is_number = facts.marks.iter().any(|(mark, _)| {
                matches!(
                    mark,
                    TextComparison::Number | TextComparison::FixedScaleNumber
                )
            });
            let column = Column::new(qualifier.cloned(), field.name());
            *self.is_number.entry(column).or_insert(true) &= is_number;
        }
        Ok(columns)
    }

    /// Turns the columns of all inputs into those of the operator, which may be followed by surplus ones.
    fn operator(
        &mut self,
        plan: &LogicalPlan,
        mut columns: Vec<Facts>,
        order: RowOrder,
    ) -> Result<Vec<Facts>> {
        let width = plan.schema().fields().len();
        match plan {
            LogicalPlan::TableScan(scan) => return scanned(scan).map_err(to_datafusion),
            LogicalPlan::Projection(node) => return self.values(&node.expr),
            LogicalPlan::Window(node) => columns.extend(self.values(&node.window_expr)?),
            LogicalPlan::Filter(node) => self.condition(&node.predicate)?,
            LogicalPlan::Sort(node) if order == RowOrder::Used || node.fetch.is_some() => {
                self.sort(&node.expr)?;
            }
            LogicalPlan::Aggregate(node) => {
                columns = self.values(grouping_set_to_exprlist(&node.group_expr)?)?;
                self.note(&columns, Usage::Group);
                // Grouping sets add a column with their id.
                columns.resize(width - node.aggr_expr.len(), Facts::default());
                columns.extend(self.values(&node.aggr_expr)?);
            }
            LogicalPlan::Distinct(Distinct::All(_)) => self.note(&columns, Usage::Group),
            LogicalPlan::Distinct(Distinct::On(node)) => {
                let keys = self.values(&node.on_expr)?;
                self.note(&keys, Usage::Group);
                self.sort(node.sort_expr.as_deref().unwrap_or_default())?;
                return self.values(&node.select_expr);
            }
            LogicalPlan::Join(join) => {
                for (left, right) in &join.on {
                    let sides = self.values([left, right])?;
                    self.compare(&sides, Operator::Eq);
                }
                join.filter
                    .iter()
                    .try_for_each(|filter| self.condition(filter))?;
                if matches!(join.join_type, JoinType::RightSemi | JoinType::RightAnti) {
                    columns.drain(..join.left.schema().fields().len());
                }
            }
            LogicalPlan::Union(_) => {
                for (position, facts) in columns.split_off(width).into_iter().enumerate() {
                    columns[position % width].marks.extend(facts.marks);
                    columns[position % width].reads_clock |= facts.reads_clock;
                }
            }
            LogicalPlan::Unnest(node) => {
                let mut arrays = node.list_type_columns.iter();
                self.depends_on_clock |= arrays.any(|(position, _)| columns[*position].reads_clock);
                let positions = node.dependency_indices.iter();
                return Ok(positions
                    .map(|position| columns[*position].clone())
                    .collect());
            }
            _ => {}
        }
        Ok(columns)
    }

    fn condition(&mut self, condition: &Expr) -> Result<()> {
        let facts = self.value(condition)?;
        self.depends_on_clock |= facts.reads_clock;
        Ok(())
    }

    fn sort(&mut self, keys: &[SortExpr]) -> Result<()> {
        let keys = self.values(keys.iter().map(|key| &key.expr))?;
        self.note(&keys, Usage::Sort);
        Ok(())
    }

    fn values<'a>(&mut self, values: impl IntoIterator<Item = &'a Expr>) -> Result<Vec<Facts>> {
        values.into_iter().map(|value| self.value(value)).collect()
    }

    fn value(&mut self, value: &Expr) -> Result<Facts> {
        let mut facts = Facts::default();
        let mut operands = Vec::new();
        let mut reads_row = false;
        value.apply_children(|operand| {
            let found = self.value(operand)?;
            reads_row = reads_row || (!found.reads_clock && operand.any_column_refs());
            operands.push(found);
            Ok(TreeNodeRecursion::Continue)
        })?;
        match value {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => {
                let mut scopes = self.scopes.iter().rev();
                let found = scopes.find_map(|(schema, columns)| {
                    columns.get(schema.maybe_index_of_column(column)?)
                });
                return Ok(found.cloned().unwrap_or_default());
            }
            Expr::Literal(constant, _) => {
                facts.literal = Some(constant.try_as_str().flatten().map(str::to_owned));
            }
            Expr::ScalarSubquery(query) => {
                return Ok(self
                    .plan(&query.subquery, RowOrder::Ignored)?
                    .pop()
                    .unwrap_or_default());
            }
            Expr::Exists(test) => drop(self.plan(&test.subquery.subquery, RowOrder::Ignored)?),
            Expr::InSubquery(test) => {
                operands.extend(self.plan(&test.subquery.subquery, RowOrder::Ignored)?);
            }
            Expr::SetComparison(test) => {
                operands.extend(self.plan(&test.subquery.subquery, RowOrder::Ignored)?);
            }
            Expr::ScalarFunction(call) => {
                facts.reads_clock =
                    call.args.is_empty() && call.func.signature().volatility == Volatility::Stable;
            }
            _ => {}
        }
        self.note_uses(value, &operands)?;
        facts.reads_clock |= operands.iter().any(|operand| operand.reads_clock);
        self.depends_on_clock |= facts.reads_clock && reads_row;
        for position in passed_operands(value) {
            facts.marks.append(&mut operands[position].marks);
        }
        Ok(facts)
    }

    fn note_uses(&mut self, value: &Expr, operands: &[Facts]) -> Result<()> {
        match value {
            Expr::BinaryExpr(binary) => self.compare(operands, binary.op),
            Expr::SetComparison(test) => self.compare(operands, test.op),
            Expr::InList(_) | Expr::InSubquery(_) => self.compare(operands, Operator::Eq),
            Expr::Like(like) if !like.case_insensitive => {
                self.compare(operands, Operator::LikeMatch);
            }
            Expr::Case(case) if case.expr.is_some() => {
                let keys = operands[1..]
                    .iter()
                    .step_by(2)
                    .take(case.when_then_expr.len());
                self.compare(
                    &Vec::from_iter(operands[..1].iter().chain(keys).cloned()),
                    Operator::Eq,
                );
            }
            Expr::AggregateFunction(call) => {
                if call.params.distinct {
                    self.note(&operands[..call.params.args.len()], Usage::Group);
                }
                self.sort(&call.params.order_by)?;
            }
            Expr::WindowFunction(call) => {
                let keys = self.values(&call.params.partition_by)?;
                self.note(&keys, Usage::Group);
                self.sort(&call.params.order_by)?;
            }
            _ => {}
        }
        match function_of(value) {
            Some((
                "min" | "max" | "least" | "greatest" | "sort_array" | "array_sort" | "array_min"
                | "array_max",
                count,
            )) => self.note(&operands[..count], Usage::Sort),
            Some(("array_contains", _)) => self.compare(operands, Operator::Eq),
            Some((name, _)) if name.contains("parse<Int") => self.note(operands, Usage::AsInteger),
            _ => {}
        }
        Ok(())
    }

    /// Notes a comparison of the first operand with each of the others.
    fn compare(&mut self, operands: &[Facts], operator: Operator) {
        let pairs = operands
            .iter()
            .skip(1)
            .flat_map(|other| [(&operands[0], other), (other, &operands[0])]);
        for (value, other) in pairs {
            let marks = Vec::from_iter(other.marks.iter().map(|(mark, _)| mark));
            let other_side = match &other.literal {
                Some(Some(text)) => Operand::Constant(text),
                _ => Operand::Marked(&marks),
            };
            let usage = match operator {
                Operator::Eq
                | Operator::NotEq
                | Operator::IsDistinctFrom
                | Operator::IsNotDistinctFrom => Usage::Equality(other_side),
                Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq => {
                    Usage::Inequality(other_side)
                }
                Operator::LikeMatch => Usage::Like(other_side),
                _ => return,
            };
            self.depends_on_clock |= value.reads_clock;
            if other.literal != Some(None) {
                self.note(std::slice::from_ref(value), usage);
            }
        }
    }

    fn note(&mut self, values: &[Facts], usage: Usage<'_>) {
        for (mark, column) in values.iter().flat_map(|value| &value.marks) {
            if may_differ(mark, usage) {
                self.differences
                    .entry(explanation(mark, usage))
                    .or_default()
                    .insert(column.clone());
            }
        }
    }
}

/// The name of the function that an expression calls, and the number of its arguments.
fn function_of(value: &Expr) -> Option<(&str, usize)> {
    match value {
        Expr::ScalarFunction(call) => Some((call.name(), call.args.len())),
        Expr::AggregateFunction(call) => Some((call.func.name(), call.params.args.len())),
        Expr::WindowFunction(call) => Some((call.fun.name(), call.params.args.len())),
        _ => None,
    }
}

/// The positions of the children of an expression that can become its result.
pub(super) fn passed_operands(value: &Expr) -> Vec<usize> {
    match (value, function_of(value)) {
        (Expr::Alias(_), _) => vec![0],
        // Rows such as `(a, b)` are compared field by field, and arrays by their elements.
        (_, Some((name, count)))
            if name.starts_with("struct<")
                || name.starts_with("cast<Struct")
                || name.starts_with("cast<List(Utf8") =>
        {
            (0..count).collect()
        }
        (_, Some(("__explode" | "__posexplode" | "__index" | "element_at", _))) => vec![0],
        // A generator returns each element of an array in this field.
        (Expr::ScalarFunction(call), Some(("get_field", 2))) if call.args[1] == lit("col") => {
            vec![0]
        }
        (Expr::Case(case), _) => {
            let start = usize::from(case.expr.is_some());
            let end = start + 2 * case.when_then_expr.len();
            (start + 1..end)
                .step_by(2)
                .chain(case.else_expr.is_some().then_some(end))
                .collect()
        }
        (
            _,
            Some((
                "coalesce" | "least" | "greatest" | "min" | "max" | "any_value" | "first_value"
                | "last_value" | "nth_value" | "lag" | "lead" | "array_agg" | "__collected"
                | "array_distinct",
                count,
            )),
        ) => (0..count).collect(),
        _ => Vec::new(),
    }
}

fn scanned(scan: &TableScan) -> tidegate_change::Result<Vec<Facts>> {
    let Some(table) = TableRows::of(scan) else {
        return Ok(Vec::new());
    };
    let snapshot = &table.scan.snapshot;
    let Some(resolved) = snapshot.domain::<Option<ResolvedSpec>>(SPEC_DOMAIN)? else {
        return Ok(Vec::new());
    };
    let marked = if resolved.spec.properties.contains_key(VIEW_DEFINITION) {
        Lineage::of(snapshot)?.unwrap_or_default().text_comparisons
    } else {
        resolved.spec.text_comparisons()
    };
    let masks = resolved.masks();
    let mut columns = vec![Facts::default(); scan.projected_schema.fields().len()];
    for (name, marks) in marked {
        let position = scan
            .projected_schema
            .index_of_column_by_name(None, &name.to_ascii_lowercase());
        // A masked column does not hold the database's text.
        if let Some(position) = position.filter(|_| !masks.contains_key(&name.to_lowercase())) {
            let origin = format!("{}.{name}", table.name);
            columns[position]
                .marks
                .extend(marks.into_iter().map(|mark| (mark, origin.clone())));
        }
    }
    Ok(columns)
}
