//! The views of a pipeline file, and the refreshes at the end of a single run.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_engine::access::Caller;
use tidegate_pipeline::{Host, Transformer};
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::{ViewReport, Views};

use super::concurrently::visit_all;
use super::discovery::Discovery;
use super::groups::view_groups;
use super::status;
use crate::error::{invalid, without_value};
use crate::flows::{JoinedViewRefresher, SqlTransformer, detached, engine_of};
use crate::plan::session_state;
use crate::script::run::parse;
use crate::syntax::quote_name;
use crate::versions::pass::Pass;

/// Evaluates the `transform` of pipelines within a memory limit. A `node` confines the paths that their views read.
///
/// # Errors
/// If the memory pool cannot be set up.
pub fn transformer(memory_bytes: u64, node: Option<NodeHandle>) -> Result<Arc<dyn Transformer>> {
    Ok(Arc::new(SqlTransformer {
        state: Arc::new(session_state(memory_bytes, None)?),
        views: Some(&PipelineViews),
        refresher: Some(Arc::new(JoinedViewRefresher::new(node))),
    }))
}

#[derive(Debug)]
struct PipelineViews;

impl Views for PipelineViews {
    fn declare(&self, host: &Host, name: &str, query: &str) -> BoxFuture<'static, Result<String>> {
        let parts: Vec<_> = name.split('.').map(quote_name).collect();
        let sql = format!(
            "CREATE OR REFRESH MATERIALIZED VIEW {} TRIGGER ON UPDATE AS {query}",
            parts.join(".")
        );
        detached(declare(host.clone(), sql).boxed())
    }

    fn catch_up(
        &self,
        host: &Host,
        tables: BTreeSet<String>,
    ) -> BoxFuture<'static, Result<Vec<ViewReport>>> {
        detached(catch_up(host.clone(), tables).boxed())
    }
}

async fn declare(host: Host, sql: String) -> Result<String> {
    let script = parse(&sql, 0).await?;
    if script.len() != 1 {
        return Err(invalid("expected one query, found several statements"));
    }
    let mut context = engine_of(&host)?.context(Caller::unrestricted());
    context.is_triggered = true;
    let outcome = context.run(script).await.map_err(without_value)?;
    Ok(outcome.message.unwrap_or_default())
}

async fn catch_up(host: Host, tables: BTreeSet<String>) -> Result<Vec<ViewReport>> {
    let mut discovery = Discovery::default();
    for error in discovery.update(&host, &host.sink.local_state()).await {
        tracing::warn!(%error, "failed to check whether a table is a view with a trigger");
    }
    let groups = view_groups(&discovery.views, &[]);
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let engine = engine_of(&host)?;
    let mut pass = Pass::start(&engine).await?;
    let mut related = BTreeSet::new();
    let mut views = Vec::new();
    for view in groups.into_iter().flat_map(|group| group.views) {
        let upstream = pass.upstream(&view.name).await?;
        // A dropped input hides whether the view was derived from these tables.
        let lacks_input = upstream.iter().any(|table| pass.head(table).is_err());
        if !upstream.is_disjoint(&tables) {
            related.extend(upstream);
        } else if !lacks_input {
            continue;
        }
        views.push(view);
    }
    if let Some(error) = visit_all(&mut pass, &engine, &Arc::default(), views)
        .await
        .pop()
    {
        return Err(error);
    }
    // On a node, the scheduler stores the status.
    if host.is_embedded && host.foreground.is_none() {
        for report in &pass.reports {
            status::store(&host, report, None).await?;
        }
    }
    // Only a view that is known to be related fails the run.
    for report in &mut pass.reports {
        if let Some(error) = report.error.take_if(|_| !related.contains(&report.view)) {
            report.waits_for = Some(error.message);
        }
    }
    Ok(pass.reports)
}
