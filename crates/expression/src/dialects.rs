//! The two dialects of conditions, which differ most dangerously in double quotes.
//!
//! `"email" <> ''` compares a column in the legacy dialect. In Spark's it compares two strings, and holds for every row.
//! A condition whose author named no dialect is therefore refused if a double-quoted string is evidently a name.
//!
//! Stored tables may have the property `dialect.assumed`. In their conditions a double-quoted name of a column means that
//! column, and text that Spark's dialect rejects is read in the legacy one.

use std::ops::ControlFlow;

use arrow::datatypes::Schema;
use datafusion_sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, visit_expressions};
use datafusion_sql::sqlparser::tokenizer::{Token, Tokenizer};
use tidegate_change::spec::Dialect;
use tidegate_change::{Result, TableSpec};

use crate::spark::AnsiMode;
use crate::spark::syntax::Databricks;
use crate::{Compiled, parse};

const ASSUMED: &str = "dialect.assumed";

/// Compiles the condition of a read, an erasure or a snapshot, which is in Spark's dialect.
///
/// # Errors
/// Those of [`Compiled::condition_in`], and `INVALID_EXPRESSION` for a name in double quotes.
pub fn row_condition(sql: &str, schema: &Schema) -> Result<Compiled> {
    refuse_quoted_names(sql, |name| schema.column_with_name(name).is_some())?;
    Compiled::condition_in(Dialect::Spark, sql, schema)
}

/// Compiles the delete or truncate condition of a spec.
///
/// # Errors
/// Those of [`Compiled::condition_in`] in the spec's dialect.
pub fn spec_condition(spec: &TableSpec, sql: &str, schema: &Schema) -> Result<Compiled> {
    if spec.dialect() == Dialect::Legacy || !is_assumed(spec) {
        return Compiled::new_with(
            spec.dialect(),
            AnsiMode::of(spec),
            sql,
            &*spec.sql_schema(schema)?,
        );
    }
    in_spark(sql, schema).or_else(|error| Compiled::condition(sql, schema).map_err(|_| error))
}

pub(crate) fn is_assumed(spec: &TableSpec) -> bool {
    spec.properties.contains_key(ASSUMED)
}

/// Refuses a double-quoted string that equals a column's name, or that is compared with no column at all. The second
/// rule finds misspelled names, and those of columns that are not known yet.
pub(crate) fn refuse_quoted_names(sql: &str, is_column: impl Fn(&str) -> bool) -> Result<()> {
    // The compiler reports invalid text.
    let tokens = Tokenizer::new(&Databricks, sql).tokenize();
    let mut previous = &Token::EOF;
    let mut strings = Vec::new();
    for token in tokens.iter().flatten() {
        let is_raw =
            matches!(previous, Token::Word(prefix) if prefix.value.eq_ignore_ascii_case("r"));
        if let (Token::DoubleQuotedString(text), false) = (token, is_raw) {
            strings.push(text.clone());
        }
        previous = token;
    }
    if strings.is_empty() {
        return Ok(());
    }

    let column = strings.into_iter().find(|text| is_column(text));
    let Some(name) = column.or_else(|| name_in_constant_term(sql)) else {
        return Ok(());
    };
    let hint = format!(
        "quote a column with backticks, as in `{}`, and a string with single quotes",
        name.replace('`', "``")
    );
    Err(parse::invalid(sql, &format!("\"{name}\" is a string, not a column")).with_hint(hint))
}

/// The first double-quoted text of an operand of `AND`, `OR` or `NOT` that has no other name.
fn name_in_constant_term(sql: &str) -> Option<String> {
    // The legacy grammar keeps the two kinds of quotes apart.
    let mut pending = vec![parse::parse(Dialect::Legacy, sql).ok()?.tree];
    while let Some(expression) = pending.pop() {
        match expression {
            Expr::Nested(inner)
            | Expr::UnaryOp {
                op: UnaryOperator::Not,
                expr: inner,
            } => pending.push(*inner),
            Expr::BinaryOp {
                left,
                op: BinaryOperator::And | BinaryOperator::Or,
                right,
            } => pending.extend([*right, *left]),
            term => {
                let mut first = None;
                let search = visit_expressions(&term, |part| {
                    let name = match part {
                        Expr::Identifier(name) => Some(name),
                        Expr::CompoundIdentifier(path) => path.first(),
                        _ => None,
                    };
                    if name.is_some_and(|name| name.quote_style != Some('"')) {
                        return ControlFlow::Break(());
                    }
                    if first.is_none() {
                        first = name.map(|name| name.value.clone());
                    }
                    ControlFlow::Continue(())
                });
                if search.is_continue() && first.is_some() {
                    return first;
                }
            }
        }
    }
    None
}

fn in_spark(sql: &str, schema: &Schema) -> Result<Compiled> {
    let quoted = quote_columns(sql, schema);
    Compiled::condition_in(Dialect::Spark, quoted.as_deref().unwrap_or(sql), schema)
}

/// The text with backticks around its double-quoted columns and struct fields. None if it has none, or is not valid
/// in Spark's dialect. A name must have the exact case, as in the legacy dialect.
pub(crate) fn quote_columns(sql: &str, schema: &Schema) -> Option<String> {
    let mut tokenizer = Tokenizer::new(&Databricks, sql).with_unescape(false);
    let tokens = tokenizer.tokenize().ok()?;
    let (mut text, mut is_changed, mut previous) = (String::new(), false, &Token::EOF);
    for token in &tokens {
        let name = match token {
            Token::DoubleQuotedString(content) => Some(content.replace("\"\"", "\"")),
            _ => None,
        };
        let name = name.filter(|name| match previous {
            Token::Period => true,
            Token::Word(prefix) if prefix.value.eq_ignore_ascii_case("r") => false,
            _ => schema.column_with_name(name).is_some(),
        });
        is_changed |= name.is_some();
        text.push_str(&match name {
            Some(name) => format!("`{}`", name.replace('`', "``")),
            None => token.to_string(),
        });
        previous = token;
    }
    is_changed.then_some(text)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, ListArray, RecordBatch, StringArray, StructArray};
    use arrow::datatypes::Int64Type;
    use serde_json::json;

    use super::*;

    fn events() -> RecordBatch {
        let op: ArrayRef = Arc::new(StringArray::from(vec!["D", "Op", "U"]));
        let lists = [[1, 2], [2, 1], [3, 3]].map(|list| Some(list.map(Some)));
        let list = ListArray::from_iter_primitive::<Int64Type, _, _>(lists);
        let nested = StructArray::try_from(vec![("Kind", Arc::clone(&op))]).unwrap();
        let note = StringArray::from(vec![Some("x"), Some("7"), None]);
        let columns: [(&str, ArrayRef); 6] = [
            ("Op", Arc::clone(&op)),
            ("a \"`b", op),
            ("n", Arc::new(Int64Array::from(vec![6, 7, 8]))),
            ("note", Arc::new(note)),
            ("list", Arc::new(list)),
            ("meta", Arc::new(nested)),
        ];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    fn rows(condition: &Compiled) -> Vec<usize> {
        let holds = condition.verdicts(&events()).unwrap().holds;
        holds.values().set_indices().collect()
    }

    /// The rows that the condition of a table with an assumed dialect deletes.
    fn deleted(dialect: &str, sql: &str) -> Vec<usize> {
        let spec = json!({"name": "t", "keys": ["n"], "sequence_by": "n", "dialect": dialect,
            "apply_as_deletes": sql, "properties": {ASSUMED: "true"}});
        let spec = TableSpec::from_yaml(&spec.to_string()).unwrap();
        crate::check_conditions(&spec).unwrap();
        rows(&spec_condition(&spec, sql, events().schema_ref()).unwrap())
    }

    #[test]
    fn an_assumed_dialect_keeps_quoted_names_and_legacy_functions() {
        for (sql, rows) in [
            (r#""Op" = 'D'"#, vec![0]),
            (r#""Op" = "D""#, vec![0]),
            (r#"`Op` = 'Op' /* "n" */"#, vec![1]),
            (r#"Op = r"Op""#, vec![1]),
            (r#""Op" NOT IN ('it''s', 'it\'s "n"', 'U')"#, vec![0, 1]),
            (r#""a ""`b" = 'U'"#, vec![2]),
            (r#""meta"."Kind" = 'D'"#, vec![0]),
            (r#""n" % 2 = 1"#, vec![1]),
            (r#"starts_with("Op", 'D')"#, vec![0]),
            ("CAST(note AS INT) = 7", vec![1]),
            ("false", vec![]),
        ] {
            assert_eq!(deleted("spark", sql), rows, "{sql}");
        }
    }

    #[test]
    fn a_stored_dialect_decides_where_the_two_differ() {
        for (sql, spark, legacy) in [
            ("n / 2 = 3", vec![0], vec![0, 1]),
            ("list[1] = 1", vec![1], vec![0]),
            ("substr(Op, 0, 1) = 'D'", vec![0], vec![]),
            ("concat(Op, note) = 'U'", vec![], vec![2]),
            (r"Op = '\u0044'", vec![0], vec![]),
        ] {
            assert_eq!(deleted("spark", sql), spark, "{sql}");
            assert_eq!(deleted("legacy", sql), legacy, "{sql}");
        }
    }

    #[test]
    fn a_row_condition_is_in_the_dialect_of_spark() {
        for (sql, expected) in [
            ("n / 2 = 3", vec![0]),
            ("list[1] = 1", vec![1]),
            (r#"`op` = "D" OR (NOT meta.Kind <> "U")"#, vec![0, 2]),
            (r#"Op = 'Op' /* "n" */"#, vec![1]),
            (r#"Op = r"Op""#, vec![1]),
            ("TRUE", vec![0, 1, 2]),
        ] {
            let condition = row_condition(sql, events().schema_ref()).unwrap();
            assert_eq!(rows(&condition), expected, "{sql}");
        }
    }

    #[test]
    fn a_row_condition_refuses_a_name_in_double_quotes() {
        for (sql, quoted) in [
            (r#""note" <> ''"#, "`note`"),
            (r#"Op <> "note""#, "`note`"),
            (r#""a ""`b" = Op"#, "`a \"``b`"),
            (r#""meta"."Kind" = 'D'"#, "`meta`"),
            (r#""NOTE" <> ''"#, "`NOTE`"),
            (r#"n = 6 OR NOT (lower("ntoe") = 'x')"#, "`ntoe`"),
        ] {
            let error = row_condition(sql, events().schema_ref()).unwrap_err();
            assert!(error.hint().unwrap().contains(quoted), "{sql}: {error}");
        }
    }
}
