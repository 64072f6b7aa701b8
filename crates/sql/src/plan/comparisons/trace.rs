//! Follows marked text and the clock from the scans of a plan to the places that compare them.
//!
//! A mark stays on a value that is passed on unchanged, as by `CASE` or `max`. Any other function ends it, which is how
//! a query says what it wants to compare. Only a function that sees the padding of a `char(n)` is noted.
//! The clock reaches every value that is computed from it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, DFSchemaRef, Result};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, JoinType, LogicalPlan, Operator, SortExpr, Volatility, lit,
};
use tidegate_change::spec::TextComparison;
use tidegate_expression::spark::{ColumnOrigins, NumberOrigin, has_decimal};

use super::facts::{Facts, scanned};
use super::padding::Spaces;
use super::rules::{Operand, Usage, explanation, may_differ, sees_padding};
use crate::error::{from_datafusion, to_datafusion};

/// The columns that one message names, so that it fits in a stored warning.
const NAMED_MAX: usize = 4;

/// Whether anything depends on the order of a plan's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowOrder {
    Used,
    Ignored,
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// The columns of the result.
    pub(crate) columns: Vec<Facts>,
    /// Whether the clock is compared, combined with a column, or generates rows. A mere timestamp of the refresh does not count.
    pub(crate) depends_on_clock: bool,
    /// For each text column at any level of the plan, whether it is a number wherever it has this qualified name.
    pub(super) is_number: HashMap<Column, bool>,
    pub(crate) origins: ColumnOrigins,
    /// The columns that are compared differently, by explanation.
    pub(super) differences: BTreeMap<&'static str, BTreeSet<String>>,
    /// The inputs that an expression can read, innermost last.
    pub(super) scopes: Vec<(DFSchemaRef, Vec<Facts>)>,
}

impl Trace {
    pub(crate) fn of(plan: &LogicalPlan, order: RowOrder) -> tidegate_change::Result<Self> {
        let mut trace = Self::default();
        trace.columns = trace.plan(plan, order).map_err(from_datafusion)?;
        Ok(trace)
    }

    /// Traces the subqueries of an expression.
    pub(crate) fn of_value(value: &Expr) -> tidegate_change::Result<Self> {
        let mut trace = Self::default();
        trace.value(value).map_err(from_datafusion)?;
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

    pub(super) fn plan(&mut self, plan: &LogicalPlan, order: RowOrder) -> Result<Vec<Facts>> {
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
        let columns = self.output(plan, inputs, order);
        self.scopes.truncate(depth);
        columns
    }

    /// The columns of an operator whose inputs are in scope.
    pub(super) fn output(
        &mut self,
        plan: &LogicalPlan,
        inputs: Vec<Facts>,
        order: RowOrder,
    ) -> Result<Vec<Facts>> {
        let mut columns = self.operator(plan, inputs, order)?;
        columns.resize(plan.schema().fields().len(), Facts::default());
        for ((qualifier, field), facts) in plan.schema().iter().zip(&mut columns) {
            facts.literal = None;
            if !has_decimal(field.data_type()) {
                facts.origin = NumberOrigin::Declared;
            }
            let column = || Column::new(qualifier.cloned(), field.name());
            if facts.origin != NumberOrigin::Declared {
                self.origins.insert(column(), facts.origin);
            }
            if *field.data_type() != DataType::Utf8 {
                if !field.data_type().is_nested() {
                    facts.marks.clear();
                }
                continue;
            }
            let is_number = facts.marks.iter().any(|(mark, _)| mark.is_number());
            *self.is_number.entry(column()).or_insert(true) &= is_number;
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
                    let column = &mut columns[position % width];
                    column.reads_clock |= facts.reads_clock;
                    column.origin = column.origin.max(facts.origin);
                    column.add_alternatives(&[column.clone(), facts]);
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

    pub(super) fn values<'a>(
        &mut self,
        values: impl IntoIterator<Item = &'a Expr>,
    ) -> Result<Vec<Facts>> {
        let mut all = Vec::new();
        for value in values {
            let mut facts = self.value(value)?;
            facts.origin = NumberOrigin::of(value, &|column| match self.in_scope(column) {
                Some(found) => found.origin,
                None => self.origins.get(column),
            });
            all.push(facts);
        }
        Ok(all)
    }

    fn in_scope(&self, column: &Column) -> Option<&Facts> {
        let mut scopes = self.scopes.iter().rev();
        scopes.find_map(|(schema, columns)| columns.get(schema.maybe_index_of_column(column)?))
    }

    pub(super) fn value(&mut self, value: &Expr) -> Result<Facts> {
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
                return Ok(self.in_scope(column).cloned().unwrap_or_default());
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
                match Spaces::called_by(value) {
                    Some(Spaces::Padded(length)) => {
                        facts
                            .marks
                            .insert((TextComparison::Padded(length), String::new()));
                    }
                    // Like a comparison with NULL, one with a bound cannot differ from the database.
                    Some(Spaces::LowerBound | Spaces::UpperBound) => facts.literal = Some(None),
                    Some(Spaces::Removed) | None => {}
                }
            }
            Expr::Alias(_) => facts.is_key = operands[0].is_key,
            _ => {}
        }
        self.note_uses(value, &operands)?;
        self.note_arguments(value, &operands)?;
        facts.reads_clock |= operands.iter().any(|operand| operand.reads_clock);
        self.depends_on_clock |= facts.reads_clock && reads_row;
        if let Some(field) = field_name(value).and_then(|name| operands[0].fields.remove(&name)) {
            facts.marks = field.marks;
            facts.fields = field.fields;
            return Ok(facts);
        }

        let passed = passed_operands(value).into_iter();
        let passed = Vec::from_iter(passed.map(|position| std::mem::take(&mut operands[position])));
        if function_of(value).is_some_and(|(name, _)| name.starts_with("struct<")) {
            facts
                .marks
                .extend(passed.iter().flat_map(|field| field.marks.clone()));
            if !facts.marks.is_empty()
                && let Some(DataType::Struct(fields)) = self.type_of(value)
            {
                let names = fields.iter().map(|field| field.name().to_lowercase());
                facts.fields = names.zip(passed).collect();
            }
        } else {
            facts.add_alternatives(&passed);
        }
        Ok(facts)
    }

    fn type_of(&self, value: &Expr) -> Option<DataType> {
        let mut columns = DFSchema::empty();
        for (schema, _) in self.scopes.iter().rev() {
            columns.merge(schema);
        }
        value.get_type(&columns).ok()
    }

    /// Whether a value in scope is text or NULL.
    pub(super) fn is_text(&self, value: &Expr) -> bool {
        self.type_of(value)
            .is_some_and(|found| found.is_string() || found.is_null())
    }

    /// Notes the padded arguments of a function whose result depends on their spaces.
    fn note_arguments(&mut self, value: &Expr, operands: &[Facts]) -> Result<()> {
        let Expr::ScalarFunction(call) = value else {
            return Ok(());
        };
        if !sees_padding(call.name()) || !passed_operands(value).is_empty() {
            return Ok(());
        }
        for (argument, facts) in call.args.iter().zip(operands) {
            match argument {
                // A function such as `md5` converts its text first.
                Expr::ScalarFunction(bytes) if bytes.name() == "parse<Binary>" => {
                    let texts = self.values(&bytes.args)?;
                    self.note(&texts, Usage::Argument);
                }
                _ if facts.padding().is_some() && self.is_text(argument) => {
                    self.note(std::slice::from_ref(facts), Usage::Argument);
                }
                _ => {}
            }
        }
        Ok(())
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
                "min" | "max" | "last_min" | "last_max" | "least" | "greatest" | "sort_array"
                | "array_sort" | "array_min" | "array_max",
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

/// The lowercase name of the field that an expression reads from a struct.
fn field_name(value: &Expr) -> Option<String> {
    match value {
        Expr::ScalarFunction(call) if call.name() == "get_field" && call.args.len() == 2 => {
            Some(call.args[1].as_literal()?.try_as_str()??.to_lowercase())
        }
        _ => None,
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
                || name.starts_with("cast<List(Utf8")
                || name.starts_with("cast<List(Struct") =>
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
                | "array_distinct" | "array",
                count,
            )),
        ) => (0..count).collect(),
        _ => Vec::new(),
    }
}
