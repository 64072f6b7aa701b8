//! The build with SQL and pipelines.

use std::sync::Arc;

use tidegate_change::{ReadConsistency, Result, Warning};
use tidegate_engine::privacy::Eraser;
use tidegate_engine::views::ViewSurvey;
use tidegate_pipeline::Host;
use tidegate_pipeline::derived::{ConsistentRead, Dependents, local_view_survey};
use tidegate_query::Scan;
use tidegate_server::extension::Install;
use tidegate_server::{OpenOptions, Reader, TableEngine};

pub(crate) use tidegate_pipeline::derived::local_feed_position;
pub(crate) use tidegate_pipeline::local_stops;

pub(crate) use crate::commands::pipeline::{
    Mirror, Noun as Pipeline, apply_feed, mirror, run as pipeline,
};
pub(crate) use crate::commands::sql::{Arguments as Sql, query, run as sql};
pub(crate) use crate::commands::upgrade::{UpgradeArguments, run as upgrade};

use crate::arguments::Command;
use crate::commands::pipeline;
use crate::context::Context;

/// What the layers above the server add to a node.
pub(crate) const EXTENSIONS: &[Install] = &[pipeline::install, tidegate_sql::install];

/// Checks that this build can run a command.
pub(crate) fn admit(_: &Command) -> Result<()> {
    Ok(())
}

/// Whether a command keeps running pipelines, whose errors only the log shows.
pub(crate) fn hosts_pipelines(command: &Command) -> bool {
    matches!(command, Command::Mirror(Mirror { mode, .. }) | Command::Pipeline(Pipeline::Run { mode, .. }) if !mode.once)
}

pub(crate) fn with_hooks(options: OpenOptions) -> OpenOptions {
    OpenOptions {
        range_reader: Some(tidegate_pipeline::read_range),
        checkpoint_reader: Some(tidegate_pipeline::table_inputs),
        stop_reader: Some(tidegate_pipeline::table_stop),
        plan_check: Some(tidegate_sql::has_outdated_plan),
        mirror_probe: Some(tidegate_pipeline::probe_mirror),
        ..options
    }
}

/// Checks that this build can write to a directory.
pub(crate) fn check_writable(_: &TableEngine) -> impl Future<Output = Result<()>> {
    std::future::ready(Ok(()))
}

pub(crate) fn pipeline_schema() -> Result<serde_json::Value> {
    Ok(tidegate_pipeline::PipelineSpec::json_schema())
}

pub(crate) fn view_survey(context: &Context, reader: Reader) -> ViewSurvey<'_> {
    local_view_survey(
        &context.local,
        reader,
        tidegate_sql::has_outdated_plan,
        context.clock.now_ms(),
    )
}

/// The warning for a batch that has changed a materialized view.
pub(crate) async fn modification_warning(
    tables: TableEngine,
    table: &str,
) -> Result<Option<Warning>> {
    Box::pin(tidegate_sql::modification_warning(
        &Host::embedded(tables.into()),
        table,
    ))
    .await
}

/// What would break if a table were dropped.
pub(crate) async fn dependents_warning(
    tables: &Arc<TableEngine>,
    table: &str,
) -> Result<Option<String>> {
    Ok(Dependents::load(&Host::embedded(Arc::clone(tables)))
        .await?
        .warning(table))
}

pub(crate) async fn consistent_scan(
    context: &Context,
    table: &str,
    consistency: ReadConsistency,
) -> Result<(Scan, Vec<Warning>)> {
    let host = Host::embedded(Arc::new(context.writer().await?));
    Box::pin(ConsistentRead::new(host, None, consistency, None).scan_alone(table)).await
}

/// Erases keys in the local directory.
pub(crate) async fn erase(
    context: &Context,
    table: &str,
    erasure: &tidegate_client::v1::ErasureJob,
    dry_run: bool,
) -> Result<serde_json::Value> {
    let options = context.open_options();
    let engine = Arc::new(tidegate_sql::Engine::local(
        context.local.clone(),
        options.clone(),
    )?);
    let eraser = Eraser::new(
        engine.tables().await?,
        options.checkpoint_reader,
        options.mirror_probe,
    );
    eraser.refresh_views_with(&engine);
    Ok(eraser.erase(table, erasure, dry_run).await?.into_json())
}
