//! The query of a materialized view, planned at chosen versions of its inputs.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use futures::future::BoxFuture;
use tidegate_change::{Code, Digest, Error, Result, TableSpec, TableVersion};
use tidegate_engine::lineage::{Lineage, LineageInput, VIEW_DEFINITION, VIEW_PREFIX, trigger};
use tidegate_engine::statements::ViewCounts;
use tidegate_query::Scan;

use super::columns::{Columns, match_columns};
use super::incremental::Strategy;
use super::rewrites::StreamShape;
use crate::catalog::StoredView;
use crate::catalog::spec::declared_columns;
use crate::context::Context;
use crate::error::{from_datafusion, invalid};
use crate::plan::{Executor, Planner};
use crate::sources::TableRows;
use crate::syntax::Fragment;
use crate::syntax::policy::Policy;

/// Changes when a release computes or stores state differently, so that its first refresh rebuilds it.
const STATE_FORMAT: u32 = 1;

/// A materialized view, with the context in which its query is planned.
#[derive(Clone, Debug)]
pub(crate) struct ViewQuery {
    pub(super) context: Context,
    pub(super) spec: TableSpec,
    pub(crate) stored: StoredView,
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
        })
    }

    pub(crate) async fn open(context: &Context, table: &str) -> Result<Self> {
        let reader = context.engine.host.reader().await?;
        Self::new(context, reader.resolved(table).await?.spec)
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
            let snapshot = reader
                .snapshot(&input.name, Some(TableVersion(input.version)))
                .await?;
            let scan = Scan {
                root: reader.root(&input.name)?,
                snapshot: Arc::new(snapshot),
            };
            planner.pinned.insert(input.name.clone(), scan);
        }
        Ok(planner)
    }

    pub(crate) fn plan<'a>(&'a self, inputs: &'a [LineageInput]) -> BoxFuture<'a, Result<Planned>> {
        Box::pin(async move {
            let mut planner = self.planner(inputs).await?;
            let query = Fragment::of(&self.stored.view.sql)?;
            let plan = self.context.deadline.bound(planner.query(&query)).await?;
            let columns = declared_columns(&self.spec)?;
            let names: Vec<_> = columns
                .fields()
                .iter()
                .map(|field| field.name().clone())
                .collect();
            let columns = match_columns(self, &planner, &plan)?;
            let plan = select_columns(plan, &columns.result_names)?;
            let lineage = planner.lineage_as(&plan, &names)?;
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
            } else if lineage.has_other_inputs {
                let reason = "its query depends on more than the current rows of tables, such as files, variables or the clock";
                Strategy::recompute(&executor, &plan, reason)?
            } else {
                Strategy::choose(&executor, &plan)?
            };
            Ok(Planned {
                executor,
                query: plan,
                strategy,
                lineage,
                columns,
                stream,
            })
        })
    }

    /// The same plan at other versions, given by table id.
    pub(super) async fn plan_at(
        &self,
        latest: Planned,
        versions: &BTreeMap<String, u64>,
    ) -> Result<Planned> {
        let mut inputs = latest.lineage.inputs.clone();
        for input in &mut inputs {
            input.version = versions.get(&input.id).copied().unwrap_or(input.version);
        }
        if inputs == latest.lineage.inputs {
            return Ok(latest);
        }
        self.plan(&inputs).await
    }

    /// Identifies what a part of the query computes, apart from the rows of its tables.
    pub(super) fn plan_digest(&self, plan: &LogicalPlan, lineage: &Lineage) -> Result<String> {
        let mut parts = vec![
            STATE_FORMAT.to_string(),
            definition_digest(&self.spec),
            plan.display_indent_schema().to_string(),
        ];
        parts.extend(TableRows::all_in(plan)?.into_iter().map(|table| table.name));
        // The text of a plan abbreviates some constants, so the definitions that it came from count too.
        let views = lineage
            .inputs
            .iter()
            .filter(|input| input.name.starts_with(VIEW_PREFIX));
        parts.extend(views.map(|view| format!("{} {}", view.id, view.version)));
        Ok(Digest::of(parts.join("\n").as_bytes()).to_hex()[..24].to_owned())
    }
}

/// Covers whether the view has a trigger. Any writer can set that property, but only a refresh records this digest.
pub(super) fn definition_digest(spec: &TableSpec) -> String {
    let mut definition = spec
        .properties
        .get(VIEW_DEFINITION)
        .cloned()
        .unwrap_or_default();
    if trigger(spec).is_some() {
        definition.push_str("\ntrigger");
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
