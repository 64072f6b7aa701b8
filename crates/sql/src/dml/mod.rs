//! `INSERT`, `UPDATE`, `DELETE` and `MERGE`: a query whose rows are edits, run while the table is locked.
//!
//! `target` knows the columns and builds assignments, `merge` builds the join, and `edits` converts result rows.
//! `partitions` finds the partitions that an overwrite replaces.
//! `derived` commits the rows of views, and `differences` finds those that stay. `lineage` records what was read.

mod derived;
mod differences;
mod edits;
mod evolution;
mod lineage;
mod merge;
mod partitions;
mod target;

use std::sync::Arc;

use arrow::datatypes::DataType::Int64;
use datafusion::common::DFSchema;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use serde_json::json;
use tidegate_apply::edit::{RowEdit, RowEditor, RowEdits};
use tidegate_apply::with_stored_partitions;
use tidegate_change::{BatchResult, Result, TableSpec, WarningCode};
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_engine::TableEngine;
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::Lineage;
use tidegate_engine::statements::{Edit, ViewCounts};
use tidegate_expression::spark::ColumnOrigins;
use tidegate_query::Scan;

use crate::catalog::check_no_view;
use crate::context::Context;
use crate::error::{from_datafusion, invalid};
use crate::execution::spawn;
use crate::functions::FieldMatch;
use crate::outcome::{Outcome, expectation_notes, rows_of};
use crate::plan::comparisons::RowOrder;
use crate::plan::{Planner, ReadPurpose};
use crate::session::settings::EVOLVES_SCHEMA;
use crate::sources::{Subset, TableRows};
use crate::syntax::Fragment;
use crate::syntax::statement::{Action, Dml, DmlKind, InsertColumns, Merge};
pub(crate) use derived::{Deleted, Derivation, Derived, commit_derived, stored_rows};
pub(crate) use differences::{Unmatched, encode_rows, live_rows, refresh_memory};
use edits::{EditQuery, Matches};
use target::Target;

/// The column of a DML result that counts all changed rows.
pub(crate) const AFFECTED_ROWS: &str = "num_affected_rows";

pub(crate) async fn run(context: &Context, mut statement: Dml) -> Result<Outcome> {
    let (reader, operation) = (
        context.engine.host.reader().await?,
        operation(&statement.kind),
    );
    let table = context.session.namespace.table(&statement.table, &reader);
    if let Some((view, _)) = context.session.view(&statement.table) {
        return Err(invalid(format!(
            "{operation} expects a table, but {view} is a view"
        )));
    }
    context.caller.require(Permission::Write(&table))?;
    if !matches!(statement.kind, DmlKind::Insert { replaced: None, .. }) {
        context.caller.require(Permission::Read(&table))?;
    }
    check_no_view(&reader, &table)?;
    let writer = context.writer().await?;
    if let DmlKind::Insert { partitions, .. } = &mut statement.kind {
        partitions.is_dynamic |= context.session.overwrites_dynamically();
    }
    let is_automatic = context.session.flag(EVOLVES_SCHEMA) == Some(true);
    let evolves_schema = match &mut statement.kind {
        DmlKind::Merge(Merge { evolves_schema, .. }) | DmlKind::Insert { evolves_schema, .. } => {
            *evolves_schema |= is_automatic;
            *evolves_schema
        }
        _ => false,
    };
    if !evolves_schema {
        return edit(context, &writer, &table, statement).await;
    }

    let table = table.as_str();
    let commits = writer.as_one_statement(table, move |writer| {
        Box::pin(async move {
            evolution::evolve(context, &writer, table, &statement)
                .boxed()
                .await?;
            edit(context, &writer, table, statement).await
        })
    });
    commits.await
}

/// Runs a statement on a table that the caller may write.
pub(crate) async fn edit(
    context: &Context,
    writer: &TableEngine,
    table: &str,
    statement: Dml,
) -> Result<Outcome> {
    let edit = Editor::edit(context, statement, table, None);
    summary(table, &writer.edit(table, edit).await?)
}

/// A table that a statement defines.
#[derive(Clone, Debug)]
pub(crate) struct NewTable {
    pub(crate) spec: TableSpec,
    /// Whether it is the next version of an existing table.
    pub(crate) replaces: bool,
}

impl NewTable {
    fn operation(&self) -> &'static str {
        if self.replaces {
            "CREATE OR REPLACE TABLE AS SELECT"
        } else {
            "CREATE TABLE AS SELECT"
        }
    }
}

/// Commits the definition of a table together with the rows of a query.
pub(crate) async fn define(
    context: &Context,
    writer: &TableEngine,
    new: NewTable,
    query: Option<Fragment>,
) -> Result<Outcome> {
    let (table, replaces) = (new.spec.name.clone(), new.replaces);
    let statement = Dml {
        table: vec![table.clone()],
        alias: None,
        kind: query.map_or(DmlKind::Truncate, |query| DmlKind::Define { query }),
    };
    let edit = Editor::edit(context, statement, &table, Some(new));
    let result = match replaces {
        true => writer.edit(&table, edit).await?,
        false => writer.create_table_as(edit).await?,
    };
    summary(&table, &result)
}

pub(crate) fn summary(table: &str, result: &BatchResult) -> Result<Outcome> {
    let (counts, version) = (result.counters, result.version);
    let (inserted, updated, deleted) = (
        counts.inserted,
        counts.updated + counts.unchanged,
        counts.deleted,
    );
    let columns = [
        AFFECTED_ROWS,
        "num_updated_rows",
        "num_deleted_rows",
        "num_inserted_rows",
        "version",
    ]
    .map(|name| (name, Int64));
    let rows = rows_of(
        &columns,
        &[json!([counts.events, updated, deleted, inserted, version])],
    )?;
    let repeated = if result.repeated {
        " (already applied)"
    } else {
        ""
    };
    Ok(Outcome::summary(
        rows,
        format!(
            "{table} version {version}: {inserted} inserted, {updated} updated, {deleted} deleted{repeated}"
        ),
    )
    .with_notes(expectation_notes(&result.expectations))
    .with_notes(partition_notes(result)))
}

fn partition_notes(result: &BatchResult) -> Vec<String> {
    let warnings = result.warnings.iter();
    let emptied = warnings.filter(|warning| warning.is(WarningCode::EmptyPartitionValue));
    emptied.map(ToString::to_string).collect()
}

/// The name in Delta's history.
fn operation(kind: &DmlKind) -> &'static str {
    match kind {
        DmlKind::Insert { .. } | DmlKind::Define { .. } => "WRITE",
        DmlKind::Truncate => "DELETE",
        DmlKind::Modify {
            action: Action::Delete,
            ..
        } => "DELETE",
        DmlKind::Modify { .. } => "UPDATE",
        DmlKind::Merge(_) => "MERGE",
    }
}

#[derive(Clone, Debug)]
struct Editor {
    context: Context,
    table: String,
    statement: Dml,
    new: Option<NewTable>,
}

impl RowEditor for Editor {
    fn operation(&self) -> &'static str {
        match (&self.new, &self.statement.kind) {
            (None, kind) => operation(kind),
            (Some(_), DmlKind::Truncate) => "CREATE OR REPLACE TABLE",
            (Some(new), _) => new.operation(),
        }
    }

    fn replacement(&self) -> Option<&TableSpec> {
        self.new.as_ref().map(|new| &new.spec)
    }

    fn empties_table(&self) -> bool {
        matches!(
            self.statement.kind,
            DmlKind::Truncate | DmlKind::Define { .. }
        )
    }

    fn edits<'a>(
        &'a self,
        root: &'a TableRoot,
        snapshot: &'a Arc<TableSnapshot>,
    ) -> BoxFuture<'a, Result<RowEdits>> {
        let scan = Scan::new(root.clone(), Arc::clone(snapshot));
        // In a task of its own, a panic of the planner is an error that closes the attempt.
        spawn(self.context.deadline.bound(self.clone().plan(scan).boxed()))
    }
}

impl Editor {
    fn edit(context: &Context, statement: Dml, table: &str, new: Option<NewTable>) -> Edit {
        let mut context = context.clone();
        context.view_counts = ViewCounts::default();
        Edit {
            retry_key: context.retry_key.clone(),
            view_counts: context.view_counts.clone(),
            editor: Arc::new(Self {
                context,
                table: table.to_owned(),
                statement,
                new,
            }),
        }
    }

    async fn plan(self, scan: Scan) -> Result<RowEdits> {
        let mut planner = Planner::open(&self.context).await?;
        let edits = self.plan_with(&mut planner, scan.clone()).boxed().await?;
        let edited = self.new.is_none().then_some(self.table.as_str());
        if planner
            .align_mirrors(ReadPurpose::Write(edited))
            .boxed()
            .await?
        {
            drop(edits);
            return self.plan_with(&mut planner, scan).boxed().await;
        }
        Ok(edits)
    }

    async fn plan_with(&self, planner: &mut Planner<'_>, scan: Scan) -> Result<RowEdits> {
        self.context.view_counts.clear();
        let is_emptied = self.empties_table() && scan.snapshot.files.is_empty();
        match (&self.new, &self.statement.kind) {
            // The query reads the rows that the table had before it was emptied.
            (None, _) if is_emptied => {}
            (None, _) => drop(planner.pinned.insert(self.table.clone(), scan.clone())),
            (Some(_), DmlKind::Truncate) => {
                let lineage = Lineage::default();
                planner
                    .replace_lineage(&self.table, &scan, lineage)
                    .boxed()
                    .await?;
                return Ok(stream::empty().boxed());
            }
            // The query reads the table that is replaced, and `scan` is the empty new one.
            (Some(_), _) => {}
        }
        let mut target = Target::new(
            &self.table,
            &self.statement,
            scan,
            self.context.deadline.clone(),
        )?;
        if let DmlKind::Insert {
            partitions,
            overwrite,
            replaced,
            ..
        } = &self.statement.kind
        {
            target.overwrites_dynamically = *overwrite
                && replaced.is_none()
                && partitions.is_dynamic
                && !target.partition_columns().is_empty();
            let values = partitions::static_values(planner, &target, partitions);
            target.static_values = values.boxed().await?;
        }
        let target = Arc::new(target);
        match &self.statement.kind {
            DmlKind::Merge(statement) => merge::edits(planner, &target, statement).boxed().await,
            DmlKind::Modify { action, filter } => {
                let (edits, values) = modify(planner, &target, action, filter.as_ref())
                    .boxed()
                    .await?;
                lineage::record_modification(planner, &target, &values).map(|()| edits)
            }
            DmlKind::Truncate if is_emptied => Ok(stream::empty().boxed()),
            DmlKind::Truncate => {
                let (edits, _) = modify(planner, &target, &Action::Delete, None)
                    .boxed()
                    .await?;
                Ok(edits)
            }
            DmlKind::Insert {
                overwrite: false,
                columns,
                query,
                ..
            } => insert(planner, &target, columns, query).boxed().await,
            DmlKind::Insert {
                columns,
                query,
                replaced: Some(condition),
                ..
            } => {
                replace(planner, &target, (columns, query), condition)
                    .boxed()
                    .await
            }
            DmlKind::Insert { columns, query, .. } if target.overwrites_dynamically => {
                let inserts = insert(planner, &target, columns, query).boxed().await?;
                Ok(partitions::with_dynamic_deletes(
                    &self.context,
                    &target,
                    inserts,
                ))
            }
            DmlKind::Insert { columns, query, .. } if !target.static_values.is_empty() => {
                let inserts = insert(planner, &target, columns, query).boxed().await?;
                let deletes = partitions::delete_static(planner, &target).boxed().await?;
                Ok(inserts.chain(deletes).boxed())
            }
            DmlKind::Insert { columns, query, .. } => {
                overwrite(planner, &target, columns, query).boxed().await
            }
            DmlKind::Define { query } => {
                overwrite(planner, &target, &InsertColumns::ByPosition, query)
                    .boxed()
                    .await
            }
        }
    }
}

/// Replaces all rows, and with them the table's lineage.
async fn overwrite(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    columns: &InsertColumns,
    query: &Fragment,
) -> Result<RowEdits> {
    let (plan, source) = plan_insert(planner, target, columns, query).boxed().await?;
    let mut lineage = Lineage::default();
    if let Some((source, names)) = source {
        lineage = planner.lineage_as(&source, &names)?;
        let scanned = TableRows::all_in(&source)?;
        if scanned.iter().all(|table| table.name != target.name) {
            lineage.inputs.retain(|input| input.name != target.name);
        }
    }
    planner
        .replace_lineage(&target.name, &target.scan, lineage)
        .boxed()
        .await?;
    let inserts = inserted_rows(planner, target, &plan).await?;
    let (deletes, _) = modify(planner, target, &Action::Delete, None)
        .boxed()
        .await?;
    Ok(inserts.chain(deletes).boxed())
}

/// `REPLACE WHERE`. As in Delta, every new row must match the condition.
async fn replace(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    (columns, query): (&InsertColumns, &Fragment),
    condition: &Fragment,
) -> Result<RowEdits> {
    let sql = planner.bind(condition)?.0.to_sql();
    let check = tidegate_expression::Compiled::condition_with(
        tidegate_change::spec::Dialect::Spark,
        planner.settings.ansi(),
        &sql,
        &target.visible,
    )?;
    let spec = target.spec.clone();
    let inserts = insert(planner, target, columns, query).boxed().await?;
    let inserts = inserts.map(move |edit| {
        if let Ok(RowEdit::Insert(rows)) = &edit {
            // The next run of the statement must find the rows, so the condition has to hold for their stored values.
            let stored = with_stored_partitions(&spec, rows)?;
            if check.predicate(&stored)?.true_count() < rows.num_rows() {
                let error = invalid("a new row does not match the condition of REPLACE WHERE");
                if stored == *rows {
                    return Err(error);
                }
                return Err(error.with_hint(
                    "Delta stores an empty partition value as NULL, so test it with IS NULL",
                ));
            }
        }
        edit
    });
    let (deletes, _) = modify(planner, target, &Action::Delete, Some(condition))
        .boxed()
        .await?;
    Ok(inserts.chain(deletes).boxed())
}

/// The edits of an `UPDATE` or a `DELETE`, and its value for each column.
async fn modify(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    action: &Action,
    filter: Option<&Fragment>,
) -> Result<(RowEdits, Vec<Expr>)> {
    modify_subset(planner, target, Subset::All, action, filter).await
}

async fn modify_subset(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    subset: Subset,
    action: &Action,
    filter: Option<&Fragment>,
) -> Result<(RowEdits, Vec<Expr>)> {
    let mut rows = target.rows(subset)?;
    let schema = Arc::clone(rows.schema());
    planner.note_origins(rows.plan(), &schema)?;
    if let Some(filter) = filter {
        rows = rows
            .filter(planner.expression(filter, &schema).await?)
            .map_err(from_datafusion)?;
    }
    let values = target.values(planner, action, &schema, &schema).await?;
    let query = EditQuery {
        clause: lit(0_i64),
        clauses: vec![(action.clone(), values.clone())],
        matches: Matches::Distinct,
    };
    let plan = query.plan(rows, target)?;
    planner.warn_of_comparisons(&plan, RowOrder::Ignored)?;
    let rows = planner.execute(&plan).await?;
    Ok((query.edits(rows, target), values))
}

async fn insert(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    columns: &InsertColumns,
    query: &Fragment,
) -> Result<RowEdits> {
    let (plan, source) = plan_insert(planner, target, columns, query).await?;
    if let Some((source, names)) = source {
        planner.extend_lineage(
            &target.name,
            planner.lineage_as(&source, &names)?.inputs,
            &[],
        )?;
    }
    inserted_rows(planner, target, &plan).await
}

/// The plan of the new rows. Unless they are constants, also the query's plan, and the columns that take its values.
async fn plan_insert(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    columns: &InsertColumns,
    query: &Fragment,
) -> Result<(LogicalPlan, Option<(LogicalPlan, Vec<String>)>)> {
    let mut names: Vec<String> = match columns {
        InsertColumns::Listed(names) => names.clone(),
        _ => target
            .visible
            .fields()
            .iter()
            .map(|field| field.name().clone())
            .filter(|name| {
                target
                    .static_values
                    .iter()
                    .all(|(column, _)| column != name)
            })
            .collect(),
    };
    let is_by_name = matches!(columns, InsertColumns::ByName);
    // Declared columns take structs as those of a materialized view do.
    let rule = FieldMatch::of_insert(is_by_name || target.is_defined);
    let assign =
        |names: &[String], values: Vec<Expr>, origins: &ColumnOrigins, scope: &DFSchema| {
            let names = receiving_columns(target, names, values.len());
            if names.len() != values.len() {
                return Err(invalid(format!(
                    "INSERT expects {} columns, found {}",
                    names.len(),
                    values.len()
                )));
            }
            let constants = target.static_values.iter().cloned();
            let constants = constants.map(|(name, value)| (name, lit(value)));
            let assigned = names.iter().cloned().zip(values).chain(constants);
            let assigned = Vec::from_iter(assigned);
            partitions::check_assigned(target, &assigned)?;
            target.assign(target.unrounded(assigned, origins, scope)?, false, rule)
        };
    if let Some(rows) = planner.values(query).await?.filter(|_| !is_by_name) {
        // Each value is cast to its column. A type common to all rows would turn '007' beside 8 into 7.
        let rows = rows
            .into_iter()
            .map(|row| assign(&names, row, &planner.origins, &DFSchema::empty()))
            .collect::<Result<_>>()?;
        LogicalPlanBuilder::values(rows)
            .and_then(LogicalPlanBuilder::build)
            .map(|plan| (plan, None))
            .map_err(from_datafusion)
    } else {
        let source = planner.query(query).await?;
        planner.warn_of_comparisons(&source, RowOrder::Ignored)?;
        let given = source.schema().columns();
        if is_by_name {
            names = given.iter().map(|column| column.name.clone()).collect();
        }
        names = receiving_columns(target, &names, given.len());
        planner.note_origins(&source, source.schema())?;
        let given = given.into_iter().map(Expr::Column).collect();
        let values = assign(&names, given, &planner.origins, source.schema())?;
        let plan = edits::project(LogicalPlanBuilder::from(source.clone()), values)?;
        Ok((plan, Some((source, names))))
    }
}

/// The columns that take so many values. If there are too few values, the generated columns take none.
fn receiving_columns(target: &Target, names: &[String], values: usize) -> Vec<String> {
    let mut ordinary = names.to_vec();
    ordinary.retain(|name| !target.is_generated(name));
    if ordinary.len() == values {
        ordinary
    } else {
        names.to_vec()
    }
}

async fn inserted_rows(
    planner: &Planner<'_>,
    target: &Arc<Target>,
    plan: &LogicalPlan,
) -> Result<RowEdits> {
    let (rows, target) = (
        target.deadline.stream(planner.execute(plan).await?),
        Arc::clone(target),
    );
    Ok(rows
        .into_stream()
        .map(move |batch| target.new_rows(batch?.columns()).map(RowEdit::Insert))
        .boxed())
}
