//! Operators whose result differs between DataFusion and Spark, depending on the types of their operands.

use arrow::datatypes::{DataType, Field};
use datafusion::common::{Column, DFSchema, Result, ScalarValue, TableReference};
use datafusion::functions::core::expr_fn::{get_field, greatest};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr,
};
use datafusion::logical_expr::{Expr, ExprSchemable, GetFieldAccess, cast, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator as Operator;

use crate::functions::{Arithmetic, Function};

#[derive(Debug)]
pub(super) struct SparkOperators;

impl ExprPlanner for SparkOperators {
    fn plan_binary_op(
        &self,
        raw: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if matches!(
            raw.op,
            Operator::And | Operator::Or | Operator::StringConcat
        ) {
            return Ok(PlannerResult::Original(raw));
        }
        // DataFusion reports an unknown column later, with its position.
        let (Ok(a), Ok(b)) = (raw.left.get_type(schema), raw.right.get_type(schema)) else {
            return Ok(PlannerResult::Original(raw));
        };
        let RawBinaryExpr { op, left, right } = raw;
        let are_integers = a.is_integer() && b.is_integer();
        let has_float = a.is_numeric() && b.is_numeric() && (a.is_floating() || b.is_floating());
        let arithmetic = match op {
            Operator::Plus if are_integers => Arithmetic::Add,
            Operator::Minus if are_integers => Arithmetic::Subtract,
            Operator::Multiply if are_integers => Arithmetic::Multiply,
            Operator::MyIntegerDivide if are_integers => Arithmetic::IntegerDivide,
            Operator::Divide if are_integers || has_float => Arithmetic::Divide,
            _ => {
                let (left, right) = (beside(left, &a, &b), beside(right, &b, &a));
                return Ok(PlannerResult::Original(RawBinaryExpr { op, left, right }));
            }
        };
        Ok(PlannerResult::Planned(
            Function::Arithmetic(arithmetic).call(vec![left, right]),
        ))
    }

    fn plan_field_access(
        &self,
        mut raw: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        match (&mut raw.field_access, raw.expr.get_type(schema)) {
            // Spark counts elements from 0.
            (GetFieldAccess::ListIndex { key }, Ok(DataType::List(_))) => {
                **key = greatest(vec![std::mem::take(key.as_mut()) + lit(1_i64), lit(0_i64)]);
            }
            (
                GetFieldAccess::NamedStructField {
                    name: ScalarValue::Utf8(Some(name)),
                },
                Ok(parent),
            ) => {
                if let Some(field) = member(&parent, name) {
                    name.clone_from(field.name());
                }
            }
            _ => {}
        }
        Ok(PlannerResult::Original(raw))
    }

    fn plan_compound_identifier(
        &self,
        field: &Field,
        qualifier: Option<&TableReference>,
        names: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        let mut value = Expr::Column(Column::from((qualifier, field)));
        let mut field = Some(field);
        for name in names {
            field = field.and_then(|parent| member(parent.data_type(), name));
            value = get_field(value, field.map_or(name, Field::name).as_str());
        }
        Ok(PlannerResult::Planned(value))
    }
}

/// Converts an operand where DataFusion would choose a common type that loses range, or compare numbers as text.
fn beside(value: Expr, own: &DataType, other: &DataType) -> Expr {
    match (own, other) {
        (DataType::Decimal128(..), _) if other.is_floating() => cast(value, DataType::Float64),
        (DataType::Utf8 | DataType::Date32, DataType::Timestamp(..)) => cast(value, other.clone()),
        (DataType::Utf8, _) if other.is_integer() => cast(value, DataType::Int64),
        (DataType::Utf8, _) if other.is_floating() => cast(value, DataType::Float64),
        _ => value,
    }
}

fn member<'a>(parent: &'a DataType, name: &str) -> Option<&'a Field> {
    let DataType::Struct(fields) = parent else {
        return None;
    };
    let exact = fields.iter().find(|field| field.name() == name);
    exact
        .or_else(|| {
            fields
                .iter()
                .find(|field| field.name().eq_ignore_ascii_case(name))
        })
        .map(AsRef::as_ref)
}
