//! Comparisons, patterns and tests for NULL.

use chrono::DateTime;
use tidegate_capture::TypeFamily;
use tidegate_expression::ast::{BinaryOperator, Expr};

use super::{Term, Translator, not};
use crate::rows::filter::comparison::{Comparison, Kind, is_text, needs_database};
use crate::rows::filter::literals::TIMESTAMP_FORMAT;
use crate::rows::filter::scope::comparison_of;

impl Translator<'_> {
    /// A constant as the database reads it next to a column, if it would read it differently next to a cast.
    fn adapted(&self, constant: &Term, other: &Kind) -> Option<Term> {
        match (other, &constant.kind) {
            (Kind::Value(TypeFamily::Instant), Kind::Literal(text)) => {
                let instant = DateTime::parse_from_rfc3339(text).ok()?.naive_utc();
                Some(self.string(&instant.format(TIMESTAMP_FORMAT).to_string()))
            }
            (Kind::Value(TypeFamily::Year), _) => {
                match constant.sql.trim_matches('\'').parse::<u32>().ok()? {
                    year @ 1..=69 => Some(self.string(&(2000 + year).to_string())),
                    year @ 70..=99 => Some(self.string(&(1900 + year).to_string())),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Translates operands of which the first is compared with each other one.
    pub(super) fn compared<'e>(
        &mut self,
        nodes: impl IntoIterator<Item = &'e Expr>,
        comparison: Comparison,
    ) -> Option<Vec<Term>> {
        let mut terms = self.terms(nodes)?;
        let (first, others) = terms.split_first_mut()?;
        for other in others {
            if let Some(constant) = self.adapted(other, &first.kind) {
                *other = constant;
            } else if let Some(constant) = self.adapted(first, &other.kind) {
                *first = constant;
            }
            self.needs_database |= needs_database(
                &first.kind,
                &other.kind,
                comparison,
                self.scope.syntax.is_mysql,
            )?;
        }
        Some(terms)
    }

    pub(super) fn null_test(&mut self, node: &Expr, is_negated: bool) -> Option<Term> {
        let Term { sql, kind } = self.term(node)?;
        self.needs_database |= kind == Kind::Value(TypeFamily::Composite);
        if !is_negated
            && self
                .scope
                .column(node)
                .is_some_and(|(_, column)| column.is_zero_null)
        {
            return Some(Term::boolean(&format!("{sql} + 0 = 0")));
        }
        Some(Term::boolean(&format!("{sql} IS {}NULL", not(is_negated))))
    }

    pub(super) fn truth_test(&mut self, node: &Expr, truth: &str) -> Option<Term> {
        Some(Term::boolean(&format!(
            "{} IS {truth}",
            self.condition(node)?
        )))
    }

    pub(super) fn null_safe_equality(
        &mut self,
        left: &Expr,
        right: &Expr,
        is_negated: bool,
    ) -> Option<Term> {
        let terms = self.compared([left, right], Comparison::Equality)?;
        let operator = self.scope.syntax.choose("IS NOT DISTINCT FROM", "<=>");
        Some(Term::boolean(&format!(
            "{}({} {operator} {})",
            not(is_negated),
            terms[0].sql,
            terms[1].sql
        )))
    }

    pub(super) fn like(&mut self, node: &Expr) -> Option<Term> {
        let (Expr::Like {
            negated,
            any: false,
            expr,
            pattern,
            escape_char,
        }
        | Expr::ILike {
            negated,
            any: false,
            expr,
            pattern,
            escape_char,
        }) = node
        else {
            return None;
        };
        let ignores_case = matches!(node, Expr::ILike { .. });
        let terms = self.terms([&**expr, &**pattern])?;
        for term in terms
            .iter()
            .filter(|term| !matches!(term.kind, Kind::Literal(_)))
        {
            let family = term.family().filter(|family| is_text(*family))?;
            self.needs_database |=
                ignores_case || self.scope.syntax.is_mysql || family != TypeFamily::Text;
        }
        let escape = match escape_char.as_deref() {
            Some(Expr::Value(character)) => {
                format!(" ESCAPE {}", self.literal(&character.value)?.sql)
            }
            Some(_) => return None,
            None => String::new(),
        };
        let text = &terms[0].sql;
        let pattern = &terms[1].sql;
        let test = match (ignores_case, self.scope.syntax.is_mysql) {
            (false, _) => format!("{text} LIKE {pattern}"),
            (true, false) => format!("{text} ILIKE {pattern}"),
            (true, true) => format!("LOWER({text}) LIKE LOWER({pattern})"),
        };
        Some(Term::boolean(&format!("{}({test}{escape})", not(*negated))))
    }

    pub(super) fn any(
        &mut self,
        value: &Expr,
        operator: &BinaryOperator,
        array: &Expr,
    ) -> Option<Term> {
        comparison_of(operator)?;
        let terms = self.terms([value, array])?;
        self.needs_database = true;
        matches!(terms[1].kind, Kind::Array(_)).then(|| {
            Term::boolean(&format!(
                "{} {operator} ANY ({})",
                terms[0].sql, terms[1].sql
            ))
        })
    }
}
