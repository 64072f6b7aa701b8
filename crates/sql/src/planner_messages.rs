//! DataFusion's messages in the terms of a SQL user, who knows neither its Rust types nor the aliases of our rewrites.

use std::sync::LazyLock;

use regex::Regex;
use tidegate_change::{Code, Error};
use tidegate_expression::with_sql_types;

const RENAME_HINT: &str = "give one of them another name with AS, or leave it out with * EXCEPT";
const MISPLACED: &str = "Physical plan does not support logical expression";

/// A phrase of a message that shows internals, and the message that names its cause.
const CAUSES: [(&str, &str); 8] = [
    (
        "Projections require unique expression names",
        "two selected columns have the same name; give one of them another name with AS",
    ),
    (
        "HAVING clause references:",
        "HAVING needs GROUP BY or an aggregate function; use WHERE to filter rows",
    ),
    (
        "Unnest should be rewritten",
        "a generator such as explode is supported only in a select list, FROM and LATERAL VIEW",
    ),
    (
        "Unsupported Interval Expression with",
        "this form of INTERVAL is not supported; add intervals of one unit each",
    ),
    (
        "not yet supported for OuterReferenceColumn",
        "a field of this outer column is not supported in a subquery; qualify the column with its table",
    ),
    ("<subquery>", "a subquery is not supported in this clause"),
    (
        "logical expression AggregateFunction",
        "an aggregate function is not allowed in this clause",
    ),
    (
        "logical expression WindowFunction",
        "a window function is not allowed in this clause",
    ),
];

/// Patterns of internal notation, and what a user would write.
const NOTATIONS: [(&str, &str); 7] = [
    // The dump of a Rust structure runs to the end of the line.
    (r":? (?:[A-Z]\w*\()*[A-Z]\w* \{ \w+:.*", ""),
    (r#"\bUtf8(?:View)?\("([^"]*)"\)"#, "'$1'"),
    (
        r"\b(?:Boolean|U?Int\d+|Float\d+|Utf8|Some)\(([^()]*)\)",
        "$1",
    ),
    (r"\bouter_ref\(([^()]*)\)", "$1"),
    (
        r"\b__(?:tidegate|relation|side|unnamed|rows|in|left|right)\w*\.",
        "",
    ),
    // Other names may be the user's, such as `__START_AT`.
    (r"\b__(?:tidegate_|lambda_|(\w+\())", "$1"),
    (r"\b(\w+) \(\d+\)\.", "$1."),
];

static PATTERNS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let compiled = NOTATIONS.map(|(pattern, plain)| Some((Regex::new(pattern).ok()?, plain)));
    compiled.into_iter().flatten().collect()
});

/// The first line of a message about values, which may go on with a dump.
pub(crate) fn sentence(text: &str) -> String {
    with_sql_types(&first_line(text))
}

/// The first line of a message about a statement, without internal notation.
pub(crate) fn about_statement(text: &str) -> String {
    if let Some((_, cause)) = CAUSES.iter().find(|(phrase, _)| text.contains(phrase)) {
        return (*cause).to_owned();
    }
    if text.contains(MISPLACED) {
        return "this expression is not supported in this clause".to_owned();
    }
    with_sql_types(&without_notation(&first_line(text)))
}

fn without_notation(text: &str) -> String {
    let replace = |text: String, (pattern, plain): &(Regex, &str)| {
        pattern.replace_all(&text, *plain).into_owned()
    };
    PATTERNS.iter().fold(text.to_owned(), replace)
}

pub(crate) fn repeated_column(name: &str) -> Error {
    let message = format!("two columns are called {}", without_notation(name));
    Error::new(Code::InvalidExpression, message).with_hint(RENAME_HINT)
}

fn first_line(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    line.trim_end_matches('.').chars().take(400).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pattern_compiles() {
        assert_eq!(PATTERNS.len(), NOTATIONS.len());
    }

    #[test]
    fn messages_lose_their_internal_notation() {
        for (found, expected) in [
            (
                "bad: t.a > Int64(1) AND Boolean(true)",
                "bad: t.a > 1 AND true",
            ),
            ("bad: outer_ref(c.id) = Utf8(\"a\")", "bad: c.id = 'a'"),
            ("bad: __side_1.id, __collected(v)", "bad: id, collected(v)"),
            (
                "Unsupported node: Tuple(Ident { value: \"a\" })",
                "Unsupported node",
            ),
            ("bad: t.__start_at", "bad: t.__start_at"),
            ("cannot cast Int64", "cannot cast bigint"),
        ] {
            assert_eq!(about_statement(found), expected);
        }
    }
}
