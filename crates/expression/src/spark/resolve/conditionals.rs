//! Comparisons, boolean operators, casts, and the expressions that choose one of their operands.

use std::sync::Arc;

use arrow::datatypes::{DECIMAL256_MAX_PRECISION, DataType};
use bigdecimal::BigDecimal;
use datafusion_common::tree_node::TreeNode;
use datafusion_common::{DFSchema, DataFusionError, Result, ScalarValue, plan_datafusion_err};
use datafusion_expr::expr::InSubquery;
use datafusion_expr::utils::split_binary;
use datafusion_expr::{
    Case, Expr, Like, LogicalPlanBuilder, Operator, Subquery, binary_expr, cast, lit,
};
use datafusion_functions::core::expr_fn::coalesce;
use tidegate_change::types::parse_sql_type;

use super::numeric::beside_decimal;
use super::{AnsiMode, Resolver, Typed, call, comparison_operator, exact, unresolved};
use crate::spark::cast::{CastMode, number};
use crate::spark::kernel::Kernel;
use crate::spark::types::{bounded_decimal, digits, display};

pub(super) const NAMES: &str = "__value __number __literal __cast __try_cast __boolean __like_any __ilike_any \
    not equal_null isnull isnotnull like ilike if iff coalesce nvl ifnull nvl2 nullif nullifzero zeroifnull decode typeof \
    string boolean tinyint smallint int bigint float double decimal binary date timestamp";

/// Kernels that fail for some values, which a condition before them often excludes.
const FALLIBLE: [&str; 9] = [
    "/",
    "mod",
    "pmod",
    "div",
    "__index",
    "element_at",
    "parse<",
    "__parse_timestamp",
    "make_date",
];
/// Most earlier conditions that guard a later one.
const GUARDS_MAX: usize = 4;

pub(super) fn resolve(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    Ok(Some(match (name, arguments) {
        (_, [left, right]) if let Some(operator) = comparison_operator(name) => {
            compare(left, operator, right)?
        }
        ("__value", [value]) => value.clone(),
        ("__number", [digits, kind]) => {
            number_literal(&digits.constant_text()?, &kind.constant_text()?)?
        }
        ("__literal", [value, to]) => {
            value.explicitly(&named_type(&to.constant_text()?)?, CastMode::Strict)?
        }
        ("__try_cast", [value, to]) => {
            value.explicitly(&named_type(&to.constant_text()?)?, CastMode::Try)?
        }
        (_, [value, ..]) if let Some(to) = cast_target(name, arguments)? => {
            value.explicitly(&to, CastMode::Strict)?
        }
        ("typeof", [value]) => Typed::literal(display(&value.data_type)),
        ("__boolean", [value]) => value.implicitly(&DataType::Boolean)?,
        ("not", [value]) => Typed::boolean(Expr::Not(Box::new(truth(value)?))),
        ("isnull", [value]) => Typed::boolean(value.expr.clone().is_null()),
        ("isnotnull", [value]) => Typed::boolean(value.expr.clone().is_not_null()),
        ("__between", [value, low, high]) => Typed::boolean(
            compare(value, Operator::GtEq, low)?
                .expr
                .and(compare(value, Operator::LtEq, high)?.expr),
        ),
        ("__in", [_, ..]) => {
            let mut values = comparable(arguments)?;
            Typed::boolean(values.remove(0).in_list(values, false))
        }
        ("like" | "ilike", [value, pattern]) => {
            Typed::boolean(like(value, pattern, false, name == "ilike")?)
        }
        ("__like_any" | "__ilike_any", [value, negated, patterns @ ..]) => {
            let (is_negated, ignores_case) = (negated.constant()?.is_true(), name == "__ilike_any");
            let mut tests = patterns
                .iter()
                .map(|pattern| like(value, pattern, is_negated, ignores_case));
            Typed::boolean(tests.try_fold(lit(false), |any, test| test.map(|test| any.or(test)))?)
        }
        _ => return choose(name, arguments),
    }))
}

/// The functions that return one of their arguments.
fn choose(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    let null = || Typed::literal(ScalarValue::Null);
    Ok(Some(match (name, arguments) {
        ("if" | "iff", [condition, yes, no]) => {
            case(None, vec![truth(condition)?], &[yes.clone(), no.clone()])?
        }
        ("nvl2", [value, yes, no]) => case(
            None,
            vec![value.expr.clone().is_not_null()],
            &[yes.clone(), no.clone()],
        )?,
        ("nullif", [value, other]) => case(
            None,
            vec![compare(value, Operator::Eq, other)?.expr],
            &[null(), value.clone()],
        )?,
        ("nullifzero", [value]) => call("nullif", &[value.clone(), Typed::literal(0)])?,
        ("zeroifnull", [value]) => call("coalesce", &[value.clone(), Typed::literal(0)])?,
        ("coalesce", [_, ..]) | ("nvl" | "ifnull", [_, _]) => {
            let common = Typed::common(arguments)?;
            Typed::new(coalesce(all_to(arguments, &common)?), common)
        }
        ("decode", [value, rest @ ..]) if rest.len() > 1 => {
            let (pairs, default) = rest.as_chunks::<2>();
            let conditions = pairs
                .iter()
                .map(|[key, _]| Ok(compare(value, Operator::IsNotDistinctFrom, key)?.expr));
            let results: Vec<_> = pairs
                .iter()
                .map(|[_, result]| result)
                .chain(default)
                .cloned()
                .collect();
            case(None, conditions.collect::<Result<_>>()?, &results)?
        }
        _ => return Ok(None),
    }))
}

fn named_type(name: &str) -> Result<DataType> {
    parse_sql_type(name).map_err(|error| DataFusionError::External(Box::new(error)))
}

/// A literal such as `10L` or `1.5BD`.
fn number_literal(text: &str, kind: &str) -> Result<Typed> {
    let invalid = || plan_datafusion_err!("invalid {kind} literal {text}");
    match kind {
        // The cast keeps it from becoming an `INT`.
        "long" => {
            Ok(Typed::literal(text.parse::<i64>().map_err(|_| invalid())?)
                .natively(&DataType::Int64))
        }
        "decimal" => {
            let exact: BigDecimal = text.parse().map_err(|_| invalid())?;
            let scale = i8::try_from(exact.fractional_digit_count())
                .map_err(|_| invalid())?
                .max(0);
            let (unscaled, _) = number::decimal(&exact, scale)
                .ok_or_else(invalid)?
                .decimal();
            let precision = unscaled
                .unsigned_abs()
                .to_string()
                .len()
                .max(scale as usize);
            Typed::literal(text).to(&bounded_decimal(precision as i32, scale.into()))
        }
        _ => Typed::literal(text).to(&named_type(kind)?),
    }
}

fn truth(value: &Typed) -> Result<Expr> {
    Ok(value.implicitly(&DataType::Boolean)?.expr)
}

fn all_to(values: &[Typed], to: &DataType) -> Result<Vec<Expr>> {
    values.iter().map(|value| Ok(value.to(to)?.expr)).collect()
}

/// Casts values for a comparison. Exact numbers that DataFusion widens as Spark does stay as they are, so that a key
/// column is still recognized.
fn comparable(values: &[Typed]) -> Result<Vec<Expr>> {
    if let Some(scale) = exact::beyond_common(values) {
        let wide = DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale as i8);
        return Ok(Vec::from_iter(
            values.iter().map(|value| value.natively(&wide).expr),
        ));
    }
    let common = Typed::common(values)?;
    let is_lossless = digits(&common).is_some_and(|(precision, _)| precision < 38);
    let convert = |value: &Typed| match is_lossless && digits(&value.data_type).is_some() {
        true => Ok(value.expr.clone()),
        false => Ok(value.to(&common)?.expr),
    };
    values.iter().map(convert).collect()
}

fn compare(left: &Typed, operator: Operator, right: &Typed) -> Result<Typed> {
    let is_less = beyond_integers(right, left).or_else(|| Some(!beyond_integers(left, right)?));
    match (operator, is_less) {
        (Operator::Lt | Operator::LtEq, Some(is_less)) => return Ok(Typed::literal(is_less)),
        (Operator::Gt | Operator::GtEq, Some(is_less)) => return Ok(Typed::literal(!is_less)),
        _ => {}
    }
    let mut sides = comparable(&[beside_decimal(left, right), beside_decimal(right, left)])?;
    Ok(Typed::boolean(binary_expr(
        sides.remove(0),
        operator,
        sides.remove(0),
    )))
}

/// For a decimal literal outside of the range of `BIGINT`, whether it is above it. Spark orders any integer against
/// such a literal without reading it, even if it is NULL.
fn beyond_integers(literal: &Typed, integer: &Typed) -> Option<bool> {
    let Expr::Literal(ScalarValue::Decimal128(Some(unscaled), _, scale), _) = literal.expr else {
        return None;
    };
    let value = BigDecimal::new(unscaled.into(), scale.into());
    let range = BigDecimal::from(i64::MIN)..=BigDecimal::from(i64::MAX);
    (integer.data_type.is_integer() && !range.contains(&value)).then_some(unscaled > 0)
}

fn like(value: &Typed, pattern: &Typed, is_negated: bool, ignores_case: bool) -> Result<Expr> {
    let text = |value: &Typed| {
        value
            .implicitly(&DataType::Utf8)
            .map(|text| Box::new(text.expr))
    };
    Ok(Expr::Like(Like::new(
        is_negated,
        text(value)?,
        text(pattern)?,
        None,
        ignores_case,
    )))
}

/// `results` has one value for each condition, and then perhaps the default.
fn case(operand: Option<Expr>, conditions: Vec<Expr>, results: &[Typed]) -> Result<Typed> {
    let common = Typed::common(results)?;
    // The optimizer turns a boolean CASE into AND and OR, which evaluate every branch for every row.
    let is_protected = common == DataType::Boolean
        && (conditions.iter().skip(1).any(is_fallible)
            || results.iter().any(|result| is_fallible(&result.expr)));
    let results = all_to(results, &common)?.into_iter();
    let mut results = results.map(|result| {
        Box::new(if is_protected {
            cast(result, DataType::Int8)
        } else {
            result
        })
    });
    let branches = conditions
        .into_iter()
        .map(Box::new)
        .zip(results.by_ref())
        .collect();
    let chosen = Expr::Case(Case::new(operand.map(Box::new), branches, results.next()));
    Ok(Typed::new(
        if is_protected {
            chosen.eq(lit(1_i8))
        } else {
            chosen
        },
        common,
    ))
}

fn is_fallible(expression: &Expr) -> bool {
    let fails = |part: &Expr| {
        Ok(Kernel::of(part)
            .is_some_and(|kernel| FALLIBLE.iter().any(|name| kernel.name.starts_with(name)))
            && part.any_column_refs())
    };
    expression.exists(fails).unwrap_or(false)
}

/// Applies Spark's casts to the operands of an expression that DataFusion has planned.
pub(super) fn coerce(whole: &Expr, schema: &DFSchema, resolver: &Resolver) -> Result<Expr> {
    let &Resolver(ansi, ref origins) = resolver;
    let typed = |operand: &Expr| origins.typed(operand, schema);
    match whole {
        Expr::Case(Case {
            expr,
            when_then_expr,
            else_expr,
        }) => {
            let results = when_then_expr
                .iter()
                .map(|(_, then)| then)
                .chain(else_expr)
                .map(|result| typed(result));
            let tests = expr
                .iter()
                .chain(when_then_expr.iter().map(|(when, _)| when))
                .map(|test| typed(test));
            let (tests, results) = (
                tests.collect::<Result<Vec<_>>>()?,
                results.collect::<Result<Vec<_>>>()?,
            );
            let results = ansi.widened(&results)?;
            // Without ANSI mode, each comparison converts the operand in its own way.
            if let (AnsiMode::Off, Some(_), [operand, keys @ ..]) = (ansi, expr, tests.as_slice()) {
                let conditions = keys
                    .iter()
                    .map(|key| Ok(ansi.call("=", &[operand.clone(), key.clone()])?.expr));
                return Ok(case(None, conditions.collect::<Result<_>>()?, &results)?.expr);
            }
            let mut tests = match expr {
                Some(_) if exact::beyond_common(&tests).is_some() => comparable(&tests)?,
                Some(_) => all_to(&tests, &Typed::common(&tests)?)?,
                None => tests.iter().map(truth).collect::<Result<_>>()?,
            };
            Ok(case(expr.is_some().then(|| tests.remove(0)), tests, &results)?.expr)
        }
        Expr::Like(own) => {
            let text = |value: &Expr| {
                typed(value)?
                    .implicitly(&DataType::Utf8)
                    .map(|text| Box::new(text.expr))
            };
            Ok(Expr::Like(Like {
                expr: text(&own.expr)?,
                pattern: text(&own.pattern)?,
                ..own.clone()
            }))
        }
        Expr::InSubquery(test) if test.subquery.subquery.schema().fields().len() == 1 => {
            let plan = &test.subquery.subquery;
            let column = Expr::Column(plan.schema().columns().remove(0));
            let mut sides = comparable(
                &ansi.widened(&[typed(&test.expr)?, origins.typed(&column, plan.schema())?])?,
            )?;
            let subquery = match sides.remove(1) {
                same if same == column => Arc::clone(plan),
                converted => Arc::new(
                    LogicalPlanBuilder::from(Arc::clone(plan))
                        .project([converted.alias("__value")])?
                        .build()?,
                ),
            };
            let subquery = Subquery {
                subquery,
                ..test.subquery.clone()
            };
            Ok(Expr::InSubquery(InSubquery::new(
                Box::new(sides.remove(0)),
                subquery,
                test.negated,
            )))
        }
        _ => Ok(whole.clone()),
    }
}

/// `AND` or `OR`. Spark does not evaluate the right side where the left decides, so `n <> 0 AND 10 / n > 1` succeeds.
pub(super) fn connect(is_and: bool, left: Expr, right: Expr, schema: &DFSchema) -> Result<Expr> {
    let operator = if is_and { Operator::And } else { Operator::Or };
    let side = |side: Expr| match side {
        Expr::BinaryExpr(ref binary) if matches!(binary.op, Operator::And | Operator::Or) => {
            Ok(side)
        }
        _ => match Typed::of(side.clone(), schema) {
            Err(error) if matches!(error.find_root(), DataFusionError::SchemaError(..)) => {
                unresolved(vec![side])
            }
            typed => truth(&typed?),
        },
    };
    let (left, mut right) = (side(left)?, side(right)?);
    let may_be_join_key = match &right {
        Expr::BinaryExpr(own) if matches!(own.op, Operator::Eq | Operator::IsNotDistinctFrom) => {
            own.left.any_column_refs() && own.right.any_column_refs()
        }
        _ => false,
    };
    if !may_be_join_key && is_fallible(&right) {
        let is_complex = |part: &Expr| {
            Ok(matches!(
                part,
                Expr::Case(_) | Expr::InSubquery(_) | Expr::Exists(_) | Expr::ScalarSubquery(_)
            ))
        };
        let terms = split_binary(&left, operator).into_iter().rev();
        let guards = terms
            .filter(|term| !term.is_volatile() && !term.exists(is_complex).unwrap_or(true))
            .take(GUARDS_MAX);
        if let Some(guard) = guards
            .cloned()
            .reduce(|later, earlier| binary_expr(earlier, operator, later))
        {
            let is_open = if is_and {
                guard.is_not_false()
            } else {
                guard.is_not_true()
            };
            right = case(None, vec![is_open], &[Typed::boolean(right)])?.expr;
        }
    }
    Ok(binary_expr(left, operator, right))
}

/// The type that a call casts its first argument to, if it is `CAST` or a function with the name of a type.
pub(super) fn cast_target(name: &str, arguments: &[Typed]) -> Result<Option<DataType>> {
    Ok(Some(match (name, arguments) {
        ("__cast", [_, to]) => named_type(&to.constant_text()?)?,
        ("decimal", [_]) => DataType::Decimal128(10, 0),
        (
            "string" | "boolean" | "tinyint" | "smallint" | "int" | "bigint" | "float" | "double"
            | "binary" | "date" | "timestamp",
            [_],
        ) => named_type(name)?,
        _ => return Ok(None),
    }))
}
