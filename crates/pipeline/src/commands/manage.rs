//! Creates and drops stored pipelines.

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineChange, PipelineEventKind as Kind};
use tidegate_server::stores::Address;

use crate::database::Release;
use crate::delta::is_location;
use crate::files::local_path;
use crate::host::Host;
use crate::report::{Failure, Report};
use crate::run::run_once;
use crate::spec::{PipelineSpec, Source};
use crate::{history, local, status};

/// Stores a pipeline, which the cluster then runs continuously. `by` names the client.
///
/// # Errors
/// `INVALID_SPEC`, `PERMISSION_DENIED` for a source that the node may not read, or `INVALID_ARGUMENT` if a
/// different pipeline has the name and `replace` is false.
pub async fn create(host: &Host, text: &str, replace: bool, by: Option<&str>) -> Result<()> {
    let spec = PipelineSpec::from_yaml(text)?;
    host.reject_foreground(spec.name())?;
    check_source(host, &spec)?;
    PipelineSpec::from_yaml(&spec.json)?;
    let state = host.sink.state().await?;
    let record = state.pipelines.get(spec.name());
    let event = match record.and_then(|record| record.definition.as_ref()) {
        None => Some((Kind::Created, "the pipeline file was stored")),
        Some(old) if *old != spec.json => Some((Kind::Replaced, "the pipeline file was replaced")),
        Some(_) => None,
    };
    let event = event.map(|(kind, text)| history::requested(host.now_ms(), kind, text, by));
    let define = PipelineChange::Define {
        definition: spec.json.clone(),
        replace,
    };
    let change = define.with(event.into_iter().collect());
    host.sink.change(spec.name(), change).await.map(drop)
}

/// Pauses or resumes a stored pipeline.
pub(crate) async fn set_paused(
    host: &Host,
    name: &str,
    is_paused: bool,
    by: Option<&str>,
) -> Result<()> {
    host.reject_foreground(name)?;
    let (kind, text) = match is_paused {
        true => (Kind::Paused, "the pipeline was paused"),
        false => (Kind::Resumed, "the pipeline was resumed"),
    };
    let event = history::requested(host.now_ms(), kind, text, by);
    let change = PipelineChange::SetPaused(is_paused).with(vec![event]);
    host.sink.change(name, change).await.map(drop)
}

/// Shows a stored pipeline as failed, for an error that cannot be saved in its checkpoint.
pub(crate) async fn report_failure(host: &Host, name: &str, epoch: u64, error: &Error) {
    let failure = Failure::from(error);
    let record = host.sink.local_state().pipelines.get(name).cloned();
    let known = record.and_then(|record| record.failure.as_deref().map(Failure::from));
    if known.is_some_and(|known| history::is_repeat(&known, &failure)) {
        return;
    }
    let event = Box::new(history::error(host.now_ms(), None, &failure));
    let change = PipelineChange::Fail { epoch, event };
    if let Err(error) = host.sink.change(name, change).await {
        tracing::warn!(pipeline = name, %error, "failed to save the pipeline's status");
    }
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
        create(host, text, true, None).await?;
    } else if let Some(definition) = earlier.definition.clone() {
        sink.change(
            name,
            PipelineChange::Define {
                definition,
                replace: true,
            },
        )
        .await?;
        let pause = earlier.pause.iter().map(|event| (**event).clone());
        let restore = PipelineChange::SetPaused(earlier.is_paused).with(pause.collect());
        sink.change(name, restore).await?;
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

/// The names of the pipelines that a node runs.
#[must_use]
pub fn stored_names(host: &Host) -> Vec<String> {
    let state = host.sink.local_state();
    status::stored(&state)
        .map(|(name, _)| name.clone())
        .collect()
}

/// Stops and removes a pipeline, with its replication slot if it has one. Its tables keep their rows and positions.
///
/// # Errors
/// `NOT_FOUND`, or an error of the source database, which says whether the pipeline was removed.
pub async fn remove(host: &Host, name: &str) -> Result<()> {
    host.reject_foreground(name)?;
    let record = host.sink.state().await?.pipelines.get(name).cloned();
    let release = Box::pin(Release::prepare(host, name, &record.unwrap_or_default())).await?;
    host.sink.change(name, PipelineChange::Drop).await?;
    local::withdraw(host.sink.tables().directory(), name)?;
    match release {
        Some(release) => Box::pin(release.finish(name)).await,
        None => Ok(()),
    }
}

/// Rejects a source that may not be read, before anything about it is stored. It need not exist yet.
pub(crate) fn check_source(host: &Host, spec: &PipelineSpec) -> Result<()> {
    let locations = match &spec.source {
        Source::Unspecified => return Err(Source::missing()),
        Source::Files(paths) => paths.as_slice(),
        Source::Delta(table) if is_location(table) => std::slice::from_ref(table),
        Source::Delta(_) | Source::Kafka(_) | Source::Database(_) => &[],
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
