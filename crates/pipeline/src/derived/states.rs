//! Shows the state of the views over a pipeline's tables in its status, its events and its log.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use tidegate_change::view::ViewStatus;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_cluster::metadata::{PipelineChange, PipelineEvent, PipelineEventKind};
use tidegate_engine::Reader;
use tidegate_engine::runtime::within;
use tidegate_engine::views::{PlanCheck, ViewList, ViewSurvey};
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::parts::of_table;
use tidegate_stream::checkpoint::published::publish_history;
use tidegate_stream::host::{Host, sleep};
use tidegate_stream::run::{Event, RunOptions};

use super::{local_feed_position, notify};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A pipeline's own status and alerts must not wait for a lake that does not respond.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds the size of a Raft entry.
const EVENTS_MAX: usize = 250;

async fn views_over(host: &Host, pipeline: &str) -> ViewList {
    let unread = ViewList {
        views: Vec::new(),
        has_unread: true,
    };
    let Some(record) = host.sink.local_state().pipelines.get(pipeline).cloned() else {
        return unread;
    };
    let is_target = |table: &str| !of_table(record.parts.saved(), table).is_empty();
    let mut survey = host.sink.tables().view_survey();
    within(READ_TIMEOUT, survey.list(Some(&is_target)))
        .await
        .unwrap_or(unread)
}

fn show(pipeline: &mut v1::Pipeline, list: ViewList) {
    pipeline.views = list.views.into_iter().map(Into::into).collect();
    pipeline.has_unread_views = list.has_unread;
}

pub(crate) async fn add_views(host: &Host, pipeline: &mut v1::Pipeline) {
    let list = views_over(host, &pipeline.name).await;
    show(pipeline, list);
}

/// Reads the status of views in a local data directory. Takes no lock.
#[must_use]
pub fn local_view_survey(
    data: &Path,
    reader: Reader,
    plan_check: PlanCheck,
    now_ms: i64,
) -> ViewSurvey<'_> {
    let flows = move |pipeline: &str, table: &str| {
        let position = local_feed_position(data, pipeline, table)?;
        Ok(position.map(|position| (position.source, position.next_version)))
    };
    ViewSurvey::new(reader, Box::new(flows), Some(plan_check), now_ms)
}

/// Adds its views to the status of a pipeline in a local data directory. Takes no lock.
pub async fn add_local_views(
    data: &Path,
    reader: Reader,
    plan_check: PlanCheck,
    pipeline: &mut v1::Pipeline,
    now_ms: i64,
) {
    let targets = BTreeSet::from_iter(pipeline.tables.iter().map(|table| table.table.clone()));
    let is_target = |table: &str| targets.contains(table);
    let list = local_view_survey(data, reader, plan_check, now_ms)
        .list(Some(&is_target))
        .await;
    show(pipeline, list);
}

/// The failures that began, changed or ended. `failing` has the error code of each view that was failing.
fn transitions(
    failing: &BTreeMap<String, String>,
    list: &ViewList,
    now_ms: i64,
) -> Vec<PipelineEvent> {
    let event = |view: &str, message: &str| PipelineEvent {
        table: Some(view.to_owned()),
        ..PipelineEvent::new(now_ms, PipelineEventKind::View, message)
    };
    let views: BTreeMap<_, &ViewStatus> =
        list.views.iter().map(|view| (&view.name, view)).collect();
    let mut events = Vec::new();
    for view in views.values() {
        if view.state.is_failing() && view.code.as_ref() != failing.get(&view.name) {
            events.push(PipelineEvent {
                code: view.code.clone(),
                hint: view.hint.clone(),
                ..event(&view.name, &view.to_string())
            });
        }
    }
    for name in failing.keys() {
        let outcome = match views.get(name) {
            Some(view) if view.is_known() && !view.state.is_failing() => "recovered",
            None if !list.has_unread => "was dropped, or no longer reads the pipeline's tables",
            _ => continue,
        };
        events.push(event(name, &format!("view {name}: {outcome}")));
    }
    events
}

/// Adds what has changed to the pipeline's events, and returns the views. The next call repeats what failed.
pub(crate) async fn record(host: &Host, pipeline: &str) -> ViewList {
    let list = views_over(host, pipeline).await;
    if let Err(error) = Box::pin(save_events(host, pipeline, &list)).await {
        tracing::info!(pipeline, %error, "failed to save the events about views");
    }
    list
}

async fn save_events(host: &Host, pipeline: &str, list: &ViewList) -> Result<()> {
    let state = host.sink.local_state();
    let Some(record) = state.pipelines.get(pipeline) else {
        return Ok(());
    };
    let events = transitions(record.history.failing_views(), list, host.now_ms());
    for events in events.chunks(EVENTS_MAX) {
        host.sink
            .change(pipeline, PipelineChange::Note.with(events.to_vec()))
            .await?;
        publish_history(host, pipeline)?;
    }
    Ok(())
}

/// Records and logs failures until it is dropped with the run. Each run logs those that it finds at its start.
pub(crate) async fn watch(host: &Host, pipeline: &str, options: &RunOptions) -> Infallible {
    let mut logged = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let list = record(host, pipeline).await;
        for event in transitions(&logged, &list, host.now_ms()) {
            let view = event.table.unwrap_or_default();
            if let Some(code) = event.code {
                let warning = Warning::new(WarningCode::ViewFailed, event.message);
                notify(options, Event::Warned(&warning.to_string()));
                logged.insert(view, code);
            } else {
                notify(options, Event::Progress(&event.message));
                logged.remove(&view);
            }
        }
    }
}
