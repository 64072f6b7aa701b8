//! Rewrites a syntax tree so that DataFusion lets `resolve` plan every part whose meaning depends on types.
//!
//! DataFusion shows a planner the schema only for binary operators. So `f(a, b)` becomes
//! `__arguments(a, b) ‹f› NULL`, where `‹f›` is a custom operator, and `CASE …` becomes `CASE … ‹__case› NULL`.

use std::ops::ControlFlow;

use datafusion_sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, CastKind, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArguments, Ident, JsonPath, JsonPathElem, LambdaFunction,
    NullTreatment, ObjectName, OneOrManyWithParens, Select, SelectItem, Spanned, Subscript,
    TrimWhereField, UnaryOperator, Value, ValueWithSpan, VisitMut, VisitorMut,
};
use tidegate_change::{Code, Error, Result, types};

use super::tokens::split_suffix;
use super::{arrow_type, as_call, call, own_name, substitute, take, text};
use crate::spark::resolve::{self, CARRIER};

/// The aggregate function that carries the arguments and clauses of the aggregates that `resolve` plans.
pub(crate) const AGGREGATE_CARRIER: &str = "array_agg";
/// Distinguishes the parameters of lambda functions from columns.
pub(crate) const LAMBDA_PREFIX: &str = "__lambda_";

/// Functions that DataFusion has under another name.
const RENAMED: [(&str, &str); 11] = [
    ("any_value", "first_value"),
    ("approx_count_distinct", "approx_distinct"),
    ("curdate", "current_date"),
    ("exists", "array_any_match"),
    ("explode", "unnest"),
    ("explode_outer", "unnest_outer"),
    ("filter", "array_filter"),
    ("first", "first_value"),
    ("last", "last_value"),
    ("rand", "random"),
    ("transform", "array_transform"),
];

/// Lowers an expression or a subquery for a DataFusion planner that has a [`resolve::Resolver`].
///
/// # Errors
/// `INVALID_EXPRESSION` or `UNSUPPORTED`.
pub fn lower(tree: &mut Expr) -> Result<()> {
    match tree.visit(&mut Lowering) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(*error),
    }
}

struct Lowering;

impl VisitorMut for Lowering {
    type Break = Box<Error>;

    /// A selected literal has no operator that would give it Spark's type.
    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Self::Break> {
        for item in &mut select.projection {
            if let SelectItem::ExprWithAlias { expr, .. } = item
                && is_literal(expr)
            {
                *expr = resolved("__value", vec![take(expr)]);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expression: &mut Expr) -> ControlFlow<Self::Break> {
        prepare(expression);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expression: &mut Expr) -> ControlFlow<Self::Break> {
        match replacement(expression) {
            Ok(Some(lowered)) => *expression = lowered,
            Ok(None) => {}
            Err(error) => return ControlFlow::Break(Box::new(error)),
        }
        ControlFlow::Continue(())
    }
}

fn is_literal(expression: &Expr) -> bool {
    match expression {
        Expr::Nested(inner) => is_literal(inner),
        other => matches!(other, Expr::Value(_) | Expr::Interval(_)),
    }
}

fn marked(name: &str, operand: Expr) -> Expr {
    let op = BinaryOperator::Custom(name.to_owned());
    Expr::BinaryOp {
        left: Box::new(operand),
        op,
        right: Box::new(Expr::value(Value::Null)),
    }
}

fn resolved(name: &str, arguments: Vec<Expr>) -> Expr {
    marked(name, call(CARRIER, arguments))
}

fn not(value: Expr) -> Expr {
    Expr::UnaryOp {
        op: UnaryOperator::Not,
        expr: Box::new(value),
    }
}

fn negated_if(is_negated: bool, test: Expr) -> Expr {
    if is_negated { not(test) } else { test }
}

/// Rewrites what must be recognized before its operands are lowered.
fn prepare(expression: &mut Expr) {
    match expression {
        Expr::UnaryOp {
            op: UnaryOperator::Minus,
            expr,
        } => {
            if let Expr::Value(ValueWithSpan {
                value: Value::Number(digits, _),
                ..
            }) = &mut **expr
            {
                digits.insert(0, '-');
                *expression = take(expr);
            }
        }
        Expr::Struct { values, .. } | Expr::Tuple(values) if !values.is_empty() => {
            let fields =
                (1..)
                    .zip(std::mem::take(values))
                    .flat_map(|(number, value)| match value {
                        Expr::Named { expr, name } => [text(&name.value), *expr],
                        value @ Expr::Cast { .. } => [text(&format!("col{number}")), value],
                        value => [
                            own_name(&value).map_or_else(|| text(&format!("col{number}")), text),
                            value,
                        ],
                    });
            *expression = call("named_struct", fields.collect());
        }
        Expr::Like {
            any: true,
            negated,
            expr,
            pattern,
            ..
        }
        | Expr::ILike {
            any: true,
            negated,
            expr,
            pattern,
            ..
        } => {
            let patterns = match take(pattern) {
                Expr::Tuple(patterns) => patterns,
                single => vec![single],
            };
            let arguments = [take(expr), Expr::value(Value::Boolean(*negated))]
                .into_iter()
                .chain(patterns)
                .collect();
            let name = if matches!(expression, Expr::Like { .. }) {
                "__like_any"
            } else {
                "__ilike_any"
            };
            *expression = call(name, arguments);
        }
        Expr::Interval(interval) => quote_count(&mut interval.value),
        Expr::Lambda(lambda) => rename_parameters(lambda),
        Expr::Function(_) => prepare_call(expression),
        _ => {}
    }
}

/// In a window frame, DataFusion takes the count of an interval only as a string.
fn quote_count(count: &mut Expr) {
    if let Expr::Value(literal) = count
        && let Value::Number(digits, _) = &mut literal.value
    {
        literal.value = Value::SingleQuotedString(std::mem::take(digits));
    }
}

fn rename_parameters(lambda: &mut LambdaFunction) {
    let parameters = match &mut lambda.params {
        OneOrManyWithParens::One(parameter) => std::slice::from_mut(parameter),
        OneOrManyWithParens::Many(parameters) => parameters.as_mut_slice(),
    };
    for parameter in parameters {
        let old = parameter.name.value.to_ascii_lowercase();
        parameter.name = Ident::new(format!("{LAMBDA_PREFIX}{old}"));
        // In parentheses, so that the fields of `x.a[0]` are not taken for a qualified column.
        let value = Expr::Nested(Box::new(Expr::Identifier(parameter.name.clone())));
        substitute(&mut lambda.body, &mut |name, _| {
            (name == old).then(|| value.clone())
        });
    }
}

fn prepare_call(expression: &mut Expr) {
    let Expr::Function(function) = expression else {
        return;
    };
    if ![
        "datediff",
        "date_diff",
        "timestampdiff",
        "timediff",
        "dateadd",
        "date_add",
        "timestampadd",
        "forall",
        "arrays_zip",
    ]
    .iter()
    .any(|name| function.name.to_string().eq_ignore_ascii_case(name))
    {
        return;
    }
    let Some((name, arguments)) = as_call(expression) else {
        return;
    };
    *expression = match (name.as_str(), arguments.as_slice()) {
        ("arrays_zip", _) => {
            let named = arguments.iter().enumerate().flat_map(|(index, array)| {
                [
                    own_name(array).map_or_else(|| text(&index.to_string()), text),
                    (*array).clone(),
                ]
            });
            call("__arrays_zip", named.collect())
        }
        ("forall", [array, Expr::Lambda(lambda)]) => {
            let body = Box::new(not(*lambda.body.clone()));
            not(call(
                "exists",
                vec![
                    (*array).clone(),
                    Expr::Lambda(LambdaFunction {
                        body,
                        ..lambda.clone()
                    }),
                ],
            ))
        }
        (_, [Expr::Identifier(unit), first, second]) => {
            let name = if name.ends_with("diff") {
                "timestampdiff"
            } else {
                "timestampadd"
            };
            call(
                name,
                vec![text(&unit.value), (*first).clone(), (*second).clone()],
            )
        }
        _ => return,
    };
}

fn replacement(expression: &mut Expr) -> Result<Option<Expr>> {
    Ok(Some(match expression {
        Expr::Function(function) => {
            let name = rename(function)?;
            marked(&name, take(expression))
        }
        Expr::Value(ValueWithSpan {
            value: Value::Number(number, _),
            ..
        }) => match split_suffix(number) {
            Some((digits, data_type)) => resolved("__number", vec![text(digits), text(data_type)]),
            None => return Ok(None),
        },
        Expr::Cast {
            kind,
            expr,
            data_type,
            ..
        } => {
            // DataFusion handles or rejects the types that tables lack.
            let Ok(to) = arrow_type(data_type).and_then(|to| types::type_name(&to)) else {
                return Ok(None);
            };
            let name = if matches!(kind, CastKind::TryCast | CastKind::SafeCast) {
                "__try_cast"
            } else {
                "__cast"
            };
            resolved(name, vec![take(expr), text(&to)])
        }
        Expr::TypedString(literal) => {
            let Ok(to) = arrow_type(&literal.data_type).and_then(|to| types::type_name(&to)) else {
                return Ok(None);
            };
            resolved(
                "__cast",
                vec![Expr::Value(literal.value.clone()), text(&to)],
            )
        }
        Expr::UnaryOp { op, expr } => {
            let name = match op {
                UnaryOperator::Not | UnaryOperator::BangNot => "not",
                UnaryOperator::Minus => "negative",
                UnaryOperator::Plus => "positive",
                UnaryOperator::BitwiseNot => "__invert",
                _ => return Ok(None),
            };
            resolved(name, vec![take(expr)])
        }
        Expr::Case { .. } => marked("__case", take(expression)),
        Expr::InSubquery { .. } => marked("__in_subquery", take(expression)),
        Expr::Like { .. } | Expr::ILike { .. } => marked("__like", take(expression)),
        Expr::CompoundFieldAccess { root, access_chain } => {
            access(take(root), std::mem::take(access_chain))?
        }
        Expr::JsonAccess { value, path } => {
            resolved("__json_path", vec![take(value), text(&json_path(path)?)])
        }
        _ => return Ok(test(expression).or_else(|| keyword_call(expression))),
    }))
}

/// Predicates with their own syntax.
fn test(expression: &mut Expr) -> Option<Expr> {
    let (is_negated, name, arguments) = match expression {
        Expr::Between {
            expr,
            negated,
            low,
            high,
        } => (
            *negated,
            "__between",
            vec![take(expr), take(low), take(high)],
        ),
        Expr::InList {
            expr,
            list,
            negated,
        } => (
            *negated,
            "__in",
            [take(expr)]
                .into_iter()
                .chain(std::mem::take(list))
                .collect(),
        ),
        Expr::RLike {
            negated,
            expr,
            pattern,
            ..
        } => (*negated, "regexp_like", vec![take(expr), take(pattern)]),
        Expr::IsDistinctFrom(left, right) => (true, "equal_null", vec![take(left), take(right)]),
        Expr::IsNotDistinctFrom(left, right) => {
            (false, "equal_null", vec![take(left), take(right)])
        }
        Expr::IsTrue(value)
        | Expr::IsNotTrue(value)
        | Expr::IsFalse(value)
        | Expr::IsNotFalse(value) => {
            **value = resolved("__boolean", vec![take(value)]);
            return None;
        }
        _ => return None,
    };
    Some(negated_if(is_negated, resolved(name, arguments)))
}

/// Functions with keywords between their arguments.
fn keyword_call(expression: &mut Expr) -> Option<Expr> {
    let optional = |value: &mut Option<Box<Expr>>| value.take().map(|value| *value);
    let (name, arguments) = match expression {
        Expr::Extract { field, expr, .. } => (
            "date_part",
            vec![Some(text(&field.to_string())), Some(take(expr))],
        ),
        Expr::Position { expr, r#in } => ("position", vec![Some(take(expr)), Some(take(r#in))]),
        Expr::Substring {
            expr,
            substring_from,
            substring_for,
            ..
        } => {
            let start = optional(substring_from)
                .unwrap_or_else(|| Expr::value(Value::Number("1".to_owned(), false)));
            (
                "substring",
                vec![Some(take(expr)), Some(start), optional(substring_for)],
            )
        }
        Expr::Overlay {
            expr,
            overlay_what,
            overlay_from,
            overlay_for,
        } => (
            "overlay",
            vec![
                Some(take(expr)),
                Some(take(overlay_what)),
                Some(take(overlay_from)),
                optional(overlay_for),
            ],
        ),
        Expr::Trim {
            expr,
            trim_where,
            trim_what,
            trim_characters,
        } => {
            let name = match trim_where {
                Some(TrimWhereField::Leading) => "ltrim",
                Some(TrimWhereField::Trailing) => "rtrim",
                _ => "trim",
            };
            let rest = trim_characters.take().into_iter().flatten().map(Some);
            (
                name,
                [optional(trim_what), Some(take(expr))]
                    .into_iter()
                    .chain(rest)
                    .collect(),
            )
        }
        _ => return None,
    };
    Some(resolved(name, arguments.into_iter().flatten().collect()))
}

/// Gives a call the name under which DataFusion plans its arguments, and returns the name to resolve it by.
fn rename(function: &mut Function) -> Result<String> {
    let mut name = function.name.to_string().to_ascii_lowercase();
    if let Some((_, own)) = RENAMED.iter().find(|(spark, _)| *spark == name) {
        (*own).clone_into(&mut name);
    }
    let mut count = 0;
    if let FunctionArguments::List(list) = &mut function.args {
        count = list.args.len();
        // `first(value, true)` means `first(value) IGNORE NULLS`.
        if let (
            "first_value" | "last_value",
            [_, FunctionArg::Unnamed(FunctionArgExpr::Expr(flag))],
        ) = (name.as_str(), list.args.as_slice())
        {
            let Expr::Value(ValueWithSpan {
                value: Value::Boolean(ignores),
                ..
            }) = flag
            else {
                return Err(Error::new(
                    Code::InvalidExpression,
                    "expected true or false as the second argument",
                ));
            };
            function.null_treatment = ignores.then_some(NullTreatment::IgnoreNulls);
            list.args.truncate(1);
        }
        if matches!(name.as_str(), "listagg" | "string_agg") && !function.within_group.is_empty() {
            list.clauses
                .push(FunctionArgumentClause::OrderBy(std::mem::take(
                    &mut function.within_group,
                )));
        }
    }
    let planned = match () {
        () if resolve::is_aggregate(&name) || (name == "count" && count > 1) => AGGREGATE_CARRIER,
        () if resolve::is_scalar(&name) => CARRIER,
        () if function.name.0.len() > 1 => return Ok(name),
        () => &name,
    };
    function.name = ObjectName::from(vec![Ident::with_span(function.name.span(), planned)]);
    Ok(name)
}

/// `root.field[index]`. The names at the start may be a qualified column, which DataFusion looks up.
fn access(root: Expr, chain: Vec<AccessExpr>) -> Result<Expr> {
    chain.into_iter().try_fold(root, |value, step| {
        Ok(match (value, step) {
            (Expr::Identifier(first), AccessExpr::Dot(Expr::Identifier(name))) => {
                Expr::CompoundIdentifier(vec![first, name])
            }
            (Expr::CompoundIdentifier(names), AccessExpr::Dot(Expr::Identifier(name))) => {
                Expr::CompoundIdentifier([names, vec![name]].concat())
            }
            (value, AccessExpr::Dot(Expr::Identifier(name))) => {
                resolved("__access", vec![value, text(&name.value)])
            }
            (
                value,
                AccessExpr::Dot(key @ Expr::Value(_))
                | AccessExpr::Subscript(Subscript::Index { index: key }),
            ) => resolved("__access", vec![value, key]),
            (_, AccessExpr::Dot(other)) => {
                return Err(Error::new(
                    Code::InvalidExpression,
                    format!("expected a field name, found {other}"),
                ));
            }
            (value, slice) => Expr::CompoundFieldAccess {
                root: Box::new(value),
                access_chain: vec![slice],
            },
        })
    })
}

/// The steps of `column:path` in the notation of `get_json_object`.
fn json_path(path: &JsonPath) -> Result<String> {
    let steps = path.path.iter().map(|step| match step {
        JsonPathElem::Dot { key, .. } if key.contains(['.', '[']) => Ok(format!("['{key}']")),
        JsonPathElem::Dot { key, .. } => Ok(format!(".{key}")),
        JsonPathElem::Bracket { key } | JsonPathElem::ColonBracket { key } => match key {
            Expr::Value(ValueWithSpan {
                value: Value::SingleQuotedString(name),
                ..
            }) => Ok(format!("['{name}']")),
            Expr::Value(_) | Expr::Wildcard(_) => Ok(format!("[{key}]")),
            _ => Err(Error::new(
                Code::InvalidExpression,
                "a JSON path takes only literals and * in brackets",
            )),
        },
    });
    Ok(format!("${}", steps.collect::<Result<String>>()?))
}
