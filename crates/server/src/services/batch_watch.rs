//! Streams the status of a batch.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tidegate_change::{Code, Error};
use tidegate_rpc::batch::error_message;
use tidegate_rpc::status::status_of;
use tidegate_rpc::v1;
use tonic::metadata::MetadataMap;

use super::Answers;
use crate::jobs::status;
use crate::jobs::submitted::{Submitted, batch_of};
use crate::serving::Serving;

/// Time between two reports of progress.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// A batch as it is reported to a caller that stops waiting for it. Its job continues.
pub(super) fn interrupted(batch: v1::Batch, error: Error) -> v1::Batch {
    v1::Batch {
        state: v1::BatchState::Failed.into(),
        error: Some(error_message(&Arc::new(error))),
        progress: None,
        ..batch
    }
}

/// The batch at once and whenever it changes, until it finishes or the node stops. With `ends_at_outage`, the last message
/// has the error of an outage that holds it up.
pub(super) fn watch(
    serving: Serving,
    submitted: Submitted,
    ends_at_outage: bool,
) -> Answers<v1::WatchBatchResponse> {
    let changes = changes(serving.clone(), submitted.clone());
    let job = match submitted {
        Submitted::Job(job) if ends_at_outage => job,
        _ => return changes,
    };
    let outage = async move {
        let error = status::outage_error(&serving, &job).await;
        let member = serving.embedded.member();
        let summary = member.with_state(|state| status::summary(state, &job));
        interrupted(batch_of(summary), error)
    };
    let waiting = Some((changes, Box::pin(outage)));
    let messages = futures::stream::unfold(waiting, |waiting| async move {
        let (mut changes, mut outage) = waiting?;
        tokio::select! {
            biased;
            change = changes.next() => Some((change?, Some((changes, outage)))),
            batch = &mut outage => Some((Ok(v1::WatchBatchResponse { batch: Some(batch) }), None)),
        }
    });
    messages.boxed()
}

fn changes(serving: Serving, submitted: Submitted) -> Answers<v1::WatchBatchResponse> {
    let next = move |state: Option<(Submitted, Option<v1::Batch>)>| {
        let serving = serving.clone();
        async move {
            let (mut submitted, sent) = state?;
            loop {
                if sent.is_some()
                    && !submitted.ends_within(&serving, WATCH_INTERVAL).await
                    && serving.is_stopping()
                {
                    return Some((Err(status_of(&Serving::stopping())), None));
                }
                let metadata = MetadataMap::new();
                let described = Box::pin(submitted.describe(&serving, &metadata));
                let batch = match serving.unless_cut_off(Code::Unavailable, described).await {
                    Ok(batch) => batch,
                    Err(error) => return Some((Err(status_of(&error)), None)),
                };
                if Some(&batch) != sent.as_ref() {
                    let is_running = batch.state() == v1::BatchState::Running;
                    let rest = is_running.then(|| (submitted, Some(batch.clone())));
                    return Some((Ok(v1::WatchBatchResponse { batch: Some(batch) }), rest));
                }
            }
        }
    };
    futures::stream::unfold(Some((submitted, None)), next).boxed()
}
