//! Spark functions that DataFusion lacks, names differently, or evaluates differently under the same name.

use datafusion::sql::sqlparser::ast::{
    AccessExpr, CastKind, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, NullTreatment, ObjectName, Spanned, Value, ValueWithSpan,
};
use tidegate_change::{Result, types};

use crate::error::{at, invalid, unsupported};
use crate::syntax::quote_text;
use crate::syntax::types::{arrow_type, parse_schema};

const RENAMED: [(&str, &str); 14] = [
    ("any_value", "first_value"),
    ("approx_count_distinct", "approx_distinct"),
    ("array", "make_array"),
    ("endswith", "ends_with"),
    ("explode", "unnest"),
    ("first", "first_value"),
    ("ifnull", "coalesce"),
    ("last", "last_value"),
    ("lcase", "lower"),
    ("len", "length"),
    ("nvl", "coalesce"),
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
        Expr::Value(ValueWithSpan {
            value: Value::Number(digits, _),
            ..
        }) if digits.contains(['e', 'E']) => {
            Ok(Some((format!("CAST('{digits}' AS DOUBLE)"), Vec::new())))
        }
        // As comparisons, the bounds get the operand's type.
        Expr::Between {
            expr,
            negated,
            low,
            high,
        } if matches!(**expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => {
            let template = if *negated {
                "$1 < $2 OR $3 > $4"
            } else {
                "$1 >= $2 AND $3 <= $4"
            };
            Ok(Some((
                template.to_owned(),
                vec![*expr.clone(), *low.clone(), *expr.clone(), *high.clone()],
            )))
        }
        Expr::Extract { field, expr, .. } => {
            let template = match field.to_string().as_str() {
                "DOW" | "DAYOFWEEK" => "date_part('dow', $1) + 1".to_owned(),
                field => format!("date_part({}, $1)", quote_text(field)),
            };
            Ok(Some((template, vec![*expr.clone()])))
        }
        Expr::CompoundFieldAccess { root, access_chain } => {
            quote_fields(root, access_chain);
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
        Expr::Substring {
            expr,
            substring_from: Some(start),
            substring_for,
            ..
        } => Ok(substring(expr, start, substring_for.as_deref())),
        _ => Ok(None),
    }
}

/// After anything but a column, DataFusion expects field names as strings.
fn quote_fields(root: &Expr, accesses: &mut [AccessExpr]) {
    let is_column = matches!(root, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
    for access in accesses
        .iter_mut()
        .skip_while(|access| is_column && matches!(access, AccessExpr::Dot(_)))
    {
        if let AccessExpr::Dot(Expr::Identifier(name)) = access {
            *access = AccessExpr::Dot(Expr::value(Value::SingleQuotedString(name.value.clone())));
        }
    }
}

/// Spark counts a negative start from the end, and takes 0 for 1.
fn substring(text: &Expr, start: &Expr, length: Option<&Expr>) -> Option<Template> {
    let rest = match start.to_string().parse::<i32>().ok()? {
        0 => "$1".to_owned(),
        start @ ..0 => format!("right($1, {})", start.unsigned_abs()),
        _ => return None,
    };
    let template = if length.is_some() {
        format!("substr({rest}, 1, $2)")
    } else {
        rest
    };
    Some((
        template,
        [text].into_iter().chain(length).cloned().collect(),
    ))
}

/// `first(value, true)` means `first(value) IGNORE NULLS`.
fn move_null_treatment(function: &mut Function) -> Result<()> {
    if matches!(
        function.name.to_string().to_ascii_lowercase().as_str(),
        "first_value" | "last_value"
    ) && let FunctionArguments::List(list) = &mut function.args
        && let [_, flag] = list.args.as_slice()
    {
        let ignores: bool = flag
            .to_string()
            .parse()
            .map_err(|_| invalid("expected true or false as the second argument"))?;
        function.null_treatment = ignores.then_some(NullTreatment::IgnoreNulls);
        list.args.truncate(1);
    }
    Ok(())
}

/// The separator that a regular expression without operators matches.
fn separator(pattern: &Expr) -> Result<String> {
    let (mut rest, mut text) = (literal(pattern)?.chars(), String::new());
    while let Some(next) = rest.next() {
        let plain = match next {
            '\\' => rest.next().filter(char::is_ascii_punctuation),
            _ => Some(next).filter(|own| !".^$*+?()[]{}|".contains(*own)),
        };
        text.push(plain.ok_or_else(|| unsupported("split by anything but a fixed separator"))?);
    }
    Ok(if text.is_empty() {
        "NULL".to_owned()
    } else {
        quote_text(&text)
    })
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
    move_null_treatment(function)?;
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
        ("split", [_, pattern]) => &format!("string_to_array($1, {})", separator(pattern)?),
        ("sha2", [_, Expr::Value(bits)]) if matches!(bits.value, Value::Number(..)) => {
            &format!("`hex:lower`(sha{bits}($1))")
        }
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
        _ => return time_template(name, arguments),
    };
    Ok(Some(text.to_owned()))
}

fn time_template(name: &str, arguments: &[&Expr]) -> Result<Option<String>> {
    let text = match (name, arguments) {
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
