//! Replaces an expression whose operands are lowered by the form that `resolve` plans.

use datafusion_sql::sqlparser::ast::{
    AccessExpr, CastKind, Expr, JsonPath, JsonPathElem, Subscript, TrimWhereField, UnaryOperator,
    Value, ValueWithSpan,
};
use tidegate_change::{Code, Error, Result, types};

use super::calls::rename;
use super::{marked, not, resolved};
use crate::spark::syntax::tokens::split_suffix;
use crate::spark::syntax::{arrow_type, take, text};

pub(super) fn replacement(expression: &mut Expr) -> Result<Option<Expr>> {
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
            let Ok(to) = arrow_type(data_type).and_then(|to| types::sql_type_name(&to)) else {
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
            let Ok(to) = arrow_type(&literal.data_type).and_then(|to| types::sql_type_name(&to))
            else {
                return Ok(None);
            };
            resolved(
                "__literal",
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
            spelled(access(take(root), std::mem::take(access_chain))?)
        }
        Expr::CompoundIdentifier(_) => spelled(take(expression)),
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
    let test = resolved(name, arguments);
    Some(if is_negated { not(test) } else { test })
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
            ) => resolved("__access", vec![spelled(value), key]),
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

/// Keeps the spelling of a path, which DataFusion lowercases. Its last names may be the keys of maps.
fn spelled(value: Expr) -> Expr {
    let Expr::CompoundIdentifier(names) = &value else {
        return value;
    };
    let members = names.iter().skip(1);
    if !members
        .clone()
        .any(|name| name.value.chars().any(char::is_uppercase))
    {
        return value;
    }
    let spellings = Vec::from_iter(members.map(|name| text(&name.value)));
    resolved("__spelled", [vec![value], spellings].concat())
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
