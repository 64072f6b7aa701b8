//! How a condition uses its columns, for callers whose values support only equality.

use std::collections::BTreeSet;

use arrow::datatypes::Schema;
use datafusion_sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};
use tidegate_change::Result;
use tidegate_change::spec::Dialect;

use crate::Compiled;
use crate::parse::{self, Parsed};
use crate::spark::AnsiMode;

/// The comparisons of a condition in Spark's dialect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparisons {
    /// The columns and the strings that it compares with `=`, `<>` or `IN`.
    pub strings: BTreeSet<(String, String)>,
    /// The columns that it uses other than by such a comparison with a literal, or by a test for NULL.
    pub computed: BTreeSet<String>,
    /// Whether it only names values: `=` and `IN` with literals, joined by `AND` and `OR`.
    pub is_lookup: bool,
}

impl Comparisons {
    /// Analyzes a condition over the columns of a schema.
    ///
    /// # Errors
    /// `INVALID_EXPRESSION` or `UNKNOWN_COLUMN`.
    pub fn of(sql: &str, schema: &Schema) -> Result<Self> {
        let mut found = Self {
            is_lookup: true,
            ..Self::default()
        };
        let Parsed { tree, operators } = parse::parse(Dialect::Spark, sql)?;
        let mut pending = vec![tree];
        while let Some(expression) = pending.pop() {
            match expression {
                Expr::Nested(inner) => pending.push(*inner),
                Expr::BinaryOp {
                    left,
                    op: BinaryOperator::And | BinaryOperator::Or,
                    right,
                } => pending.extend([*left, *right]),
                Expr::UnaryOp {
                    op: UnaryOperator::Not,
                    expr,
                } => {
                    found.is_lookup = false;
                    pending.push(*expr);
                }
                term => {
                    let tree = term.clone();
                    let parsed = Parsed { tree, operators };
                    let compiled =
                        Compiled::from_parsed(Dialect::Spark, AnsiMode::On, sql, parsed, schema)?;
                    let column = compiled.columns().next();
                    if !column.is_some_and(|column| found.add_comparison(column, &term)) {
                        found.is_lookup = false;
                        found.computed.extend(compiled.columns().map(str::to_owned));
                    }
                }
            }
        }
        Ok(found)
    }

    /// Returns false unless the term compares its column, which has this name, with literals.
    fn add_comparison(&mut self, name: &str, term: &Expr) -> bool {
        let (column, operands, is_equality): (&Expr, &[Expr], bool) = match term {
            Expr::BinaryOp {
                left,
                op: op @ (BinaryOperator::Eq | BinaryOperator::NotEq),
                right,
            } => {
                let (column, value) = if is_literal(left) {
                    (right, left)
                } else {
                    (left, right)
                };
                (
                    &**column,
                    std::slice::from_ref(&**value),
                    *op == BinaryOperator::Eq,
                )
            }
            Expr::InList {
                expr,
                list,
                negated,
            } => (&**expr, list.as_slice(), !*negated),
            Expr::IsNull(column) | Expr::IsNotNull(column) => (&**column, &[][..], false),
            _ => return false,
        };
        if !matches!(column, Expr::Identifier(_)) || !operands.iter().all(is_literal) {
            return false;
        }
        self.is_lookup &= is_equality;
        for operand in operands {
            if let Expr::Value(literal) = operand
                && let Value::SingleQuotedString(text) = &literal.value
            {
                self.strings.insert((name.to_owned(), text.clone()));
            }
        }
        true
    }
}

fn is_literal(expression: &Expr) -> bool {
    match expression {
        Expr::UnaryOp {
            op: UnaryOperator::Minus,
            expr,
        } => is_literal(expr),
        other => matches!(other, Expr::Value(_) | Expr::TypedString { .. }),
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::{DataType, Field};

    use super::*;

    fn analyzed(sql: &str) -> Comparisons {
        let fields = ["email", "name"].map(|name| Field::new(name, DataType::Utf8, true));
        Comparisons::of(sql, &Schema::new(fields.to_vec())).unwrap()
    }

    #[test]
    fn only_equalities_make_a_lookup() {
        let lookup = analyzed(r#"('a' = EMAIL OR `email` IN ("b")) AND name = -1"#);
        assert!(lookup.is_lookup);
        assert_eq!(
            lookup.strings,
            ["a", "b"]
                .map(|text| ("email".to_owned(), text.to_owned()))
                .into()
        );
        for sql in ["email <> 'a'", "NOT email = 'a'", "email IS NULL", "true"] {
            assert!(
                !analyzed(sql).is_lookup && analyzed(sql).computed.is_empty(),
                "{sql}"
            );
        }
    }

    #[test]
    fn any_other_use_of_a_column_is_computed() {
        for sql in [
            "lower(email) = 'a'",
            "email LIKE 'a%'",
            "email = name",
            "email > 'a'",
        ] {
            assert!(analyzed(sql).computed.contains("email"), "{sql}");
        }
    }
}
