//! Rewrites of an expression before its operands are lowered.

use datafusion_sql::sqlparser::ast::{
    Expr, Ident, LambdaFunction, OneOrManyWithParens, UnaryOperator, Value, ValueWithSpan,
    WindowType,
};

use super::{LAMBDA_PREFIX, calls, intervals};
use crate::spark::syntax::{as_call, call, own_name, substitute, take, text};

pub(super) fn prepare(expression: &mut Expr) {
    prepare_fold(expression);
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
        Expr::Interval(_) => intervals::prepare(expression),
        Expr::Lambda(lambda) => rename_parameters(lambda),
        Expr::Function(function) => {
            if let Some(WindowType::WindowSpec(spec)) = &mut function.over {
                intervals::prepare_frame(spec);
            }
            calls::prepare(expression);
        }
        _ => {}
    }
}

/// DataFusion would make the literal start of a fold a BIGINT.
fn prepare_fold(expression: &mut Expr) {
    if let Some((name, arguments)) = as_call(expression)
        && let ("aggregate" | "reduce", &[array, start, merge]) =
            (name.as_str(), arguments.as_slice())
    {
        let start = call("coalesce", vec![start.clone()]);
        *expression = call(&name, vec![array.clone(), start, merge.clone()]);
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
