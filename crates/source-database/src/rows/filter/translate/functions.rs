//! `CASE`, and the casts and functions that the database computes.

use tidegate_capture::{TypeFamily, fill_cast};
use tidegate_expression::ast::{CaseWhen, Expr};

use super::{Term, Translator, list};
use crate::rows::filter::collation::TextCast;
use crate::rows::filter::comparison::{
    Comparison, Kind, compares_locally, is_temporal, is_text, needs_database,
};
use crate::rows::filter::scope::call;

impl Translator<'_> {
    /// The kind of a result that is one of several terms.
    fn common_kind(&mut self, terms: &[Term]) -> Option<Kind> {
        let rank = |term: &&Term| match term.kind {
            Kind::Null => 0,
            Kind::Literal(_) => 1,
            Kind::Value(TypeFamily::Integer) => 2,
            Kind::Value(family) if compares_locally(family, Comparison::Equality) => 3,
            _ => 4,
        };
        let kind = match &terms.iter().max_by_key(rank)?.kind {
            Kind::Literal(_) => Kind::Value(TypeFamily::Text),
            Kind::Value(TypeFamily::Year) => Kind::Value(TypeFamily::Integer),
            kind => kind.clone(),
        };
        for term in terms.iter().filter(|term| term.kind != kind) {
            // The dialects differ in whether a string constant makes the whole result a string.
            self.needs_database |= matches!((&kind, &term.kind), (Kind::Value(family), Kind::Literal(_)) if is_temporal(*family));
            self.needs_database |= needs_database(
                &kind,
                &term.kind,
                Comparison::Equality,
                self.scope.syntax.is_mysql,
            )?;
        }
        Some(kind)
    }

    pub(super) fn case(
        &mut self,
        operand: Option<&Expr>,
        branches: &[CaseWhen],
        otherwise: Option<&Expr>,
    ) -> Option<Term> {
        let tests = branches.iter().map(|branch| &branch.condition);
        let mut parts = vec!["CASE".to_owned()];
        let tests: Vec<String> = match operand {
            Some(operand) => {
                let terms =
                    self.compared([operand].into_iter().chain(tests), Comparison::Equality)?;
                let mut terms = terms.into_iter().map(|term| term.sql);
                parts.extend(terms.next());
                terms.collect()
            }
            None => tests
                .map(|test| self.condition(test))
                .collect::<Option<_>>()?,
        };
        let results = self.terms(
            branches
                .iter()
                .map(|branch| &branch.result)
                .chain(otherwise),
        )?;
        for (position, result) in results.iter().enumerate() {
            parts.push(match tests.get(position) {
                Some(test) => format!("WHEN {test} THEN {}", result.sql),
                None => format!("ELSE {}", result.sql),
            });
        }
        Some(Term {
            sql: format!("({} END)", parts.join(" ")),
            kind: self.common_kind(&results)?,
        })
    }

    /// A cast to text that changes the length or the collation, of a value that both sides print alike.
    pub(super) fn text_cast(&mut self, node: &Expr) -> Option<Term> {
        let cast = TextCast::of(node)?;
        let is_mysql = self.scope.syntax.is_mysql;
        let type_name = match cast.length {
            Some(length) if is_mysql || cast.is_char => format!("CHAR({length})"),
            Some(length) => format!("VARCHAR({length})"),
            None if is_mysql => "CHAR".to_owned(),
            None => return None,
        };
        let term = self.term(cast.value)?;
        let prints_alike = |family| {
            is_text(family)
                || matches!(
                    family,
                    TypeFamily::Integer | TypeFamily::Enum | TypeFamily::Uuid
                )
        };
        (matches!(term.kind, Kind::Literal(_)) || term.family().is_some_and(prints_alike)).then(
            || {
                Term::new(
                    TypeFamily::CollatedText,
                    format!("CAST({} AS {type_name})", term.sql),
                )
            },
        )
    }

    pub(super) fn temporal(
        &mut self,
        node: &Expr,
        template: &str,
        result: TypeFamily,
    ) -> Option<Term> {
        let term = self.term(node)?;
        is_temporal(term.family()?).then(|| Term::new(result, fill_cast(template, &term.sql)))
    }

    pub(super) fn year(&mut self, node: &Expr) -> Option<Term> {
        self.temporal(node, "EXTRACT(YEAR FROM {})", TypeFamily::Integer)
    }

    pub(super) fn function(&mut self, node: &Expr) -> Option<Term> {
        let (name, arguments) = call(node)?;
        match (name.as_str(), arguments.as_slice()) {
            ("abs", [value]) => self.signed("ABS", value),
            ("year", [value]) => self.year(value),
            ("round", [_] | [_, Expr::Value(_)]) => {
                let terms = self.terms(arguments.iter().copied())?;
                self.needs_database = true;
                let family = terms[0]
                    .family()
                    .filter(|family| *family == TypeFamily::DecimalText)?;
                Some(Term::new(family, format!("ROUND({})", list(&terms))))
            }
            ("coalesce", [_, ..]) | ("nvl" | "ifnull", [_, _]) => {
                let terms = self.terms(arguments.iter().copied())?;
                Some(Term {
                    sql: format!("COALESCE({})", list(&terms)),
                    kind: self.common_kind(&terms)?,
                })
            }
            ("nullif", [_, _]) => {
                let terms = self.compared(arguments.iter().copied(), Comparison::Equality)?;
                Some(Term {
                    sql: format!("NULLIF({})", list(&terms)),
                    kind: self.common_kind(&terms[..1])?,
                })
            }
            _ => None,
        }
    }
}
