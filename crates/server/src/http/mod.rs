//! The HTTP listener: health checks, metrics, the Iceberg catalog, and the console with its JSON API.

mod activity;
mod assets;
mod failure;
mod guard;
mod iceberg;
mod jobs;
mod mirrors;
mod pipelines;
mod problems;
mod rows;
mod scrape;
mod server;
mod status;
mod survey;
mod tables;

use std::sync::Arc;

use axum::extract::Query;
use axum::http::Uri;
use axum::routing::{MethodRouter, get, post};
use serde::Deserialize;
use tidegate_change::{Code, Error, Result};

use self::activity::Activity;
use crate::extension::{ConsoleSql, Extensions, PipelineMonitor};
use crate::health::Health;
use crate::serving::Serving;

pub(crate) use self::failure::Failure;
pub(crate) use self::server::start;

/// Every route. Each needs an entry in the access rules.
pub(crate) fn routes() -> Vec<(&'static str, MethodRouter<Arc<Site>>)> {
    let mut routes = vec![
        ("/", get(assets::index)),
        ("/favicon.ico", get(assets::icon)),
        ("/assets/{name}", get(assets::file)),
        ("/healthz", get("ok\n")),
        ("/readyz", get(status::ready)),
        ("/metrics", get(status::metrics)),
        ("/api/session", get(status::session)),
        ("/api/nodes", get(status::nodes)),
        ("/api/attention", get(survey::attention)),
        ("/api/pipelines", get(pipelines::list)),
        ("/api/pipeline", get(pipelines::describe)),
        ("/api/pipeline/pause", post(pipelines::pause)),
        ("/api/pipeline/resume", post(pipelines::resume)),
        ("/api/pipeline/acknowledge", post(pipelines::acknowledge)),
        ("/api/pipeline/unselected", post(pipelines::operate)),
        ("/api/pipeline/select", post(pipelines::operate)),
        ("/api/pipeline/recopy", post(pipelines::operate)),
        ("/api/pipeline/verify", post(pipelines::operate)),
        ("/api/pipeline/clean", post(pipelines::operate)),
        ("/api/pipeline/drop", post(pipelines::operate)),
        ("/api/mirror/check", post(mirrors::check)),
        ("/api/mirror/start", post(mirrors::start)),
        ("/api/jobs", get(jobs::list)),
        ("/api/job/cancel", post(jobs::cancel)),
        ("/api/tables", get(tables::list)),
        ("/api/table", get(tables::describe)),
        ("/api/table/acknowledge", post(tables::acknowledge)),
        ("/api/table/refresh", post(tables::refresh)),
        ("/api/history", get(tables::history)),
        ("/api/rows", get(rows::sample)),
        ("/api/changes", get(rows::changes)),
        ("/api/rejects", get(rows::rejects)),
        ("/api/sql", post(rows::sql)),
    ];
    routes.extend(iceberg::routes());
    routes
}

/// The state of the handlers.
pub(crate) struct Site {
    health: Arc<Health>,
    serving: Option<Serving>,
    pipelines: Option<Arc<dyn PipelineMonitor>>,
    queries: Option<Arc<dyn ConsoleSql>>,
    activity: Activity,
}

impl Site {
    pub(crate) fn new(
        health: Arc<Health>,
        serving: Option<Serving>,
        extensions: &Extensions,
    ) -> Self {
        let (pipelines, queries) = (extensions.pipelines.clone(), extensions.queries.clone());
        Self {
            health,
            serving,
            pipelines,
            queries,
            activity: Activity::default(),
        }
    }

    fn serving(&self) -> Result<&Serving> {
        let worker = || {
            Error::new(
                Code::Unsupported,
                "this node is a worker; open the console of a metadata node",
            )
        };
        self.serving.as_ref().ok_or_else(worker)
    }

    fn queries(&self) -> Result<&dyn ConsoleSql> {
        let queries = self.queries.as_deref();
        queries.ok_or_else(|| Error::new(Code::Unsupported, "this node does not run SQL"))
    }

    fn monitor(&self) -> Result<&dyn PipelineMonitor> {
        let monitor = self.pipelines.as_deref();
        monitor.ok_or_else(|| Error::new(Code::Unsupported, "this node does not run pipelines"))
    }
}

/// The warnings to acknowledge. An empty list selects all.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acknowledgement {
    codes: Vec<String>,
    /// Whether a table also accepts its stops with those codes. Dismissing a warning must not do that.
    #[serde(default)]
    accepts: bool,
}

/// The query string of the routes about one table. Handlers get it from the gate, which has authorized it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct TableQuery {
    pub(crate) table: String,
    version: Option<u64>,
}

impl TableQuery {
    pub(crate) fn parse(uri: &Uri) -> Result<Self> {
        let invalid = |e| {
            Error::new(Code::InvalidArgument, "expected ?table=NAME[&version=N]").with_source(e)
        };
        Ok(Query::try_from_uri(uri).map_err(invalid)?.0)
    }
}

/// The query string of the routes about one pipeline. Handlers get it from the gate, which has authorized it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct PipelineQuery {
    pub(crate) pipeline: String,
}

impl PipelineQuery {
    pub(crate) fn parse(uri: &Uri) -> Result<Self> {
        let invalid =
            |e| Error::new(Code::InvalidArgument, "expected ?pipeline=NAME").with_source(e);
        Ok(Query::try_from_uri(uri).map_err(invalid)?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::routes;
    use crate::access::http_rule;

    #[test]
    fn every_route_has_a_rule() {
        for (path, _) in routes() {
            assert!(http_rule(path).is_some(), "{path} has no access rule");
        }
    }
}
