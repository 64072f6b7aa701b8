//! Finds what a script cannot run, without writing.
//!
//! Every statement is parsed, and its functions, file options and properties are looked up. It is also planned if its
//! inputs exist or an earlier statement defines them; the planned columns then stand in for its table.

use arrow::datatypes::SchemaRef;
use futures::FutureExt;
use serde_json::json;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec};

use super::{Script, ScriptPart, Step, alternatives};
use crate::catalog::spec::parse_spec;
use crate::context::Context;
use crate::ddl::new_spec;
use crate::error::at;
use crate::flows;
use crate::plan::Planner;
use crate::syntax::Fragment;
use crate::syntax::statement::{Flow, FlowKind, Name, Statement, TableCommand, TableDefinition};
use crate::views::Materialization;
use crate::wording::in_sql_terms;

/// What checking a script found.
#[derive(Debug, Default)]
pub struct CheckReport {
    /// The number of statements.
    pub statements: usize,
    /// What cannot run, each with its position and an alternative.
    pub problems: Vec<Error>,
    /// What was not checked, and why.
    pub warnings: Vec<String>,
}

pub(crate) async fn check(mut context: Context, script: Script) -> CheckReport {
    let written = script.steps.iter().filter(|step| !step.part.is_implicit);
    let mut report = CheckReport {
        statements: written.count() + script.failures.len(),
        problems: Vec::new(),
        warnings: script.warnings,
    };
    let mut failed: Vec<_> = script
        .failures
        .into_iter()
        .map(|(part, error)| (part, vec![error]))
        .collect();
    for Step { part, located, .. } in script.steps {
        let mut errors = look_up(&context, &located.statement).boxed().await;
        if let Err(error) = plan(&mut context, located.statement).boxed().await {
            if !matches!(error.code(), Code::NotFound | Code::TableNotFound) {
                errors.extend(errors.is_empty().then_some(error));
            } else if errors.is_empty() {
                let error = part.locate(at(located.start, error));
                report.warnings.push(format!(
                    "warning: {error}; the statement's columns were not checked"
                ));
            }
        }
        if !errors.is_empty() {
            failed.push((
                part,
                errors
                    .into_iter()
                    .map(|error| at(located.start, error))
                    .collect(),
            ));
        }
    }
    failed.sort_by_key(|(part, _)| (part.file.clone(), part.line_offset));
    for (part, errors) in failed {
        report.problems.extend(all_problems(&part, errors));
    }
    report
}

/// Parsing and planning stop at their first error, so the known constructs of a failed statement are listed too.
fn all_problems(part: &ScriptPart, mut errors: Vec<Error>) -> Vec<Error> {
    let known = alternatives::find(part);
    let line = |error: &Error| alternatives::position(error).map(|own| own.0);
    let is_syntax =
        |error: &Error| error.hint().is_none() || error.to_string().contains("table function");
    errors.retain(|error| !is_syntax(error) || !known.iter().any(|own| line(own) == line(error)));
    errors.retain(|error| {
        known
            .iter()
            .all(|own| alternatives::position(own) != alternatives::position(error))
    });
    errors.extend(known);
    errors.sort_by_key(alternatives::position);
    let explained = errors
        .into_iter()
        .map(|error| alternatives::explained(part, in_sql_terms(error)));
    explained.map(|error| part.locate(error)).collect()
}

/// The queries and expressions of a statement, and its table clauses.
fn contents(statement: &Statement) -> (Vec<Fragment>, Option<&TableDefinition>) {
    let of_flow = |flow: &Flow| {
        let (clauses, mut all) = (&flow.clauses, vec![flow.query.clone()]);
        all.extend(
            [&clauses.deletes, &clauses.truncates, &clauses.condition]
                .into_iter()
                .flatten()
                .cloned(),
        );
        if let FlowKind::Snapshots { version } = &flow.kind {
            all.extend(version.clone());
        }
        all
    };
    match statement {
        Statement::Query(query) | Statement::Explain(query) => (vec![query.clone()], None),
        Statement::Variable(own) => (vec![own.value.clone()], None),
        Statement::CreateView { view, .. }
        | Statement::CreatePermanentView { view, .. }
        | Statement::CreateMaterializedView { view, .. } => {
            (vec![view.query.clone()], Some(&view.definition))
        }
        Statement::CreateTable(own) => (own.query.iter().cloned().collect(), Some(&own.definition)),
        Statement::CreateStreamingTable {
            definition, flow, ..
        } => (
            flow.iter().flat_map(|own| of_flow(own)).collect(),
            Some(definition),
        ),
        Statement::CreateFlow(flow) => (of_flow(flow), None),
        Statement::Table(_, TableCommand::Alter(changes)) => (Vec::new(), Some(changes)),
        Statement::Dml(dml) => {
            // If the parts cannot be listed, `plan_reads` reports that error.
            let parts = dml.reads().into_iter().flat_map(|reads| {
                reads
                    .query
                    .into_iter()
                    .chain(reads.filter)
                    .chain(reads.expressions)
            });
            (parts.collect(), None)
        }
        _ => (Vec::new(), None),
    }
}

/// The problems that do not depend on any input.
async fn look_up(context: &Context, statement: &Statement) -> Vec<Error> {
    let ((mut fragments, definition), mut errors) = (contents(statement), Vec::new());
    for rule in definition.iter().flat_map(|own| &own.expectations) {
        fragments.extend(Fragment::of(&rule.expect));
    }
    for (key, value) in definition.iter().flat_map(|own| &own.properties) {
        let mut alone = TableDefinition::default();
        alone.properties.insert(key.clone(), value.clone());
        let base = parse_spec(&json!({"name": "checked", "mode": "append"}));
        errors.extend(base.and_then(|spec| alone.apply_to(spec)).err());
    }
    for call in fragments.iter().flat_map(Fragment::calls) {
        let checked = async { Planner::open(context).await?.check_call(&call).await };
        let failures = checked.boxed().await.unwrap_or_else(|error| vec![error]);
        errors.extend(failures.into_iter().map(|error| at(call.start, error)));
    }
    errors
}

fn columns(spec: TableSpec) -> Result<SchemaRef> {
    spec.validate()?;
    let resolved = ResolvedSpec::declared(spec);
    resolved.spec.sql_schema(&resolved.layout()?.table_schema())
}

/// Plans a statement, and records the columns of the table that it would create.
async fn plan(context: &mut Context, statement: Statement) -> Result<()> {
    let reader = context.engine.host.reader().await?;
    let namespace = context.session.namespace.clone();
    let table = |name: &Name| namespace.table(name, &reader);
    let (table, schema) = match &statement {
        Statement::CreateTable(own) => {
            let table = table(&own.name);
            let spec = new_spec(context, &table, own).boxed().await?;
            (table, columns(spec)?)
        }
        Statement::CreateMaterializedView { name, view } => {
            let table = table(name);
            let planned = Materialization::plan(context, &table, view, false)
                .boxed()
                .await?;
            (table, columns(planned.spec)?)
        }
        Statement::CreatePermanentView { name, view } => {
            let mut planner = Planner::open(context).await?;
            let plan = planner.describe(&view.query).await?;
            (table(name), planner.result_schema(&plan)?)
        }
        Statement::CreateStreamingTable {
            name,
            definition,
            flow,
        } => {
            let table = table(name);
            context
                .session
                .declared
                .insert(table.to_ascii_lowercase(), definition.clone());
            let Some(flow) = flow else { return Ok(()) };
            let spec = flows::plan_spec(context, &table, flow, true)
                .boxed()
                .await?;
            (table, columns(spec)?)
        }
        Statement::CreateFlow(flow) => {
            let table = table(&flow.target);
            let spec = flows::plan_spec(context, &table, flow, false)
                .boxed()
                .await?;
            (table, columns(spec)?)
        }
        _ => return plan_reads(context, statement).await,
    };
    context.assumed.insert(table.to_ascii_lowercase(), schema);
    Ok(())
}

async fn plan_reads(context: &mut Context, statement: Statement) -> Result<()> {
    let query = match statement {
        Statement::Query(query) | Statement::Explain(query) => query,
        Statement::Dml(dml) => match dml.reads()?.query {
            Some(query) => query,
            None => return Ok(()),
        },
        own if own.is_session_only() => return context.execute(own).await.map(drop),
        _ => return Ok(()),
    };
    let mut planner = Planner::open(context).await?;
    let plan = planner.query(&query).await?;
    planner.check_no_stream()?;
    planner.result_schema(&plan).map(drop)
}
