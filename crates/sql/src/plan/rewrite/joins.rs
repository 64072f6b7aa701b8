//! `JOIN … USING` and `NATURAL JOIN` as joins with `ON`. DataFusion would take every key from the left side.

use datafusion::common::Column;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Ident, Join, JoinConstraint, JoinOperator, TableFactor, TableWithJoins,
    Value,
};
use tidegate_change::Result;
use tidegate_expression::spark::syntax::{as_call, call};

use super::alias_of;
use super::select::{Definitions, Probe, binary, define, reference};
use crate::error::{invalid, unknown_column};

/// In Spark, a comma binds as tightly as `JOIN`: `a, b RIGHT JOIN c` is `a CROSS JOIN b RIGHT JOIN c`. DataFusion would join
/// `b` and `c` first.
pub(super) fn chain_commas(from: &mut Vec<TableWithJoins>) {
    let last = from.iter().rposition(|table| !table.joins.is_empty());
    let Some(last) = last.filter(|last| *last > 0) else {
        return;
    };
    for table in Vec::from_iter(from.drain(1..=last)) {
        from[0].joins.push(Join {
            relation: table.relation,
            global: false,
            join_operator: JoinOperator::CrossJoin(JoinConstraint::None),
        });
        from[0].joins.extend(table.joins);
    }
}

/// A chain of joins that merges key columns.
#[derive(Default)]
pub(super) struct Merged {
    /// The columns of its relations.
    pub(super) inputs: Vec<Column>,
    /// What `*` selects, by name: the keys, then the other columns of each side.
    pub(super) outputs: Vec<(String, Expr)>,
    pub(super) keys: Definitions,
}

/// The sides whose keys a join's rows have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kept {
    Left,
    Right,
    Either,
    /// A semi or anti join, which has no column of the right side.
    OnlyLeft,
}

fn parts(operator: &mut JoinOperator) -> Option<(Kept, &mut JoinConstraint)> {
    use JoinOperator as J;
    Some(match operator {
        J::Join(own) | J::Inner(own) | J::Left(own) | J::LeftOuter(own) | J::CrossJoin(own) => {
            (Kept::Left, own)
        }
        J::Right(own) | J::RightOuter(own) => (Kept::Right, own),
        J::FullOuter(own) => (Kept::Either, own),
        J::LeftSemi(own) | J::LeftAnti(own) => (Kept::OnlyLeft, own),
        _ => return None,
    })
}

fn merges(table: &mut TableWithJoins) -> bool {
    let mut found = false;
    for join in &mut table.joins {
        match &join.join_operator {
            JoinOperator::Semi(own) => join.join_operator = JoinOperator::LeftSemi(own.clone()),
            JoinOperator::Anti(own) => join.join_operator = JoinOperator::LeftAnti(own.clone()),
            _ => {}
        }
        // Spark allows every kind of join without a condition, but DataFusion only an inner one.
        let is_inner = matches!(
            join.join_operator,
            JoinOperator::Join(_) | JoinOperator::Inner(_) | JoinOperator::CrossJoin(_)
        );
        if !is_inner
            && let Some((_, missing @ JoinConstraint::None)) = parts(&mut join.join_operator)
        {
            *missing = JoinConstraint::On(Expr::value(Value::Boolean(true)));
        }
        found |= matches!(
            parts(&mut join.join_operator),
            Some((_, JoinConstraint::Using(_) | JoinConstraint::Natural))
        );
        found |= merges_inside(&mut join.relation);
    }
    found | merges_inside(&mut table.relation)
}

fn merges_inside(relation: &mut TableFactor) -> bool {
    if let TableFactor::NestedJoin {
        table_with_joins, ..
    } = relation
    {
        merges(table_with_joins)
    } else {
        false
    }
}

/// Gives the joined subqueries without an alias one, unless DataFusion can plan them as they are.
///
/// It rejects a join of a column `c.id` with an `id` that has no qualifier.
pub(super) fn name_subqueries(from: &mut [TableWithJoins], probe: &Probe<'_>) {
    if matches!(from, [only] if only.joins.is_empty()) {
        return;
    }

    let mut named = from.to_vec();
    let relations = named.iter_mut().flat_map(|table| {
        let joined = table.joins.iter_mut().map(|join| &mut join.relation);
        joined.chain([&mut table.relation])
    });
    let mut count = 0;
    let mut has_unnamed = false;
    for relation in relations {
        count += 1;
        if let TableFactor::Derived {
            alias: alias @ None,
            ..
        } = relation
        {
            *alias = Some(alias_of(Ident::new(format!("__unnamed_{count}"))));
            has_unnamed = true;
        }
    }
    if has_unnamed && !from.iter_mut().any(merges) && probe.columns(from).is_err() {
        from.clone_from_slice(&named);
    }
}

pub(super) fn expand_using(from: &mut [TableWithJoins], probe: &Probe<'_>) -> Result<Vec<Merged>> {
    let (mut merged, mut unnamed) = (Vec::new(), 0);
    for table in from {
        if merges(table) {
            merged.push(chain(table, probe, &mut unnamed)?);
        }
    }
    Ok(merged)
}

fn side(relation: &mut TableFactor, probe: &Probe<'_>, unnamed: &mut usize) -> Result<Merged> {
    let is_merging = merges_inside(relation);
    match relation {
        TableFactor::NestedJoin {
            table_with_joins,
            alias: None,
        } => return chain(table_with_joins, probe, unnamed),
        _ if is_merging => {
            return Err(invalid("a join with USING cannot have an alias")
                .with_hint("write it as a subquery"));
        }
        // Its columns are added by `generators`.
        TableFactor::Function { .. } => return Ok(Merged::default()),
        TableFactor::Derived {
            alias: alias @ None,
            ..
        } => {
            *unnamed += 1;
            *alias = Some(alias_of(Ident::new(format!("__side_{unnamed}"))));
        }
        _ => {}
    }
    let inputs = probe.columns(&[TableWithJoins {
        relation: relation.clone(),
        joins: Vec::new(),
    }])?;
    let outputs = inputs
        .iter()
        .map(|column| (column.name.clone(), reference(column)))
        .collect();
    Ok(Merged {
        inputs,
        outputs,
        keys: Definitions::new(),
    })
}

fn chain(table: &mut TableWithJoins, probe: &Probe<'_>, unnamed: &mut usize) -> Result<Merged> {
    let mut left = side(&mut table.relation, probe, unnamed)?;
    for join in &mut table.joins {
        let mut right = side(&mut join.relation, probe, unnamed)?;
        let Some((kept, constraint)) = parts(&mut join.join_operator) else {
            continue;
        };
        left.keys.extend(std::mem::take(&mut right.keys));
        let names: Vec<_> = match constraint {
            JoinConstraint::Using(names) => names
                .iter()
                .map(|name| name.to_string().to_ascii_lowercase())
                .collect(),
            JoinConstraint::Natural => {
                let names = left.outputs.iter().map(|(name, _)| name.clone());
                names
                    .filter(|name| right.outputs.iter().any(|(own, _)| own == name))
                    .collect()
            }
            JoinConstraint::On(condition) => {
                define(condition, &left.keys, &[]);
                Vec::new()
            }
            JoinConstraint::None => Vec::new(),
        };
        let (mut keys, mut equalities) = (Vec::new(), Vec::new());
        for name in names {
            let (a, b) = (
                take_output(&mut left, &name)?,
                take_output(&mut right, &name)?,
            );
            equalities.push(binary(a.clone(), BinaryOperator::Eq, b.clone()));
            let key = match kept {
                Kept::Left | Kept::OnlyLeft => a,
                Kept::Right => b,
                Kept::Either => either(a, b),
            };
            left.keys.insert(name.clone(), key.clone());
            keys.push((name, key));
        }
        if matches!(
            constraint,
            JoinConstraint::Using(_) | JoinConstraint::Natural
        ) {
            let condition = equalities
                .into_iter()
                .reduce(|all, next| binary(all, BinaryOperator::And, next));
            *constraint =
                JoinConstraint::On(condition.unwrap_or_else(|| Expr::value(Value::Boolean(true))));
        }
        left.outputs.splice(0..0, keys);
        if kept != Kept::OnlyLeft {
            left.inputs.extend(right.inputs);
            left.outputs.extend(right.outputs);
        }
    }
    Ok(left)
}

/// One flat `coalesce`, because nested ones grow exponentially when they are optimized.
fn either(left: Expr, right: Expr) -> Expr {
    let mut values = match as_call(&left) {
        Some((_, values)) => values.into_iter().cloned().collect(),
        None => vec![left],
    };
    values.push(right);
    call("coalesce", values)
}

fn take_output(side: &mut Merged, name: &str) -> Result<Expr> {
    let Some(index) = side.outputs.iter().position(|(own, _)| own == name) else {
        return Err(unknown_column(
            name,
            &side
                .outputs
                .iter()
                .map(|(own, _)| own.clone())
                .collect::<Vec<_>>(),
        ));
    };
    Ok(side.outputs.remove(index).1)
}
