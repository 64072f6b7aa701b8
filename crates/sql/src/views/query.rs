//! The query of a materialized view, planned at chosen versions of its inputs.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use futures::future::BoxFuture;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Digest, Error, Result, TableSpec, TableVersion};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_engine::lineage::{
    Lineage, LineageInput, PLANNER_REVISION, RefreshRecord, VIEW_DEFINITION, VIEW_PREFIX, trigger,
};
use tidegate_engine::statements::ViewCounts;
use tidegate_engine::views::schedule;
use tidegate_engine::{Reader, TableEngine};
use tidegate_query::Scan;

use super::columns::{Columns, match_columns};
use super::incremental::Strategy;
use super::rewrites::StreamShape;
use crate::catalog::StoredView;
use crate::catalog::spec::declared_columns;
use crate::context::Context;
use crate::error::{from_datafusion, invalid, unsupported};
use crate::plan::{Executor, Planner};
use crate::sources::TableRows;
use crate::syntax::Fragment;
use crate::syntax::policy::Policy;

/// Changes when a release computes or stores state differently, so that its first refresh rebuilds it.
pub(super) const STATE_FORMAT: u32 = 1;

/// A materialized view, with the context in which its query is planned.
#[derive(Clone, Debug)]
pub(crate) struct ViewQuery {
    pub(super) context: Context,
    pub(super) spec: TableSpec,
    pub(crate) stored: StoredView,
    /// The spec of the table that a refresh replaces, because its types are outdated.
    pub(super) replaced: Option<TableSpec>,
    /// Set during a refresh, which then shares the snapshots that the coordinator keeps in memory.
    pub(super) writer: Option<Arc<TableEngine>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Planned {
    pub(super) executor: Executor,
    /// The plan before any rewrite.
    pub(super) query: LogicalPlan,
    pub(super) strategy: Strategy,
    pub(crate) lineage: Lineage,
    pub(super) columns: Columns,
    /// Set for a streaming table.
    pub(super) stream: Option<StreamShape>,
    /// For each permanent view, the digest of its definition, and an id and version at which it had that definition.
    pub(super) view_origins: Vec<(String, String)>,
    pub(super) reads_files: bool,
}

impl Planned {
    /// Identifies each unchanged permanent view as an earlier refresh did, so that declaring it again changes no digest.
    pub(super) fn keep_view_origins(&mut self, last: &RefreshRecord) {
        for (definition, origin) in &mut self.view_origins {
            if let Some(earlier) = last.view_origins.get(definition) {
                origin.clone_from(earlier);
            }
        }
    }

    /// Why every refresh runs the whole query.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.strategy
            .obstacle
            .clone()
            .filter(|_| !self.strategy.is_incremental)
    }
}

pub(crate) async fn scan_table(
    context: &Context,
    table: &str,
    version: Option<TableVersion>,
) -> Result<Scan> {
    let reader = context.engine.host.reader().await?;
    Ok(Scan::new(
        reader.root(table)?,
        Arc::new(reader.snapshot(table, version).await?),
    ))
}

pub(super) fn stored_spec(table: &str, scan: &Scan) -> Result<TableSpec> {
    let resolved: Option<ResolvedSpec> = scan.snapshot.domain(SPEC_DOMAIN)?;
    let resolved = resolved.ok_or_else(|| Error::corrupt(format!("table {table} has no spec")))?;
    Ok(resolved.spec)
}

impl ViewQuery {
    pub(super) fn new(context: &Context, spec: TableSpec) -> Result<Self> {
        let stored = StoredView::of(&spec)?;
        let stored =
            stored.ok_or_else(|| invalid(format!("{} is not a materialized view", spec.name)))?;
        let mut context = context.clone();
        context.session.namespace = stored.view.namespace.clone();
        context.session.views = stored.uses.clone();
        context.reads_streams_whole = stored.is_streaming;
        context.view_counts = ViewCounts::default();
        Ok(Self {
            context,
            spec,
            stored,
            replaced: None,
            writer: None,
        })
    }

    pub(crate) async fn open(context: &Context, table: &str) -> Result<Self> {
        let reader = context.engine.host.reader().await?;
        Self::new(context, reader.resolved(table).await?.spec)
    }

    pub(super) async fn scan_at(&self, table: &str, version: u64) -> Result<Scan> {
        let reader = self.context.engine.host.reader().await?;
        self.scan_with(&reader, table, version).await
    }

    async fn scan_with(&self, reader: &Reader, table: &str, version: u64) -> Result<Scan> {
        let root = reader.root(table)?;
        if let Some(writer) = &self.writer {
            let snapshot = writer.cluster().known_snapshot(table).await?;
            if snapshot.version.0 == version && snapshot.metadata.id == reader.identify(table)?.0.0
            {
                return Ok(Scan::new(root, snapshot));
            }
        }
        let snapshot = Arc::new(reader.snapshot(table, Some(TableVersion(version))).await?);
        Ok(Scan::new(root, snapshot))
    }

    /// A planner that reads these inputs at their versions, and others at their latest.
    pub(super) async fn planner(&self, inputs: &[LineageInput]) -> Result<Planner<'_>> {
        let mut planner = Planner::open(&self.context).await?;
        planner.settings = self.stored.view.settings;
        for input in inputs {
            let reader = &planner.reader;
            if reader.identify(&input.name)?.0.0 != input.id {
                let message = format!("table {} was dropped and created again", input.name);
                return Err(Error::new(Code::CommitConflict, message).with_hint("refresh the view"));
            }
            // The query itself names that version, and pinning it would make the view follow the table.
            if input.is_fixed {
                continue;
            }
            let scan = self.scan_with(reader, &input.name, input.version).await?;
            planner.pinned.insert(input.name.clone(), scan);
        }
        Ok(planner)
    }

    pub(crate) fn plan<'a>(&'a self, inputs: &'a [LineageInput]) -> BoxFuture<'a, Result<Planned>> {
        Box::pin(async move {
            tracing::debug!(view = %self.spec.name, "planning a view");
            let mut planner = self.planner(inputs).await?;
            let query = Fragment::of(&self.stored.view.sql)?;
            let plan = self.context.deadline.bound(planner.query(&query)).await?;
            // An admin's refresh would store what the view's author may not see.
            if planner.reads_catalog {
                return Err(unsupported("a materialized view of information_schema")
                    .with_hint("use CREATE VIEW, or CREATE TABLE ... AS SELECT"));
            }
            let columns = declared_columns(&self.spec)?;
            let names: Vec<_> = columns
                .fields()
                .iter()
                .map(|field| field.name().clone())
                .collect();
            let mut columns = match_columns(self, &planner, &plan)?;
            let plan = select_columns(plan, &columns.result_names)?;
            let mut lineage = planner.lineage_as(&plan, &names)?;
            super::inexact::record(self, &planner, &plan, &mut columns, &mut lineage)?;
            let executor = planner.executor()?;
            let stream = self
                .stored
                .is_streaming
                .then(|| StreamShape::of(&planner, &plan, &lineage))
                .transpose()?;
            let strategy = if Policy::of(&self.spec) == Policy::Full {
                Strategy::recompute(&executor, &plan, "its refresh policy is FULL")?
            } else if stream.as_ref().is_some_and(|stream| stream.appends) {
                Strategy::recompute(
                    &executor,
                    &plan,
                    "it is new, or a full refresh was requested",
                )?
            } else if !planner.reads_only_tables() {
                let reason = "its query depends on more than the current rows of tables, such as files, variables or the clock";
                Strategy::recompute(&executor, &plan, reason)?
            } else {
                Strategy::choose(&executor, &plan)?
            };
            Ok(Planned {
                view_origins: view_origins(&planner)?,
                reads_files: planner.reads_files,
                executor,
                query: plan,
                strategy,
                lineage,
                columns,
                stream,
            })
        })
    }

    /// Identifies what a part of the query computes, apart from the rows of its tables.
    pub(super) fn record(&self, plan: &LogicalPlan, planned: &Planned) -> Result<RefreshRecord> {
        let mut parts = vec![
            STATE_FORMAT.to_string(),
            definition_digest(&self.spec),
            plan.display_indent_schema().to_string(),
        ];
        parts.extend(TableRows::all_in(plan)?.into_iter().map(|table| table.name));
        // The text of a plan abbreviates some constants, so the definitions that it came from count too.
        parts.extend(
            planned
                .view_origins
                .iter()
                .map(|(_, origin)| origin.clone()),
        );
        Ok(RefreshRecord {
            planner: PLANNER_REVISION,
            definition: definition_digest(&self.spec),
            plan: Digest::of(parts.join("\n").as_bytes()).to_hex()[..24].to_owned(),
            ..RefreshRecord::default()
        })
    }
}

/// The permanent views that a planner has read, in the order of their names.
fn view_origins(planner: &Planner<'_>) -> Result<Vec<(String, String)>> {
    let mut views: Vec<_> = planner
        .pinned
        .iter()
        .filter(|(name, _)| name.starts_with(VIEW_PREFIX))
        .collect();
    views.sort_by_key(|(name, _)| *name);
    let mut origins = Vec::new();
    for (name, scan) in views {
        let definition = format!("{name} {}", definition_digest(&stored_spec(name, scan)?));
        let origin = format!("{} {}", scan.snapshot.metadata.id, scan.snapshot.version.0);
        origins.push((Digest::of(definition.as_bytes()).to_hex(), origin));
    }
    Ok(origins)
}

/// Covers the view's trigger and schedule. Any writer can set those properties, but only a refresh records this digest.
pub(crate) fn definition_digest(spec: &TableSpec) -> String {
    let mut definition = spec
        .properties
        .get(VIEW_DEFINITION)
        .cloned()
        .unwrap_or_default();
    if trigger(spec).is_some() {
        definition.push_str("\ntrigger");
    }
    if let Some(period) = schedule(spec) {
        definition += &format!("\nschedule {}", period.as_secs());
    }
    Digest::of(definition.as_bytes()).to_hex()
}

/// The view's columns of a result: by position, or by name if `*` has come to mean other columns.
pub(super) fn select_columns(plan: LogicalPlan, names: &[String]) -> Result<LogicalPlan> {
    let mut columns = plan.schema().columns();
    let distinct: HashSet<_> = columns.iter().map(|column| &column.name).collect();
    let find = |name: &String| {
        columns
            .iter()
            .find(|column| column.name.eq_ignore_ascii_case(name))
            .cloned()
    };
    let by_name: Option<Vec<_>> = names.iter().map(find).collect();
    if let Some(by_name) = by_name.filter(|_| distinct.len() == columns.len()) {
        columns = by_name;
    } else if columns.len() != names.len() {
        let message = format!(
            "expected the view's {} columns, but its query has {}",
            names.len(),
            columns.len()
        );
        return Err(invalid(message).with_hint("run CREATE OR REPLACE MATERIALIZED VIEW"));
    }
    let values = columns
        .into_iter()
        .enumerate()
        .map(|(number, column)| Expr::Column(column).alias(format!("__tidegate_{number}")));
    LogicalPlanBuilder::from(plan)
        .project(values)
        .and_then(LogicalPlanBuilder::build)
        .map_err(from_datafusion)
}
