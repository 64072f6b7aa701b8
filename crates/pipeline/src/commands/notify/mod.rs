//! Posts a pipeline's problems to the webhook under `notify`.
//!
//! A separate task reads the saved status, so notifications work for every source and never delay a batch.

mod alerts;
mod message;
mod webhook;

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::PipelineEventKind;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::published::{read_alerts, write_alerts};
use tidegate_stream::host::{Host, backoff, blocking, sleep};
use tidegate_stream::run::{DeliveryOutcome, Event, Failure, RunOptions};
use tidegate_stream::spec::{NotifySpec, StreamSpec};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use self::alerts::{Alert, Kind, Tracker};
use self::webhook::Undelivered;
use super::checkpoint_edit::edit_after_run;
use crate::derived::states::add_views;
use crate::saved::retention::RetentionProbe;
use crate::saved::status_of;
use crate::spec::PipelineSpec;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Reading the status takes time for each table, so the interval grows with their number.
const POLL_INTERVAL_PER_TABLE_MS: u64 = 3;
/// The retries of a run's last message delay its exit, so they are few, and it does not wait long for one.
const LAST_RETRIES_MAX: u32 = 2;
const LAST_WAIT_MAX: Duration = Duration::from_secs(30);

/// Posts a test message to a pipeline's webhook.
///
/// # Errors
/// `INVALID_SPEC` without `notify`, an error of the secret, or `IO` if the webhook does not accept the message.
pub async fn send_test_alert(spec: &PipelineSpec) -> Result<()> {
    let Some(notify) = &spec.notify else {
        let text = format!("pipeline {}: it has no webhook", spec.name());
        return Err(Error::new(Code::InvalidSpec, text)
            .with_hint("add `notify: {url: 'env:WEBHOOK_URL'}` to its file"));
    };
    let body = message::of_test(notify.format, spec.name());
    webhook::post(&notify.url, &body)
        .await
        .map_err(|failed| failed.error)
}

/// Sends a pipeline's notifications while `work` runs it, and a last one when that ends.
pub(crate) fn during<T: Send + 'static>(
    host: &Host,
    spec: &StreamSpec,
    options: RunOptions,
    work: BoxFuture<'static, Result<T>>,
) -> BoxFuture<'static, Result<T>> {
    let Some(notify) = spec.notify.clone() else {
        return work;
    };
    let mut notifier = Notifier {
        host: host.clone(),
        name: spec.name().to_owned(),
        spec: notify,
        options,
        tracker: Tracker::default(),
        retention: RetentionProbe::new(host.clone()),
        events_until_ms: host.now_ms(),
        poll_interval: POLL_INTERVAL,
        failures: 0,
    };
    async move {
        if let Err(error) = notifier.start().await {
            notifier.warn(&error);
        }
        let (end, ended) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(notifier.run(ended));
        let outcome = work.await;
        let code = outcome.as_ref().err().map(Error::code);
        if end.send(code).is_err() || task.join_next().await.is_some_and(|joined| joined.is_err()) {
            tracing::warn!("the task that sends notifications panicked");
        }
        outcome
    }
    .boxed()
}

struct Notifier {
    host: Host,
    name: String,
    spec: NotifySpec,
    options: RunOptions,
    tracker: Tracker,
    retention: RetentionProbe,
    /// The time of the latest event that was read.
    events_until_ms: i64,
    poll_interval: Duration,
    /// Consecutive failures to send.
    failures: u32,
}

impl Notifier {
    /// Continues from the alerts of earlier runs, and checks the secret before it is needed.
    async fn start(&mut self) -> Result<()> {
        let delivered = match read_alerts(&self.host, &self.name)?.as_str() {
            "" => Vec::new(),
            json => serde_json::from_str(json)
                .map_err(|e| Error::corrupt("invalid file of delivered alerts").with_source(e))?,
        };
        let status = self.status().await?.unwrap_or_default();
        self.tracker = Tracker::new(delivered, &status, &self.spec);
        webhook::read_url(&self.spec.url)
            .map(drop)
            .inspect_err(|error| self.report_failure(error))
    }

    /// `ended` yields the code of the error that ended the run, if any.
    async fn run(mut self, mut ended: oneshot::Receiver<Option<Code>>) {
        let mut next_message = Duration::ZERO;
        let code = loop {
            tokio::select! {
                code = &mut ended => break code.unwrap_or_default(),
                () = sleep(self.poll_interval) => {}
            }
            let may_send = self.host.elapsed() >= next_message;
            match self.update(None, may_send).await {
                Ok(false) => {}
                Ok(true) => next_message = self.host.elapsed() + self.spec.interval,
                Err(failed) => {
                    if self.failures == 0 {
                        self.warn(&failed.error);
                    }
                    self.failures = self.failures.saturating_add(1);
                    let wait = backoff(self.failures).max(failed.retry_after.unwrap_or_default());
                    next_message = self.host.elapsed() + wait;
                }
            }
        };
        let code = code.filter(|code| !code.is_interruption());
        if let Err(error) = Box::pin(self.send_last(code)).await {
            self.warn(&error);
        }
        if let Err(error) = Box::pin(self.save_outcome()).await {
            self.warn(&error);
        }
    }

    /// Sends what remains when the run ends. A request to stop ends the retries.
    async fn send_last(&mut self, fatal: Option<Code>) -> Result<()> {
        let mut retries = 0;
        while let Err(failed) = self.update(fatal, true).await {
            retries += 1;
            let wait = failed
                .retry_after
                .filter(|wait| retries <= LAST_RETRIES_MAX && *wait <= LAST_WAIT_MAX);
            let Some(wait) = wait else {
                return Err(failed.error);
            };
            let waiting = sleep(wait.max(backoff(retries))).map(Ok);
            if self.options.stop.guard(waiting).await.is_err() {
                return Err(failed.error);
            }
        }
        Ok(())
    }

    /// Stores the outcome that came after a command's last save. A stored pipeline's next run sends the message again.
    async fn save_outcome(&self) -> Result<()> {
        let deliveries = &self.options.deliveries;
        let epoch = deliveries
            .epoch()
            .filter(|_| self.options.definition.is_none());
        let Some((outcome, epoch)) = deliveries.unsaved().zip(epoch) else {
            return Ok(());
        };
        edit_after_run(&self.host, &self.name, epoch, |checkpoint| {
            outcome.apply(&mut checkpoint.warnings, self.host.now_ms());
        })
        .await
    }

    fn report_failure(&self, error: &Error) {
        let reason = Failure::from(error).message;
        self.options
            .deliveries
            .report(DeliveryOutcome::Failed(reason));
    }

    /// Reads the status, and sends what has changed if it may. Returns whether it sent a message.
    async fn update(&mut self, fatal: Option<Code>, may_send: bool) -> Result<bool, Undelivered> {
        match self.status().await {
            Ok(Some(mut status)) => {
                self.retention.complete(&mut status).await;
                let tables =
                    status.tables.len().max(status.source_tables.len()) + status.views.len();
                self.poll_interval = POLL_INTERVAL
                    + Duration::from_millis(POLL_INTERVAL_PER_TABLE_MS * tables as u64);
                self.tracker.observe(&status, &self.spec);
            }
            // The run may have failed before it saved anything, or because its checkpoint is unreadable.
            _ if fatal.is_some() => {}
            Ok(None) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        if let Some(has_failed) = self.host.pending_views.has_failed() {
            self.tracker.observe_declarations(has_failed);
        }
        let mut others = self.new_differences();
        others.extend(fatal.map(|code| Alert::failure(None, &code.to_string())));
        self.tracker.raise(others);
        let Some(changes) = self.tracker.changes().filter(|_| may_send) else {
            return Ok(false);
        };
        let body = message::of_changes(self.spec.format, &self.name, &changes);
        webhook::post(&self.spec.url, &body)
            .await
            .inspect_err(|failed| self.report_failure(&failed.error))?;
        self.options.deliveries.report(DeliveryOutcome::Delivered);
        tracing::debug!(
            pipeline = self.name,
            raised = changes.raised.len(),
            resolved = changes.resolved.len(),
            "sent a notification"
        );
        self.failures = 0;
        let open = serde_json::json!(self.tracker.confirm()).to_string();
        write_alerts(&self.host, &self.name, &open)?;
        Ok(true)
    }

    /// None before the pipeline's first claim, and after it was dropped.
    async fn status(&self) -> Result<Option<v1::Pipeline>> {
        let host = self.host.clone();
        let name = self.name.clone();
        let has_saved = self.options.deliveries.epoch().is_some();
        let mut status = blocking(move || {
            let Some(record) = host.sink.local_state().pipelines.get(&name).cloned() else {
                return Ok(None);
            };
            let mut status = status_of(&host, &name, &record)?;
            status.set_owner_view(has_saved);
            Ok(Some(status.summary(host.now_ms())))
        })
        .await?;
        if let Some(status) = &mut status {
            add_views(&self.host, status).boxed().await;
        }
        Ok(status)
    }

    /// The differences since the last call. They are read from the events, because a repair may already have ended them.
    fn new_differences(&mut self) -> Vec<Alert> {
        let state = self.host.sink.local_state();
        let events = state
            .pipelines
            .get(&self.name)
            .into_iter()
            .flat_map(|record| record.history.events());
        let since_ms = self.events_until_ms;
        let code = Some(Code::TableDiffers.to_string());
        let mut alerts = Vec::new();
        for event in events {
            if event.kind == PipelineEventKind::Verify
                && event.code == code
                && event.time_ms > since_ms
            {
                self.events_until_ms = self.events_until_ms.max(event.time_ms);
                alerts.push(Alert::new(
                    Kind::TableDiffers,
                    event.table.as_deref(),
                    event.message.clone(),
                ));
            }
        }
        alerts
    }

    fn warn(&self, error: &Error) {
        let text = format!("notify: {}", Failure::from(error).message);
        match &self.options.observer {
            Some(observer) => observer(Event::Notice(&text)),
            None => tracing::warn!(pipeline = self.name, "{text}"),
        }
    }
}
