//! Higher-order functions in terms of `transform`, `filter` and `aggregate`. A lambda with two parameters takes a pair.

use datafusion_sql::sqlparser::ast::{
    AccessExpr, Expr, Ident, LambdaFunction, OneOrManyWithParens, Value,
};

use crate::spark::higher_order::SORT_BY;
use crate::spark::syntax::{call, substitute, text};

pub(super) const NAMES: [&str; 10] = [
    "array_sort",
    "map_zip_with",
    "transform",
    "filter",
    "zip_with",
    "transform_keys",
    "transform_values",
    "map_filter",
    "aggregate",
    "reduce",
];

fn field(pair: &Ident, name: &str) -> Expr {
    let root = Box::new(Expr::Nested(Box::new(Expr::Identifier(pair.clone()))));
    Expr::CompoundFieldAccess {
        root,
        access_chain: vec![AccessExpr::Dot(Expr::Identifier(Ident::new(name)))],
    }
}

/// The body of a lambda, with these values for its parameters.
fn applied(lambda: &LambdaFunction, values: &[Expr]) -> Expr {
    let mut body = (*lambda.body).clone();
    substitute(&mut body, &mut |name, _| {
        let position = lambda
            .params
            .iter()
            .position(|own| own.name.value.eq_ignore_ascii_case(name))?;
        Some(Expr::Nested(Box::new(values.get(position)?.clone())))
    });
    body
}

/// A lambda of one struct, whose body gets the named fields.
fn of_fields<const N: usize>(
    lambda: &LambdaFunction,
    fields: [&str; N],
    body: impl FnOnce(&[Expr]) -> Expr,
) -> Expr {
    let mut pair = lambda.params[0].clone();
    pair.name = Ident::new(format!(
        "{}__{}",
        pair.name.value, lambda.params[1].name.value
    ));
    let body = Box::new(body(&fields.map(|name| field(&pair.name, name))));
    Expr::Lambda(LambdaFunction {
        params: OneOrManyWithParens::One(pair),
        body,
        ..lambda.clone()
    })
}

/// `map_zip_with`.
fn zip_maps(maps: [&Expr; 2], lambda: &LambdaFunction) -> Expr {
    let entries = call("__zip_maps", maps.map(Expr::clone).into());
    let entry = of_fields(lambda, ["key", "l", "r"], |own| {
        call(
            "named_struct",
            vec![
                text("key"),
                own[0].clone(),
                text("value"),
                applied(lambda, own),
            ],
        )
    });
    call(
        "map_from_entries",
        vec![call("transform", vec![entries, entry])],
    )
}

pub(super) fn rewrite(name: &str, arguments: &[&Expr]) -> Option<Expr> {
    if let ("aggregate" | "reduce", [array, start, merge, Expr::Lambda(finish)]) = (name, arguments)
    {
        let folded = call(
            "aggregate",
            [array, start, merge].map(|own| (*own).clone()).into(),
        );
        let is_null = Expr::IsNull(Box::new((*array).clone()));
        return Some(call(
            "if",
            vec![
                is_null,
                Expr::value(Value::Null),
                applied(finish, &[folded]),
            ],
        ));
    }
    let (Expr::Lambda(lambda), values) = arguments.split_last()? else {
        return None;
    };
    if let ("map_zip_with", [left, right], 3) = (name, values, lambda.params.len()) {
        return Some(zip_maps([left, right], lambda));
    }
    if lambda.params.len() != 2 {
        return None;
    }
    let of = |function: &str| call(function, vec![values[0].clone()]);
    let over = |function: &str, pairs: Expr, fields: [&str; 2]| {
        call(
            function,
            vec![pairs, of_fields(lambda, fields, |own| applied(lambda, own))],
        )
    };
    let entries = |function: &str| over(function, of("map_entries"), ["key", "value"]);
    Some(match (name, values) {
        ("transform", [_]) => over("transform", of("__posexplode"), ["col", "pos"]),
        ("filter", [_]) => {
            let elements = of_fields(lambda, ["col", "pos"], |own| own[0].clone());
            call(
                "transform",
                vec![over("filter", of("__posexplode"), ["col", "pos"]), elements],
            )
        }
        ("zip_with", [left, right]) => {
            let pairs = call(
                "__arrays_zip",
                vec![text("l"), (*left).clone(), text("r"), (*right).clone()],
            );
            over("transform", pairs, ["l", "r"])
        }
        ("transform_keys", [_]) => call(
            "map_from_arrays",
            vec![entries("transform"), of("map_values")],
        ),
        ("transform_values", [_]) => call(
            "map_from_arrays",
            vec![of("map_keys"), entries("transform")],
        ),
        ("array_sort", [array]) => call(
            SORT_BY,
            vec![(*array).clone(), Expr::Lambda(lambda.clone())],
        ),
        ("map_filter", [_]) => call("map_from_entries", vec![entries("filter")]),
        _ => return None,
    })
}
