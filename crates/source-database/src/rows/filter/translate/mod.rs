//! Translates a condition into the database's SQL.
//!
//! Only comparisons and the operators that keep a value's type are translated. Any other part is computed in the
//! filter's dialect, and becomes an operand.

mod arithmetic;
mod functions;
mod operands;
mod predicates;

use std::collections::BTreeSet;

use tidegate_capture::TypeFamily;
use tidegate_expression::Compiled;
use tidegate_expression::ast::{BinaryOperator, DataType, DateTimeField, Expr, UnaryOperator};

use super::comparison::{Comparison, Kind};
use super::literals::Syntax;
use super::scope::{Scope, comparison_of};

/// A condition in the database's SQL.
#[derive(Debug)]
pub(super) struct Translation {
    pub(super) syntax: Syntax,
    pub(super) sql: String,
    pub(super) operands: Vec<Operand>,
    /// The schemas with the operators of its types.
    pub(super) schemas: BTreeSet<String>,
    /// Whether evaluating it locally may give another result.
    pub(super) needs_database: bool,
}

/// A value that a translated condition names.
#[derive(Debug)]
pub(super) struct Operand {
    pub(super) name: String,
    pub(super) cast: String,
    /// None for a column of the table.
    pub(super) computed: Option<Compiled>,
}

#[derive(Clone)]
struct Term {
    sql: String,
    kind: Kind,
}

impl Term {
    fn new(family: TypeFamily, sql: String) -> Self {
        Self {
            sql,
            kind: Kind::Value(family),
        }
    }

    fn boolean(sql: &str) -> Self {
        Self::new(TypeFamily::Boolean, format!("({sql})"))
    }

    fn family(&self) -> Option<TypeFamily> {
        match self.kind {
            Kind::Value(family) => Some(family),
            _ => None,
        }
    }
}

fn list(terms: &[Term]) -> String {
    Vec::from_iter(terms.iter().map(|term| term.sql.as_str())).join(", ")
}

fn not(is_negated: bool) -> &'static str {
    if is_negated { "NOT " } else { "" }
}

/// None if neither the database nor the filter's dialect can evaluate some part.
pub(super) fn translate(scope: Scope<'_>, condition: &Expr) -> Option<Translation> {
    let mut translator = Translator {
        scope,
        operands: Vec::new(),
        needs_database: false,
    };
    let sql = translator.condition(condition)?;
    let columns = scope.columns(condition).into_values();
    Some(Translation {
        syntax: scope.syntax,
        sql,
        operands: translator.operands,
        schemas: columns.filter_map(|column| column.schema).collect(),
        needs_database: translator.needs_database,
    })
}

struct Translator<'a> {
    scope: Scope<'a>,
    operands: Vec<Operand>,
    needs_database: bool,
}

impl Translator<'_> {
    fn condition(&mut self, node: &Expr) -> Option<String> {
        let term = self.term(node)?;
        match term.kind {
            Kind::Null | Kind::Value(TypeFamily::Boolean) => Some(term.sql),
            // MySQL's `boolean` is an integer.
            Kind::Value(TypeFamily::Integer) if self.scope.syntax.is_mysql => {
                self.needs_database = true;
                Some(format!("({} <> 0)", term.sql))
            }
            _ => None,
        }
    }

    fn term(&mut self, node: &Expr) -> Option<Term> {
        let operands = self.operands.len();
        let needed_database = self.needs_database;
        self.translated(node).or_else(|| {
            self.operands.truncate(operands);
            self.needs_database = needed_database;
            self.computed(node)
        })
    }

    /// Translates the operands of one operator.
    fn terms<'e>(&mut self, nodes: impl IntoIterator<Item = &'e Expr>) -> Option<Vec<Term>> {
        let nodes = Vec::from_iter(nodes);
        let mut terms = nodes
            .iter()
            .map(|node| self.term(node))
            .collect::<Option<Vec<_>>>()?;
        if self.scope.syntax.is_mysql {
            self.share_collation(&nodes, &mut terms);
        }
        Some(terms)
    }

    fn translated(&mut self, node: &Expr) -> Option<Term> {
        match node {
            Expr::Identifier(_) => self.column(node),
            Expr::Value(value) => self.literal(&value.value),
            Expr::Nested(inner) => self.term(inner),
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right),
            Expr::UnaryOp {
                op: UnaryOperator::Not,
                expr,
            } => Some(Term::boolean(&format!("NOT {}", self.condition(expr)?))),
            Expr::UnaryOp {
                op: UnaryOperator::Minus,
                expr,
            } => self.signed("-", expr),
            Expr::IsNull(value) => self.null_test(value, false),
            Expr::IsNotNull(value) => self.null_test(value, true),
            Expr::IsTrue(value) => self.truth_test(value, "TRUE"),
            Expr::IsNotTrue(value) => self.truth_test(value, "NOT TRUE"),
            Expr::IsFalse(value) => self.truth_test(value, "FALSE"),
            Expr::IsNotFalse(value) => self.truth_test(value, "NOT FALSE"),
            Expr::IsDistinctFrom(left, right) => self.null_safe_equality(left, right, true),
            Expr::IsNotDistinctFrom(left, right) => self.null_safe_equality(left, right, false),
            Expr::InList {
                expr,
                list: members,
                negated,
            } => {
                let terms =
                    self.compared([&**expr].into_iter().chain(members), Comparison::Equality)?;
                Some(Term::boolean(&format!(
                    "{} {}IN ({})",
                    terms[0].sql,
                    not(*negated),
                    list(&terms[1..])
                )))
            }
            Expr::Between {
                expr,
                negated,
                low,
                high,
            } => {
                let terms = self.compared([&**expr, &**low, &**high], Comparison::Order)?;
                Some(Term::boolean(&format!(
                    "{} {}BETWEEN {} AND {}",
                    terms[0].sql,
                    not(*negated),
                    terms[1].sql,
                    terms[2].sql
                )))
            }
            Expr::Like { .. } | Expr::ILike { .. } => self.like(node),
            Expr::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => self.any(left, compare_op, right),
            Expr::Case {
                operand,
                conditions,
                else_result,
                ..
            } => self.case(operand.as_deref(), conditions, else_result.as_deref()),
            Expr::Cast {
                expr,
                data_type: DataType::Date,
                ..
            } => self.temporal(expr, "CAST({} AS DATE)", TypeFamily::Date),
            Expr::Cast { .. } => self.text_cast(node),
            Expr::Extract {
                field: DateTimeField::Year,
                expr,
                ..
            } => self.year(expr),
            _ => self.function(node),
        }
    }

    fn binary(&mut self, left: &Expr, operator: &BinaryOperator, right: &Expr) -> Option<Term> {
        use BinaryOperator::{And, Divide, Minus, Modulo, Multiply, Or, Plus, Spaceship};
        match operator {
            And | Or => {
                let left = self.condition(left)?;
                Some(Term::boolean(&format!(
                    "{left} {operator} {}",
                    self.condition(right)?
                )))
            }
            Plus | Minus | Multiply | Divide | Modulo => self.arithmetic(left, operator, right),
            Spaceship => self.null_safe_equality(left, right, false),
            _ => {
                let terms = self.compared([left, right], comparison_of(operator)?)?;
                Some(Term::boolean(&format!(
                    "{} {operator} {}",
                    terms[0].sql, terms[1].sql
                )))
            }
        }
    }
}
