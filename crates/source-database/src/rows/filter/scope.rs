//! The columns of a filter, and the parts of it that its own dialect can compute.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use arrow::datatypes::{DataType, Schema};
use tidegate_capture::{SourceType, SourceTypes, TypeFamily};
use tidegate_expression::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, TrimWhereField, Value,
    visit_expressions, visit_expressions_mut,
};
use tidegate_expression::{Compiled, SyntaxTree};

use super::collation::TextCast;
use super::comparison::{Comparison, compares_locally};
use super::literals::Syntax;

#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) tree: &'a SyntaxTree,
    pub(super) schema: &'a Schema,
    pub(super) types: &'a SourceTypes,
    pub(super) syntax: Syntax,
    /// The columns whose values in the events are rounded, or NULL because Delta cannot represent them.
    pub(super) lossy: &'a BTreeSet<String>,
}

/// A part of a filter that is computed locally, as an operand of a comparison.
pub(super) struct Computed {
    pub(super) compiled: Compiled,
    pub(super) family: TypeFamily,
    pub(super) cast: String,
    /// Whether it removes the padding of a column, unlike the filter's own text.
    pub(super) is_rewritten: bool,
}

/// The lowercase name and the arguments of a plain function call.
pub(super) fn call(node: &Expr) -> Option<(String, Vec<&Expr>)> {
    let Expr::Function(function) = node else {
        return None;
    };
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    let arguments = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    });
    Some((
        function.name.to_string().to_lowercase(),
        arguments.collect::<Option<_>>()?,
    ))
}

pub(super) fn calls(node: &Expr, names: &[&str]) -> bool {
    call(node).is_some_and(|(name, _)| names.contains(&name.as_str()))
}

pub(super) fn walk(root: &Expr, mut visit: impl FnMut(&Expr)) {
    let _ = visit_expressions(root, |node| {
        visit(node);
        ControlFlow::<()>::Continue(())
    });
}

pub(super) fn count(root: &Expr, is_counted: impl Fn(&Expr) -> bool) -> usize {
    let mut total = 0;
    walk(root, |node| total += usize::from(is_counted(node)));
    total
}

pub(super) fn comparison_of(operator: &BinaryOperator) -> Option<Comparison> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq, Spaceship};
    match operator {
        Eq | NotEq | Spaceship => Some(Comparison::Equality),
        Lt | LtEq | Gt | GtEq => Some(Comparison::Order),
        _ => None,
    }
}

/// How a node compares its operands, if it does.
pub(super) fn comparison_in(node: &Expr) -> Option<Comparison> {
    match node {
        Expr::BinaryOp { op, .. }
        | Expr::AnyOp { compare_op: op, .. }
        | Expr::AllOp { compare_op: op, .. } => comparison_of(op),
        Expr::Between { .. } => Some(Comparison::Order),
        Expr::InList { .. }
        | Expr::IsDistinctFrom(..)
        | Expr::IsNotDistinctFrom(..)
        | Expr::Case {
            operand: Some(_), ..
        } => Some(Comparison::Equality),
        _ if calls(
            node,
            &[
                "greatest",
                "least",
                "array_min",
                "array_max",
                "array_sort",
                "sort_array",
            ],
        ) =>
        {
            Some(Comparison::Order)
        }
        _ => calls(
            node,
            &[
                "nullif",
                "equal_null",
                "decode",
                "array_has",
                "array_contains",
                "array_position",
            ],
        )
        .then_some(Comparison::Equality),
    }
}

fn matches_pattern(node: &Expr) -> bool {
    use BinaryOperator::{PGRegexIMatch, PGRegexMatch, PGRegexNotIMatch, PGRegexNotMatch};
    matches!(
        node,
        Expr::Like { .. }
            | Expr::ILike { .. }
            | Expr::RLike { .. }
            | Expr::SimilarTo { .. }
            | Expr::BinaryOp {
                op: PGRegexMatch | PGRegexIMatch | PGRegexNotMatch | PGRegexNotIMatch,
                ..
            }
    )
}

pub(super) fn searches_text(node: &Expr) -> bool {
    let names = [
        "starts_with",
        "startswith",
        "ends_with",
        "endswith",
        "contains",
        "strpos",
        "instr",
        "locate",
        "regexp_like",
    ];
    matches_pattern(node) || matches!(node, Expr::Position { .. }) || calls(node, &names)
}

fn measures(node: &Expr) -> bool {
    calls(
        node,
        &[
            "length",
            "char_length",
            "character_length",
            "octet_length",
            "cardinality",
            "array_length",
            "size",
        ],
    )
}

impl<'a> Scope<'a> {
    /// The column that a node names. An unquoted name may differ in case, if only one column matches.
    pub(super) fn column(&self, node: &Expr) -> Option<(&'a String, &'a SourceType)> {
        let Expr::Identifier(name) = node else {
            return None;
        };
        self.types.get_key_value(&name.value).or_else(|| {
            let lowercase = name.value.to_lowercase();
            let mut similar = self
                .types
                .iter()
                .filter(|(known, _)| known.to_lowercase() == lowercase);
            let first = similar.next()?;
            (name.quote_style.is_none() && similar.next().is_none()).then_some(first)
        })
    }

    /// The columns that a part reads.
    pub(super) fn columns(&self, part: &Expr) -> SourceTypes {
        let mut columns = SourceTypes::new();
        walk(part, |node| {
            columns.extend(
                self.column(node)
                    .map(|(name, column)| (name.clone(), column.clone())),
            );
        });
        columns
    }

    /// The columns whose types may give a part another result in the database.
    pub(super) fn suspects(&self, part: &Expr) -> Vec<String> {
        let columns = self.columns(part);
        let suspects = columns.iter().filter(|(name, column)| {
            self.lossy.contains(*name) || !compares_locally(column.family, Comparison::Order)
        });
        let suspects = Vec::from_iter(suspects.map(|(name, _)| name.clone()));
        if suspects.is_empty() {
            columns.into_keys().collect()
        } else {
            suspects
        }
    }

    /// Whether a part's result is independent of how the database compares one of its columns.
    fn ignores_type(
        &self,
        part: &Expr,
        result: &DataType,
        name: &str,
        column: &SourceType,
    ) -> bool {
        if self.lossy.contains(name) {
            return false;
        }
        let is_column = |node: &Expr| self.column(node).is_some_and(|(found, _)| found == name);
        let casts = count(
            part,
            |node| matches!(node, Expr::Cast { expr, .. } if is_column(expr)),
        );
        let is_always_cast = casts == count(part, is_column);
        let compares_wrongly = |node: &Expr| {
            comparison_in(node)
                .is_some_and(|comparison| !compares_locally(column.family, comparison))
                && count(node, is_column) > 0
        };
        if count(part, compares_wrongly) > 0 {
            return false;
        }
        let is_neutral = *result == DataType::Utf8
            || measures(part)
            || is_always_cast
            || matches!(part, Expr::Cast { .. });
        match column.family {
            TypeFamily::Text | TypeFamily::Enum => true,
            family if compares_locally(family, Comparison::Order) => true,
            _ if column.is_array => measures(part),
            TypeFamily::Year | TypeFamily::Float | TypeFamily::PaddedText => true,
            TypeFamily::CollatedText | TypeFamily::CaseInsensitiveText | TypeFamily::Labels => {
                is_neutral && count(part, searches_text) == 0
            }
            _ => is_neutral || searches_text(part),
        }
    }

    /// A part in which functions get `char(n)` columns without their padding, as most do in PostgreSQL.
    fn unpadded(&self, part: &Expr) -> Expr {
        let mut rewritten = part.clone();
        let sees_padding = |node: &Expr| {
            matches_pattern(node) || calls(node, &["concat", "concat_ws", "octet_length"])
        };
        if count(part, sees_padding) > 0 {
            return rewritten;
        }
        let _ = visit_expressions_mut(&mut rewritten, |node| {
            if self.column(node).is_some_and(|(_, column)| {
                column.family == TypeFamily::PaddedText && !column.is_array
            }) {
                *node = Expr::Trim {
                    trim_where: Some(TrimWhereField::Trailing),
                    trim_what: Some(Box::new(Expr::value(Value::SingleQuotedString(
                        " ".to_owned(),
                    )))),
                    expr: Box::new(node.clone()),
                    trim_characters: None,
                };
            }
            ControlFlow::<()>::Continue(())
        });
        rewritten
    }

    /// Compiles a part in the filter's dialect. None if the part is invalid, or depends on how the database compares.
    pub(super) fn compute(&self, part: &Expr) -> Option<Computed> {
        if count(part, |node| self.mishandles_derived_text(node)) > 0 {
            return None;
        }
        let rewritten = self.unpadded(part);
        let is_rewritten = rewritten != *part;
        let compiled = self.tree.compile(rewritten, self.schema).ok()?;
        let columns = self.columns(part);
        if !columns
            .iter()
            .all(|(name, column)| self.ignores_type(part, compiled.data_type(), name, column))
        {
            return None;
        }
        let reads = |family| columns.values().any(|column| column.family == family);
        let (mut family, mut cast) = self.syntax.computed_type(compiled.data_type())?;
        if family == TypeFamily::Text {
            let mut collations = self.collations(part);
            cast = collations.casts.pop_first().unwrap_or(cast);
            if !collations.casts.is_empty() {
                return None;
            }
            if collations.decides_equality {
                family = TypeFamily::CollatedText;
            } else if TextCast::of(part).is_none()
                && columns
                    .values()
                    .any(|column| column.is_array && column.family == TypeFamily::Enum)
            {
                family = TypeFamily::Enum;
                cast = columns
                    .values()
                    .find_map(|column| column.cast.strip_suffix("[])"))?
                    .to_owned()
                    + ")";
            }
        } else if family == TypeFamily::Float && !reads(TypeFamily::Float) {
            // The dialect chose this type, so it also decides how the number compares.
            family = TypeFamily::Decimal;
        }
        Some(Computed {
            compiled,
            family,
            cast,
            is_rewritten,
        })
    }
}
