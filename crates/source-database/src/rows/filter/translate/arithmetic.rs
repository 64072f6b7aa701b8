//! Arithmetic with the results of the filter's dialect.

use tidegate_capture::TypeFamily;
use tidegate_change::spec::Dialect;
use tidegate_expression::ast::{BinaryOperator, Expr};

use super::{Term, Translator};
use crate::rows::filter::comparison::is_number;

impl Translator<'_> {
    /// An operand of arithmetic, in a type that is signed and does not overflow.
    fn number(&mut self, node: &Expr) -> Option<(TypeFamily, String)> {
        let term = self.term(node)?;
        let family = term.family().filter(|family| is_number(*family))?;
        self.needs_database |= family == TypeFamily::DecimalText;
        Some(match family {
            TypeFamily::Integer | TypeFamily::Year => (
                TypeFamily::Integer,
                format!("CAST({} AS DECIMAL(38, 0))", term.sql),
            ),
            TypeFamily::Decimal if self.scope.syntax.is_mysql => {
                (family, format!("({} + 0.0)", term.sql))
            }
            _ => (family, term.sql),
        })
    }

    /// A negation or an absolute value.
    pub(super) fn signed(&mut self, operator: &str, operand: &Expr) -> Option<Term> {
        let (family, sql) = self.number(operand)?;
        Some(Term::new(family, format!("({operator}({sql}))")))
    }

    /// A division by zero is NULL, because the database may evaluate it before the condition that guards it.
    pub(super) fn arithmetic(
        &mut self,
        left: &Expr,
        operator: &BinaryOperator,
        right: &Expr,
    ) -> Option<Term> {
        use TypeFamily::{Decimal, DecimalText, Float, Integer};
        let (left_family, left) = self.number(left)?;
        let (right_family, right) = self.number(right)?;
        let mut by_precedence = [Float, DecimalText, Decimal, Integer].into_iter();
        let mut family =
            by_precedence.find(|family| [left_family, right_family].contains(family))?;
        let syntax = self.scope.syntax;
        let sql = match (operator, family) {
            (BinaryOperator::Divide, Integer) if self.scope.tree.dialect == Dialect::Spark => {
                family = Decimal;
                format!(
                    "({left} * {} / NULLIF({right}, 0))",
                    syntax.choose("1::float8", "1e0")
                )
            }
            (BinaryOperator::Divide, Integer) if syntax.is_mysql => {
                format!("({left} DIV NULLIF({right}, 0))")
            }
            (BinaryOperator::Divide, Integer) => format!("div({left}, NULLIF({right}, 0))"),
            // The dialect decides the scale of a quotient.
            (BinaryOperator::Divide, Decimal) if self.scope.lossy.is_empty() => return None,
            (BinaryOperator::Modulo, Float) => return None,
            (BinaryOperator::Divide | BinaryOperator::Modulo, _) => {
                format!("({left} {operator} NULLIF({right}, 0))")
            }
            _ => format!("({left} {operator} {right})"),
        };
        Some(Term::new(family, sql))
    }
}
