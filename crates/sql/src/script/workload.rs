//! Tells whether a write is large, before it takes its table's turn.
//!
//! The parts of the statement that read rows are planned as queries, on trial. The answer only decides where the statement
//! runs. If the trial fails, as it does for a path, the statement stays on the node that was asked, which reports any error.

use std::collections::BTreeSet;

use futures::FutureExt;
use tidegate_change::{Result, SecretPlace};
use tidegate_engine::Reader;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::Lineage;
use tidegate_engine::statements::ViewCounts;
use tidegate_server::extension::NodeHandle;

use crate::catalog::exists;
use crate::context::Context;
use crate::plan::Planner;
use crate::sources::ScanTally;
use crate::syntax::statement::{Dml, DmlKind, Flow, FlowKind, Name, Statement, When};
use crate::syntax::{Fragment, quote_name};
use crate::warnings::StatementWarnings;

pub(super) struct LargeWrite {
    /// What the node that runs it must be able to read.
    pub(super) secret: Option<SecretPlace>,
}

/// Returns None for a statement that stays here. Otherwise the caller's right to its table is checked and audited.
pub(super) async fn large_write(
    context: &Context,
    node: &NodeHandle,
    statement: &Statement,
) -> Result<Option<LargeWrite>> {
    let Some(name) = movable_target(statement) else {
        return Ok(None);
    };
    let is_flow = matches!(
        statement,
        Statement::CreateFlow(_) | Statement::CreateStreamingTable { .. }
    );
    let trial = Context {
        engine: context.engine.as_delegate(node, None),
        caller: context.caller.unaudited(),
        plans_only: true,
        reads_streams_whole: is_flow,
        view_counts: ViewCounts::default(),
        warnings: StatementWarnings::default(),
        ..context.clone()
    };
    let tried = async {
        let mut planner = Planner::open(&trial).await?;
        let table = trial.session.namespace.table(name, &planner.reader);
        let is_large = is_large(&trial, &mut planner, &table, statement).await?;
        let secret = if is_large && exists(&planner.reader, &table) {
            planner.reader.resolved(&table).await?.spec.mask_secret
        } else {
            None
        };
        Ok(is_large.then_some((table, secret)))
    };
    let Ok(Some((table, secret))) = context.deadline.bound(tried.boxed()).await else {
        return Ok(None);
    };

    let permission = if is_flow {
        Permission::Admin
    } else {
        Permission::Write(&table)
    };
    context.caller.require_on(permission, &table)?;
    Ok(Some(LargeWrite { secret }))
}

/// The table of a statement that can be large, and that has no further effect when it is repeated with its batch id.
fn movable_target(statement: &Statement) -> Option<&Name> {
    match statement {
        Statement::Dml(dml) => match &dml.kind {
            DmlKind::Insert {
                query,
                overwrite: false,
                ..
            } if !query.mentions("SELECT")
                && !query.mentions("FROM")
                && !query.mentions("TABLE") =>
            {
                None
            }
            _ => Some(&dml.table),
        },
        Statement::CreateTable(create) => create.query.as_ref().map(|_| &create.name),
        Statement::CreateMaterializedView { name, .. } | Statement::Refresh { name, .. } => {
            Some(name)
        }
        _ => movable_flow(statement).map(|flow| &flow.target),
    }
}

/// A flow that runs with its statement. A continuous one becomes a pipeline, and a repeated snapshot would get a new version.
fn movable_flow(statement: &Statement) -> Option<&Flow> {
    match statement {
        Statement::CreateFlow(flow) if flow.once => Some(flow),
        Statement::CreateStreamingTable {
            flow: Some(flow), ..
        } if flow.once || matches!(flow.kind, FlowKind::Append) => Some(flow),
        _ => None,
    }
}

async fn is_large(
    trial: &Context,
    planner: &mut Planner<'_>,
    table: &str,
    statement: &Statement,
) -> Result<bool> {
    let queries = match statement {
        Statement::Dml(dml) => queries_of(dml, &planner.reader, table).await?,
        Statement::CreateTable(create) => Vec::from_iter(create.query.clone()),
        Statement::CreateMaterializedView { view, .. } => vec![view.query.clone()],
        _ => Vec::from_iter(movable_flow(statement).map(|flow| flow.query.clone())),
    };
    // All queries are planned before any is counted, because a later one may name a path.
    let mut plans = Vec::new();
    for query in &queries {
        plans.push(planner.query(query).await?);
    }

    let tally = ScanTally::attach(&mut planner.state);
    let mut counted = Ok(());
    if let Statement::Refresh { .. } = statement {
        for input in trial.engine.views.inputs(trial, table).await?.inputs {
            let units = planner.latest(&input.name).await?.plan(None).await?.units;
            counted = counted.and_then(|()| tally.add(units.iter().map(|unit| unit.rows).sum()));
        }
    }
    for plan in &plans {
        if counted.is_ok() {
            counted = planner.explain(plan).await.map(drop);
        }
    }
    if !tally.close() {
        return counted.map(|()| false);
    }

    // A view first refreshes the views with a trigger that it reads.
    let refreshes = !matches!(statement, Statement::Dml(_) | Statement::CreateTable(_));
    Ok(!refreshes
        || !reads_files_upstream(&planner.reader, planner.pinned.keys().cloned().collect()).await?)
}

/// Queries that scan what a statement scans.
async fn queries_of(dml: &Dml, reader: &Reader, table: &str) -> Result<Vec<Fragment>> {
    let scans_table = match &dml.kind {
        DmlKind::Insert {
            overwrite,
            replaced,
            ..
        } => *overwrite || replaced.is_some(),
        DmlKind::Merge(merge) => {
            let keys = reader.resolved(table).await?.spec.keys;
            let target = dml.alias.as_ref().or_else(|| dml.table.last());
            let is_joined =
                |key: &String| target.is_some_and(|target| merge.on.mentions_column(target, key));
            let uses_index = !keys.is_empty() && keys.iter().all(is_joined);
            let mut clauses = merge.clauses.iter();
            !uses_index || clauses.any(|clause| clause.when == When::NotMatchedBySource)
        }
        DmlKind::Modify { .. } | DmlKind::Truncate | DmlKind::Define { .. } => true,
    };

    let reads = dml.reads()?;
    let mut queries = Vec::from_iter(reads.query);
    if scans_table {
        let name = Vec::from_iter(dml.table.iter().map(|part| quote_name(part))).join(".");
        let alias = dml.alias.as_deref().map(quote_name).unwrap_or_default();
        let select = format!("SELECT 1 FROM {name} {alias}");
        queries.push(match reads.filter {
            Some(filter) => filter.between(&format!("{select} WHERE "), "")?,
            None => Fragment::of(&select)?,
        });
    }
    // The other expressions matter only if they have a subquery, which cannot be planned apart from its statement.
    for expression in reads.expressions {
        if expression.mentions("SELECT") {
            queries.extend(expression.relations()?);
        }
    }
    Ok(queries)
}

/// Whether these tables, or the views that they read, include a view that reads a path.
async fn reads_files_upstream(reader: &Reader, mut pending: Vec<String>) -> Result<bool> {
    let mut seen = BTreeSet::new();
    while let Some(table) = pending.pop() {
        if seen.insert(table.clone()) && exists(reader, &table) {
            let lineage =
                Lineage::of(&reader.scan(&table, None).await?.snapshot)?.unwrap_or_default();
            if lineage.may_read_files() {
                return Ok(true);
            }
            if lineage.refresh.is_some() {
                pending.extend(lineage.inputs.into_iter().map(|input| input.name));
            }
        }
    }
    Ok(false)
}
