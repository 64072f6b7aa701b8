//! Columns, constants, and the parts that the filter's dialect computes.

use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch, RecordBatchOptions};
use arrow::datatypes::Schema;
use tidegate_capture::{TypeFamily, fill_cast};
use tidegate_expression::ast::{Expr, Value};

use super::{Operand, Term, Translator};
use crate::rows::filter::comparison::Kind;

impl Translator<'_> {
    pub(super) fn column(&mut self, node: &Expr) -> Option<Term> {
        let (name, column) = self.scope.column(node)?;
        self.needs_database |= self.scope.lossy.contains(name);
        if self.operands.iter().all(|operand| operand.name != *name) {
            self.operands.push(Operand {
                name: name.clone(),
                cast: column.cast.clone(),
                computed: None,
            });
        }
        let mut sql = self.scope.syntax.identifier(name);
        if column.family == TypeFamily::Enum {
            // A domain over an enum has no operators.
            sql = fill_cast(&column.cast, &sql);
        }
        let kind = if column.is_array {
            Kind::Array(column.family)
        } else {
            Kind::Value(column.family)
        };
        Some(Term { sql, kind })
    }

    pub(super) fn string(&self, text: &str) -> Term {
        Term {
            sql: self.scope.syntax.string(text),
            kind: Kind::Literal(text.to_owned()),
        }
    }

    pub(super) fn literal(&self, value: &Value) -> Option<Term> {
        Some(match value {
            Value::Null => Term {
                sql: "NULL".to_owned(),
                kind: Kind::Null,
            },
            Value::Boolean(truth) => Term::new(TypeFamily::Boolean, truth.to_string()),
            Value::SingleQuotedString(text) => self.string(text),
            Value::Number(digits, _) if digits.parse::<i64>().is_ok() => {
                Term::new(TypeFamily::Integer, digits.clone())
            }
            Value::Number(digits, _)
                if digits
                    .bytes()
                    .all(|byte| byte.is_ascii_digit() || byte == b'.') =>
            {
                Term::new(TypeFamily::Decimal, digits.clone())
            }
            _ => return None,
        })
    }

    /// Gives text without a collation, such as a digest, that of the other operands. MySQL would do so itself, but
    /// receives a computed operand as a column.
    pub(super) fn share_collation(&self, nodes: &[&Expr], terms: &mut [Term]) {
        for term in terms
            .iter_mut()
            .filter(|term| term.family() == Some(TypeFamily::Text))
        {
            if let Some(cast) = nodes
                .iter()
                .find_map(|node| self.scope.collations(node).casts.pop_first())
            {
                term.sql = fill_cast(&cast, &term.sql);
            }
        }
    }

    /// A part that the filter's dialect computes. A constant is written into the SQL.
    pub(super) fn computed(&mut self, node: &Expr) -> Option<Term> {
        let computed = self.scope.compute(node)?;
        if computed.compiled.columns().next().is_none() {
            let options = RecordBatchOptions::new().with_row_count(Some(1));
            let row =
                RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)
                    .ok()?;
            let value = computed.compiled.evaluate(&row).ok()?;
            if let Some(strings) = value
                .as_string_opt::<i32>()
                .filter(|strings| strings.is_valid(0))
            {
                return Some(self.string(strings.value(0)));
            }
            let literal = self.scope.syntax.value(value.as_ref(), 0).ok()?;
            return Some(Term::new(
                computed.family,
                fill_cast(&computed.cast, &literal),
            ));
        }
        self.needs_database |= computed.is_rewritten;
        let name = format!("tidegate {}", self.operands.len());
        let term = Term::new(computed.family, self.scope.syntax.identifier(&name));
        self.operands.push(Operand {
            name,
            cast: computed.cast,
            computed: Some(computed.compiled),
        });
        Some(term)
    }
}
