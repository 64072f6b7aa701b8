//! Creates and drops stored pipelines.

use tidegate_change::{Code, Result};
use tidegate_cluster::metadata::PipelineChange;
use tidegate_server::stores::Address;

use crate::delta::is_location;
use crate::files::local_path;
use crate::host::Host;
use crate::report::Report;
use crate::run::run_once;
use crate::spec::{PipelineSpec, Source};
use crate::status;

/// Stores a pipeline, which the cluster's leader then runs continuously.
///
/// # Errors
/// `INVALID_SPEC`, `PERMISSION_DENIED` for a source that the node may not read, or `INVALID_ARGUMENT` if a
/// different pipeline has the name and `replace` is false.
pub async fn create(host: &Host, text: &str, replace: bool) -> Result<()> {
    let spec = PipelineSpec::from_yaml(text)?;
    check_source(host, &spec)?;
    // Stored as JSON, without the comments, which might contain secrets.
    let document: serde_json::Value =
        tidegate_change::yaml::read("the pipeline file", Code::InvalidSpec, text)?;
    let definition = document.to_string();
    PipelineSpec::from_yaml(&definition)?;
    host.sink
        .change(
            spec.name(),
            PipelineChange::Define {
                definition,
                replace,
            },
        )
        .await
        .map(drop)
}

/// Processes the input that is new, then stores the pipeline in place of any of the same name.
///
/// # Errors
/// As for [`create`], or the first failure of the run. An earlier definition is then restored.
pub async fn create_caught_up(host: &Host, text: &str) -> Result<Report> {
    let spec = PipelineSpec::from_yaml(text)?;
    let (sink, name) = (&host.sink, spec.name());
    let earlier = sink
        .state()
        .await?
        .pipelines
        .get(name)
        .cloned()
        .unwrap_or_default();
    sink.change(name, PipelineChange::Undefine).await?;
    let report = run_once(host, &spec)
        .await
        .and_then(|report| report.check().map(|()| report));
    if report.is_ok() {
        create(host, text, true).await?;
    } else if let Some(definition) = earlier.definition.clone() {
        sink.change(
            name,
            PipelineChange::Define {
                definition,
                replace: true,
            },
        )
        .await?;
        sink.change(name, PipelineChange::SetPaused(earlier.is_paused))
            .await?;
    }
    report
}

/// The names of all pipelines that are stored or have a checkpoint.
///
/// # Errors
/// `NOT_LEADER` without a quorum.
pub async fn names(host: &Host) -> Result<Vec<String>> {
    Ok(host.sink.state().await?.pipelines.keys().cloned().collect())
}

/// Stops and removes a pipeline. Its tables keep their rows and positions.
///
/// # Errors
/// `NOT_FOUND`.
pub async fn remove(host: &Host, name: &str) -> Result<()> {
    host.sink.change(name, PipelineChange::Drop).await?;
    status::withdraw(host.sink.tables().directory(), name)
}

/// Rejects a source that may not be read, before anything about it is stored. It need not exist yet.
pub(crate) fn check_source(host: &Host, spec: &PipelineSpec) -> Result<()> {
    let locations = match &spec.source {
        Source::Unspecified => return Err(Source::missing()),
        Source::Files(paths) => paths.as_slice(),
        Source::Delta(table) if is_location(table) => std::slice::from_ref(table),
        Source::Delta(_) | Source::Kafka(_) => &[],
    };
    for location in locations {
        if Address::is_one(location)
            || (location.contains("://") && !location.starts_with("file://"))
        {
            host.sink.source_address(location)?;
        } else if let Err(error) = host.sink.source_path(local_path(location))
            && error.code() != Code::NotFound
        {
            return Err(error);
        }
    }
    Ok(())
}
