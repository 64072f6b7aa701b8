//! Function calls: their names, and the arguments that are units, flags or lambdas.

use datafusion_sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, Ident,
    LambdaFunction, NullTreatment, ObjectName, OrderBySort, Spanned, Value, ValueWithSpan,
};
use tidegate_change::{Code, Error, Result};

use super::{AGGREGATE_CARRIER, lambdas, not};
use crate::spark::resolve::{self, CARRIER};
use crate::spark::syntax::{as_call, call, own_name, text};

/// Functions that DataFusion has under another name.
const RENAMED: [(&str, &str); 13] = [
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
    ("reduce", "aggregate"),
    ("transform", "array_transform"),
    ("variance", "var_samp"),
];

/// Rewrites the calls whose arguments are not plain values.
pub(super) fn prepare(expression: &mut Expr) {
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
    .chain(&lambdas::NAMES)
    .any(|name| function.name.to_string().eq_ignore_ascii_case(name))
    {
        return;
    }
    let Some((name, arguments)) = as_call(expression) else {
        return;
    };
    *expression = match (name.as_str(), arguments.as_slice()) {
        _ if lambdas::NAMES.contains(&name.as_str()) => match lambdas::rewrite(&name, &arguments) {
            Some(rewritten) => rewritten,
            None => return,
        },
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

/// Whether a lowercase name is that of an aggregate function.
#[must_use]
pub fn is_aggregate(name: &str) -> bool {
    let name = RENAMED
        .iter()
        .find(|(spark, _)| *spark == name)
        .map_or(name, |(_, own)| own);
    let native = datafusion_functions_aggregate::all_default_aggregate_functions();
    resolve::is_aggregate(name)
        || native
            .iter()
            .any(|own| own.name() == name || own.aliases().iter().any(|own| own == name))
}

/// Gives a call the name under which DataFusion plans its arguments, and returns the name to resolve it by.
pub(super) fn rename(function: &mut Function) -> Result<String> {
    let mut name = function.name.to_string().to_ascii_lowercase();
    if let Some((_, own)) = RENAMED.iter().find(|(spark, _)| *spark == name) {
        (*own).clone_into(&mut name);
    }
    if function.filter.is_some() && !is_aggregate(&name) {
        return Err(Error::new(
            Code::InvalidExpression,
            format!("FILTER needs an aggregate function, found {name}"),
        ));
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
        // `mode() WITHIN GROUP (ORDER BY value DESC)` means `mode(value, true, false)`.
        if let Some(order) = function
            .within_group
            .pop_if(|_| name == "mode" && count == 0)
        {
            let flags = [true, order.options.sort != Some(OrderBySort::Desc)]
                .map(|flag| Expr::value(Value::Boolean(flag)));
            let arguments = [order.expr].into_iter().chain(flags);
            list.args
                .extend(arguments.map(|own| FunctionArg::Unnamed(FunctionArgExpr::Expr(own))));
        }
        // `percentile_disc(rank) WITHIN GROUP (ORDER BY value DESC)` means `percentile_disc(rank, value, false)`.
        if let Some(order) = function.within_group.pop_if(|_| name == "percentile_disc") {
            let is_ascending = order.options.sort != Some(OrderBySort::Desc);
            let arguments = [order.expr, Expr::value(Value::Boolean(is_ascending))];
            list.args
                .extend(arguments.map(|value| FunctionArg::Unnamed(FunctionArgExpr::Expr(value))));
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
