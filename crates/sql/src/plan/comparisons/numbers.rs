//! Compares a mirrored number that is stored as text with an integer or a decimal by value.
//!
//! Spark would cast the text to `BIGINT`, which fails for `50.5`, or to `DOUBLE`, which rounds. No decimal type holds
//! every value either, so both sides become a text that sorts as the number does.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result, exec_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlanBuilder, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;
use tidegate_expression::spark::{AnsiMode, Resolver};

use super::trace::{Trace, passed_operands};

/// Converts the operands of such comparisons before Spark's rules see them.
#[derive(Debug)]
pub(crate) struct NumericText {
    columns: HashSet<Column>,
    key: ScalarUDF,
    resolver: Resolver,
    /// The key of each planned call such as `coalesce(amount, 0)`, which keeps Spark's type unless it is compared.
    call_keys: Mutex<HashMap<Expr, Expr>>,
}

impl NumericText {
    /// Returns the planner with which a query must be planned again, if the trace of its plan has such columns.
    pub(crate) fn of(trace: Trace, ansi: AnsiMode) -> Option<Self> {
        let mut columns = trace.is_number;
        columns.retain(|_, is_number| *is_number);
        (!columns.is_empty()).then(|| Self {
            columns: columns.into_keys().collect(),
            resolver: Resolver(ansi, trace.origins),
            call_keys: Mutex::default(),
            key: ScalarUDF::new_from_impl(NumberKey {
                signature: Signature::any(1, Volatility::Immutable),
                is_strict: ansi == AnsiMode::On,
            }),
        })
    }

    fn is_marked(&self, value: &Expr) -> Result<bool> {
        match value {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => {
                Ok(self.columns.contains(column))
            }
            Expr::ScalarSubquery(query) => Ok(query
                .subquery
                .schema()
                .columns()
                .iter()
                .any(|column| self.columns.contains(column))),
            _ => {
                let mut operands = Vec::new();
                value.apply_children(|operand| {
                    operands.push(self.is_marked(operand)?);
                    Ok(TreeNodeRecursion::Continue)
                })?;
                Ok(passed_operands(value)
                    .into_iter()
                    .any(|position| operands[position]))
            }
        }
    }

    /// Notes the key of a call that returns one of its arguments.
    fn note_call(&self, raw: &RawBinaryExpr, schema: &DFSchema) -> Result<()> {
        let mut keyed = raw.clone();
        if let Expr::ScalarFunction(call) = &mut keyed.left
            && self.convert(
                call.args
                    .iter_mut()
                    .map(|argument| (argument, schema))
                    .collect(),
            )?
            && let PlannerResult::Planned(value) =
                self.resolver.plan_binary_op(raw.clone(), schema)?
            && let PlannerResult::Planned(key) = self.resolver.plan_binary_op(keyed, schema)?
        {
            self.call_keys
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(value, key);
        }
        Ok(())
    }

    /// Converts the operands if they mix marked text with exact numbers. Returns whether it did.
    fn convert(&self, operands: Vec<(&mut Expr, &DFSchema)>) -> Result<bool> {
        let call_keys = self
            .call_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let (mut has_text, mut has_number) = (false, false);
        for (operand, schema) in &operands {
            match operand.get_type(*schema) {
                Ok(_) if call_keys.contains_key(&**operand) => has_text = true,
                Ok(DataType::Null) => {}
                Ok(DataType::Utf8) if self.is_marked(operand)? => has_text = true,
                Ok(number) if number.is_numeric() && !number.is_floating() => has_number = true,
                // The database also compares with a float as a float. The resolver reports an invalid operand.
                _ => return Ok(false),
            }
        }
        if has_text && has_number {
            for (operand, _) in operands {
                let value = std::mem::take(operand);
                *operand = call_keys
                    .get(&value)
                    .cloned()
                    .unwrap_or_else(|| self.key.call(vec![value]));
            }
        }
        Ok(has_text && has_number)
    }
}

impl ExprPlanner for NumericText {
    fn plan_binary_op(
        &self,
        mut raw: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator as B;
        if let B::Custom(name) = &raw.op
            && matches!(
                name.as_str(),
                "coalesce" | "nvl" | "ifnull" | "nullif" | "greatest" | "least"
            )
        {
            self.note_call(&raw, schema)?;
        }
        // The other comparisons have been lowered to a custom operator.
        let operands: Vec<&mut Expr> = match (&raw.op, &mut raw.left) {
            (B::Eq | B::NotEq | B::Lt | B::LtEq | B::Gt | B::GtEq | B::Spaceship, left) => {
                vec![left, &mut raw.right]
            }
            (B::Custom(name), Expr::ScalarFunction(call))
                if matches!(name.as_str(), "__between" | "__in" | "equal_null") =>
            {
                call.args.iter_mut().collect()
            }
            (B::Custom(_), Expr::Case(case)) if case.expr.is_some() => {
                let keys = case.when_then_expr.iter_mut().map(|(key, _)| &mut **key);
                keys.chain(case.expr.as_deref_mut()).collect()
            }
            (B::Custom(_), Expr::InSubquery(test))
                if test.subquery.subquery.schema().fields().len() == 1 =>
            {
                let rows = Arc::clone(&test.subquery.subquery);
                let mut column = Expr::Column(rows.schema().columns().remove(0));
                if self.convert(vec![
                    (&mut *test.expr, schema),
                    (&mut column, rows.schema().as_ref()),
                ])? {
                    let keys = LogicalPlanBuilder::from(rows).project([column.alias("__value")])?;
                    test.subquery.subquery = Arc::new(keys.build()?);
                }
                Vec::new()
            }
            _ => Vec::new(),
        };
        self.convert(
            operands
                .into_iter()
                .map(|operand| (operand, schema))
                .collect(),
        )?;
        Ok(PlannerResult::Original(raw))
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct NumberKey {
    signature: Signature,
    /// Whether text that is no number is an error, rather than NULL.
    is_strict: bool,
}

impl ScalarUDFImpl for NumberKey {
    fn name(&self) -> &str {
        if self.is_strict {
            "number_key"
        } else {
            "try_number_key"
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let texts = cast(&call.args[0].to_array(call.number_rows)?, &DataType::Utf8)?;
        let keys = texts
            .as_string::<i32>()
            .iter()
            .map(|text| match text.map(number_key) {
                Some(None) if self.is_strict => {
                    exec_err!("a text that is compared with a number is not a number")
                }
                key => Ok(key.flatten()),
            });
        Ok(ColumnarValue::Array(Arc::new(
            keys.collect::<Result<StringArray>>()?,
        )))
    }
}

/// A class, the number of whole digits, and the significant digits. As in PostgreSQL, NaN is the highest value.
fn number_key(text: &str) -> Option<String> {
    match text {
        "-Infinity" => return Some("0".to_owned()),
        "Infinity" => return Some("3".to_owned()),
        "NaN" => return Some("4".to_owned()),
        _ => {}
    }
    let magnitude = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    if whole.len() + fraction.len() == 0
        || !whole
            .bytes()
            .chain(fraction.bytes())
            .all(|byte| byte.is_ascii_digit())
    {
        return None;
    }
    let (whole, fraction) = (
        whole.trim_start_matches('0'),
        fraction.trim_end_matches('0'),
    );
    // PostgreSQL allows 131,072 whole digits.
    let key = format!("2{:06}{whole}{fraction}", whole.len());
    if !text.starts_with('-') || whole.len() + fraction.len() == 0 {
        return Some(key);
    }
    // The last character puts -1 after -1.5.
    let inverted = key
        .bytes()
        .skip(1)
        .map(|digit| char::from(b'0' + b'9' - digit));
    Some(format!("1{}~", String::from_iter(inverted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_as_their_numbers() {
        let ascending = "-Infinity -100 -9.5 -9 -0.5 -0.05 0 0.05 0.5 9 9.5 100 Infinity NaN";
        let keys = ascending.split(' ').map(|text| number_key(text).unwrap());
        assert!(keys.is_sorted_by(|lower, higher| lower < higher));
        assert_eq!(number_key("50.00"), number_key("50"));
        assert_eq!(number_key("-0.0"), number_key("0"));
        assert_eq!(number_key("n/a"), None);
    }
}
