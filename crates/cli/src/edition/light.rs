//! The build without SQL and pipelines.

use std::ffi::OsString;
use std::future::{Ready, ready};
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use tidegate_change::spec::SourceFormat;
use tidegate_change::stop::TableStop;
use tidegate_change::{BatchResult, Code, Error, ReadConsistency, Result, Warning};
use tidegate_engine::FeedPosition;
use tidegate_engine::data_directory::PIPELINES_DIRECTORY;
use tidegate_engine::lineage::VIEW_DEFINITION;
use tidegate_engine::views::ViewSurvey;
use tidegate_query::{Rows, Scan};
use tidegate_server::extension::Install;
use tidegate_server::{OpenOptions, Reader, TableEngine};

use crate::arguments::Command;
use crate::backend::ApplyRequest;
use crate::commands::table::Noun;
use crate::context::Context;

/// A node would store no pipelines and refresh no views, so [`admit`] lets none start.
pub(crate) const EXTENSIONS: &[Install] = &[];

/// The arguments of a command that only the full build has.
#[derive(Debug, Args)]
pub(crate) struct Unparsed {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    words: Vec<OsString>,
}

pub(crate) type Mirror = Unparsed;
pub(crate) type Pipeline = Unparsed;
pub(crate) type Sql = Unparsed;
pub(crate) type UpgradeArguments = Unparsed;

fn lacking(what: &str) -> Error {
    Error::new(Code::Unsupported, format!("{what} needs the full build, and this is the light one of `cargo demo`"))
        .with_hint("use `cargo run --bin tidegate --`, or install it with `cargo install --locked --path crates/cli`")
}

fn refuse<T>(what: &str) -> Ready<Result<T>> {
    ready(Err(lacking(what)))
}

/// Checks that this build can run a command.
pub(crate) fn admit(command: &Command) -> Result<()> {
    match command {
        Command::Serve(_) => Err(lacking("`serve`")),
        Command::Demo(demo) if demo.serve || demo.cluster => Err(lacking("a demo with nodes")),
        Command::Erase(_) => Err(lacking("`erase`")),
        Command::Table(Noun::Hide(_)) => Err(lacking("`table hide`")),
        _ => Ok(()),
    }
}

pub(crate) fn upgrade(_: &Context, _: UpgradeArguments) -> Ready<Result<()>> {
    refuse("`upgrade`")
}

pub(crate) fn mirror(_: &Context, _: Mirror) -> Ready<Result<()>> {
    refuse("`mirror`")
}

pub(crate) fn pipeline(_: &Context, _: Pipeline) -> Ready<Result<()>> {
    refuse("`pipeline`")
}

pub(crate) fn sql(_: &Context, _: Sql) -> Ready<Result<()>> {
    refuse("`sql`")
}

pub(crate) fn query(_: &Context, _: String) -> Ready<Result<Rows>> {
    refuse("a view's query")
}

pub(crate) fn hosts_pipelines(_: &Command) -> bool {
    false
}

pub(crate) fn with_hooks(options: OpenOptions) -> OpenOptions {
    options
}

/// A write must check what it does to pipelines and views, so a directory that has any is refused.
pub(crate) async fn check_writable(tables: &TableEngine) -> Result<()> {
    let (state, reader) = (tables.member().state(), tables.reader());
    if !state.pipelines.is_empty() {
        return Err(lacking("writing to a directory with pipelines"));
    }
    for table in state.tables.values().filter(|table| table.head.is_some()) {
        if reader
            .resolved(&table.name)
            .await?
            .spec
            .properties
            .contains_key(VIEW_DEFINITION)
        {
            return Err(lacking("writing to a directory with views"));
        }
    }
    Ok(())
}

pub(crate) async fn apply_feed(
    context: &Context,
    request: &ApplyRequest,
) -> Result<Option<BatchResult>> {
    let described = context.backend().describe_table(&request.table).await?;
    if described.spec.spec.source.format == SourceFormat::Delta {
        return Err(lacking("a Delta source"));
    }
    Ok(None)
}

pub(crate) fn pipeline_schema() -> Result<serde_json::Value> {
    Err(lacking("the schema of pipeline files"))
}

pub(crate) fn local_feed_position(_: &Path, _: &str, _: &str) -> Result<Option<FeedPosition>> {
    Err(lacking("a pipeline's position"))
}

pub(crate) fn local_stops(data: &Path, _: &str, _: &str) -> Result<Vec<TableStop>> {
    if data.join(PIPELINES_DIRECTORY).exists() {
        return Err(lacking("a pipeline's status"));
    }
    Ok(Vec::new())
}

pub(crate) fn view_survey(context: &Context, reader: Reader) -> ViewSurvey<'_> {
    let flows = |_: &str, _: &str| Err(lacking("a flow's position"));
    ViewSurvey::new(
        reader,
        Box::new(flows),
        Some(|_, _, _| Box::pin(refuse("a view's state"))),
        context.clock.now_ms(),
    )
}

/// [`check_writable`] has found no view.
pub(crate) fn modification_warning(_: TableEngine, _: &str) -> Ready<Result<Option<Warning>>> {
    ready(Ok(None))
}

/// [`check_writable`] has found no view and no pipeline.
pub(crate) fn dependents_warning(_: &Arc<TableEngine>, _: &str) -> Ready<Result<Option<String>>> {
    ready(Ok(None))
}

pub(crate) fn consistent_scan(
    _: &Context,
    _: &str,
    _: ReadConsistency,
) -> Ready<Result<(Scan, Vec<Warning>)>> {
    refuse("--consistency")
}

pub(crate) fn erase(
    _: &Context,
    _: &str,
    _: &tidegate_client::v1::ErasureJob,
    _: bool,
) -> Ready<Result<serde_json::Value>> {
    refuse("`erase`")
}
