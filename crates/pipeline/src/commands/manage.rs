//! Creates and drops stored pipelines.

use tidegate_change::{Code, Digest, Error, Result};
use tidegate_cluster::metadata::{PipelineChange, PipelineEventKind as Kind, PipelineRecord};
use tidegate_engine::stores::Address;
use tidegate_stream::checkpoint::published;
use tidegate_stream::host::Host;
use tidegate_stream::run::Report;
use tidegate_stream::session::backup::Backup;
use tidegate_stream::source::Cleanup;
use tidegate_stream::spec::{Content, StreamSpec, Unspecified, local_path};
use tidegate_stream::status;
use tidegate_stream::status::history;

use super::run::run_once;
use crate::saved::{definition, local, parse_head};
use crate::spec::{KINDS, PipelineSpec};

/// Stores a pipeline, which the cluster then runs continuously. `by` names the client.
///
/// # Errors
/// `INVALID_SPEC`, `PERMISSION_DENIED` for a source that the node may not read, or `INVALID_ARGUMENT` if a
/// different pipeline has the name and `replace` is false.
pub async fn create(host: &Host, text: &str, replace: bool, by: Option<&str>) -> Result<()> {
    store(host, text, replace, None, by).await
}

/// Like [`create`]. With a `basis`, it fails with `COMMIT_CONFLICT` unless that is the digest of the stored file.
pub(super) async fn store(
    host: &Host,
    text: &str,
    replace: bool,
    basis: Option<Digest>,
    by: Option<&str>,
) -> Result<()> {
    let spec = PipelineSpec::from_yaml(text)?;
    host.reject_foreground(spec.name())?;
    check_source(host, &spec)?;
    PipelineSpec::from_yaml(&spec.json)?;
    let state = host.sink.state().await?;
    let record = state.pipelines.get(spec.name());
    let earlier = record.and_then(|record| record.definition.as_deref());
    let definition = spec.definition(record.map(|record| &**record))?;
    let event = match earlier {
        None => Some((Kind::Created, "the pipeline file was stored")),
        Some(old) if old != definition => Some((Kind::Replaced, "the pipeline file was replaced")),
        Some(_) => None,
    };
    let event = event.map(|(kind, text)| history::requested(host.now_ms(), kind, text, by));
    let define = match basis {
        Some(basis) => PipelineChange::Redefine { definition, basis },
        None => PipelineChange::Define {
            definition,
            replace,
        },
    };
    let change = define.with(event.into_iter().collect());
    host.sink.change(spec.name(), change).await.map(drop)
}

/// How to start a pipeline that no node stores.
pub(crate) const HOW_TO_START: &str =
    "start it with `tidegate mirror --endpoint` or `tidegate pipeline create`";

/// Pauses or resumes a stored pipeline. A mirror that only commands run stays stopped.
pub(crate) async fn set_paused(
    host: &Host,
    name: &str,
    is_paused: bool,
    by: Option<&str>,
) -> Result<()> {
    host.reject_foreground(name)?;
    let record = super::record(host, name).await?;
    if record.definition.is_none() {
        if definition::is_mirror(host, name, &record) {
            return Ok(());
        }
        let message = format!("pipeline {name}: it is not stored, so no node runs it");
        return Err(Error::new(Code::NotFound, message).with_hint(HOW_TO_START));
    }
    let (kind, text) = match is_paused {
        true => (Kind::Paused, "the pipeline was paused"),
        false => (Kind::Resumed, "the pipeline was resumed"),
    };
    let event = history::requested(host.now_ms(), kind, text, by);
    let change = PipelineChange::SetPaused(is_paused).with(vec![event]);
    host.sink.change(name, change).await.map(drop)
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
/// `force` drops a mirror whose database is unreachable.
///
/// # Errors
/// `NOT_FOUND`, or an error of the source database, which says whether the pipeline was removed.
pub async fn remove(host: &Host, name: &str, force: bool) -> Result<()> {
    host.reject_foreground(name)?;
    let record = host.sink.state().await?.pipelines.get(name).cloned();
    let record = record.unwrap_or_default();
    let cleanups = prepare_release(host, name, &record, force).await?;
    host.sink.change(name, PipelineChange::Drop).await?;
    published::withdraw(host.sink.tables().directory(), name)?;
    let deleted = match parse_head(&record.checkpoint).map(|head| head.backup) {
        Ok(Some(number)) => Box::pin(Backup::of(host, name).delete(number)).await,
        // An unreadable checkpoint must not prevent the drop.
        Ok(None) | Err(_) => Ok(()),
    };
    // The slot is removed even if the lake is unreachable.
    for cleanup in cleanups {
        let cleaned = cleanup.await;
        // A cleanup that fails leaves a pipeline behind, which embedded mode lists only if it is published.
        if let Some(left) = host.sink.local_state().pipelines.get(name) {
            local::mark_running(host, &local::spec_of(host, name, left)?)?;
        }
        cleaned?;
    }
    deleted.map_err(|e| {
        e.context(format!(
            "pipeline {name} was dropped, but the backup of its checkpoint remains"
        ))
    })
}

/// Asks every kind of source what it must remove once the pipeline is dropped.
async fn prepare_release(
    host: &Host,
    name: &str,
    record: &PipelineRecord,
    force: bool,
) -> Result<Vec<Cleanup>> {
    // An unreadable checkpoint must not prevent the drop.
    let Ok(head) = parse_head(&record.checkpoint) else {
        return Ok(Vec::new());
    };
    // A source that needs the file reports that it is missing.
    let spec = local::spec_of(host, name, record).ok();
    let mut cleanups = Vec::new();
    for kind in &KINDS {
        cleanups.extend((kind.release)(host, name, &head, spec.as_ref(), force).await?);
    }
    Ok(cleanups)
}

/// Rejects a source that may not be read, before anything about it is stored. It need not exist yet.
pub(crate) fn check_source(host: &Host, spec: &StreamSpec) -> Result<()> {
    if spec.source.content() == Content::Unspecified {
        return Err(Unspecified::error());
    }
    for location in spec.source.locations() {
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
