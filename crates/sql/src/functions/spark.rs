//! Spark functions that DataFusion lacks, names differently, or evaluates differently under the same name.

use datafusion::sql::sqlparser::ast::{
    AccessExpr, CastKind, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, ObjectName, Spanned, Value,
};
use tidegate_change::{Result, types};

use crate::error::{at, invalid, unsupported};
use crate::syntax::quote_text;
use crate::syntax::types::{arrow_type, parse_schema};

const RENAMED: [(&str, &str); 12] = [
    ("any_value", "first_value"),
    ("approx_count_distinct", "approx_distinct"),
    ("array", "make_array"),
    ("endswith", "ends_with"),
    ("explode", "unnest"),
    ("first", "first_value"),
    ("last", "last_value"),
    ("lcase", "lower"),
    ("len", "length"),
    ("rand", "random"),
    ("startswith", "starts_with"),
    ("ucase", "upper"),
];

/// Java's date patterns as strftime's.
const DATE_PATTERNS: [(&str, &str); 16] = [
    ("yyyy", "%Y"),
    ("yy", "%y"),
    ("MMMM", "%B"),
    ("MMM", "%b"),
    ("MM", "%m"),
    ("M", "%-m"),
    ("dd", "%d"),
    ("d", "%-d"),
    ("HH", "%H"),
    ("hh", "%I"),
    ("mm", "%M"),
    ("ss", "%S"),
    ("SSS", "%3f"),
    ("SSSSSS", "%6f"),
    ("a", "%p"),
    ("EEEE", "%A"),
];

/// SQL in which `$1`, `$2` and so on each stand for an argument once, and those arguments.
pub(crate) type Template = (String, Vec<Expr>);

/// A call of a [`super::Function`]. The quotes preserve the case of struct fields in its name.
fn call(name: String, arguments: Vec<Expr>) -> Expr {
    let args = arguments
        .into_iter()
        .map(|argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)))
        .collect();
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::with_quote('`', name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args,
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

pub(crate) fn parameter(index: usize) -> Expr {
    call(format!("parameter:{index}"), Vec::new())
}

/// Casts to the types of table columns are ours; DataFusion handles or rejects the others.
pub(crate) fn rewrite_cast(expression: &mut Expr) {
    if let Expr::Cast {
        kind,
        expr,
        data_type,
        ..
    } = expression
        && let Ok(to) = arrow_type(data_type).and_then(|to| types::type_name(&to))
    {
        let name = if matches!(kind, CastKind::TryCast | CastKind::SafeCast) {
            "try_cast"
        } else {
            "cast"
        };
        *expression = call(
            format!("{name}:{to}"),
            vec![std::mem::replace(expr, Expr::value(Value::Null))],
        );
    }
}

/// Rewrites a call in place, or returns the template that replaces it.
pub(crate) fn rewrite(expression: &mut Expr) -> Result<Option<Template>> {
    match expression {
        Expr::Function(_) => rewrite_call(expression),
        // After anything but a column, DataFusion expects field names as strings.
        Expr::CompoundFieldAccess { root, access_chain } => {
            let is_column = matches!(**root, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
            for access in access_chain
                .iter_mut()
                .skip_while(|access| is_column && matches!(access, AccessExpr::Dot(_)))
            {
                if let AccessExpr::Dot(Expr::Identifier(name)) = access {
                    *access =
                        AccessExpr::Dot(Expr::value(Value::SingleQuotedString(name.value.clone())));
                }
            }
            Ok(None)
        }
        Expr::RLike {
            negated,
            expr,
            pattern,
            ..
        } => {
            let not = if *negated { "NOT " } else { "" };
            Ok(Some((
                format!("{not}regexp_like($1, $2)"),
                vec![*expr.clone(), *pattern.clone()],
            )))
        }
        // Spark counts a negative start from the end, and takes 0 for 1.
        Expr::Substring {
            expr,
            substring_from: Some(start),
            substring_for,
            ..
        } => {
            let text = match start.to_string().parse::<i32>() {
                Ok(0) => "$1".to_owned(),
                Ok(start @ ..0) => format!("right($1, {})", start.unsigned_abs()),
                _ => return Ok(None),
            };
            let template = if substring_for.is_some() {
                format!("substr({text}, 1, $2)")
            } else {
                text
            };
            Ok(Some((
                template,
                [&*expr]
                    .into_iter()
                    .chain(&*substring_for)
                    .map(|part| *part.clone())
                    .collect(),
            )))
        }
        _ => Ok(None),
    }
}

fn rewrite_call(expression: &mut Expr) -> Result<Option<Template>> {
    let Expr::Function(function) = expression else {
        return Ok(None);
    };
    let (name, start) = (
        function.name.to_string().to_ascii_lowercase(),
        function.name.span(),
    );
    if let Some((_, own)) = RENAMED.iter().find(|(spark, _)| *spark == name) {
        function.name = ObjectName::from(vec![Ident::with_span(start, *own)]);
    }
    let Some(arguments) = plain_arguments(function) else {
        return Ok(None);
    };
    let located = |error| at(start.start, error);
    if name == "from_json" {
        let [text, schema] = arguments.as_slice() else {
            return Err(located(invalid("expected from_json(text, 'schema')")));
        };
        let to = literal(schema).and_then(parse_schema).map_err(located)?;
        *expression = call(
            format!("from_json:{}", types::type_name(&to)?),
            vec![(*text).clone()],
        );
        return Ok(None);
    }
    let template = template(&name, &arguments).map_err(located)?;
    Ok(template.map(|template| (template, arguments.into_iter().cloned().collect())))
}

/// The arguments of a call without any further clause.
fn plain_arguments(function: &Function) -> Option<Vec<&Expr>> {
    if function.over.is_some()
        || function.filter.is_some()
        || function.null_treatment.is_some()
        || !function.within_group.is_empty()
    {
        return None;
    }
    match &function.args {
        FunctionArguments::None => Some(Vec::new()),
        FunctionArguments::List(list)
            if list.duplicate_treatment.is_none() && list.clauses.is_empty() =>
        {
            list.args
                .iter()
                .map(|argument| match argument {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
                    _ => None,
                })
                .collect()
        }
        _ => None,
    }
}

fn template(name: &str, arguments: &[&Expr]) -> Result<Option<String>> {
    let numbered = |first: usize, step: usize| {
        (first..=arguments.len())
            .step_by(step)
            .map(|n| format!("${n}"))
            .collect::<Vec<_>>()
    };
    let text = match (name, arguments) {
        ("if" | "iff", [_, _, _]) => "CASE WHEN $1 THEN $2 ELSE $3 END",
        ("isnull", [_]) => "$1 IS NULL",
        ("isnotnull", [_]) => "$1 IS NOT NULL",
        ("count_if", [_]) => "count(CASE WHEN $1 THEN 1 END)",
        ("max_by", [_, _]) => "first_value($1 ORDER BY $2 DESC NULLS LAST)",
        ("min_by", [_, _]) => "first_value($1 ORDER BY $2 ASC NULLS LAST)",
        ("collect_list", [_]) => "array_agg($1) IGNORE NULLS",
        ("collect_set", [_]) => "array_agg(DISTINCT $1) IGNORE NULLS",
        ("size", [_]) => "array_length($1)",
        ("log", [_]) => "ln($1)",
        ("regexp_replace", [_, _, _]) => "regexp_replace($1, $2, $3, 'g')",
        ("ltrim" | "rtrim", [_, _]) => &format!("{name}($2, $1)"),
        ("concat", [_, _, ..]) => &numbered(1, 1).join(" || "),
        ("map", [_, _, ..]) => &format!(
            "map(make_array({}), make_array({}))",
            numbered(1, 2).join(", "),
            numbered(2, 2).join(", ")
        ),
        ("element_at", _) => {
            return Err(unsupported("element_at").with_hint("use array[index] or map[key]"));
        }
        ("string" | "int" | "bigint" | "double" | "boolean" | "date" | "timestamp", [_]) => {
            &format!("CAST($1 AS {name})")
        }
        ("now" | "current_timestamp", []) => "CAST(now() AS TIMESTAMP)",
        ("to_timestamp" | "timestamp_seconds", [_]) => "CAST($1 AS TIMESTAMP)",
        ("timestamp_millis" | "timestamp_micros", [_]) => {
            &format!("CAST(to_{name}($1) AS TIMESTAMP)")
        }
        ("unix_timestamp", [_]) => "CAST(CAST($1 AS TIMESTAMP) AS BIGINT)",
        ("from_unixtime", [_]) => "CAST(CAST(CAST($1 AS BIGINT) AS TIMESTAMP) AS STRING)",
        ("to_date", [_]) => "CAST($1 AS DATE)",
        ("to_date", [_, pattern]) => &format!("to_date($1, {})", strftime(pattern)?),
        ("to_timestamp", [_, pattern]) => &format!(
            "CAST(to_timestamp_micros($1, {}) AS TIMESTAMP)",
            strftime(pattern)?
        ),
        ("date_format" | "from_unixtime", [_, pattern]) => {
            &format!("to_char(CAST($1 AS TIMESTAMP), {})", strftime(pattern)?)
        }
        ("year" | "quarter" | "month" | "day" | "hour" | "minute" | "second", [_]) => {
            &format!("date_part('{name}', CAST($1 AS TIMESTAMP))")
        }
        ("date_add", [_, _]) => "CAST(CAST(CAST(CAST($1 AS DATE) AS INT) + $2 AS INT) AS DATE)",
        ("date_sub", [_, _]) => "CAST(CAST(CAST(CAST($1 AS DATE) AS INT) - $2 AS INT) AS DATE)",
        ("datediff", [_, _]) => "CAST(CAST($1 AS DATE) AS INT) - CAST(CAST($2 AS DATE) AS INT)",
        _ => return Ok(None),
    };
    Ok(Some(text.to_owned()))
}

fn literal(expression: &Expr) -> Result<&str> {
    if let Expr::Value(value) = expression
        && let Value::SingleQuotedString(text) = &value.value
    {
        return Ok(text);
    }
    Err(invalid(
        "expected a string literal as the schema or pattern",
    ))
}

fn strftime(pattern: &Expr) -> Result<String> {
    let mut converted = String::new();
    for (number, part) in literal(pattern)?.replace('%', "%%").split('\'').enumerate() {
        for run in part.chars().collect::<Vec<_>>().chunk_by(char::eq) {
            let run = String::from_iter(run);
            let is_literal =
                number % 2 == 1 || !run.starts_with(|c: char| c.is_ascii_alphabetic() || c == '[');
            converted.push_str(match DATE_PATTERNS.iter().find(|(java, _)| *java == run) {
                _ if is_literal => &run,
                Some((_, own)) => own,
                None => return Err(unsupported(&format!("date pattern {run}"))),
            });
        }
    }
    Ok(quote_text(&converted))
}
