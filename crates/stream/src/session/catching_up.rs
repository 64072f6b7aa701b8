//! Lets one flow wait until another has applied all input that existed when the wait began.
//!
//! The two may run on different nodes, so they use the numbered requests of a pipeline's record. A flow reads the latest
//! number before it looks for input, and answers that number once it has applied all that it found.

use std::time::Duration;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{CommitRequests, PipelineChange};

use super::Session;
use crate::host::{FLOW_PREFIX, Host, sleep};

/// After this time, the waiting flow reports an error, and tries again.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Session {
    /// The requests so far. Call it before looking for input, and pass the result to [`Self::note_caught_up`].
    #[must_use]
    pub fn catch_up_requests(&self) -> Option<CommitRequests> {
        let state = self.host.sink.local_state();
        state.pipelines.get(self.spec.name())?.commit_requests
    }

    /// Answers those requests, if this is a flow that keeps running and has no error.
    pub async fn note_caught_up(&mut self, requests: Option<CommitRequests>) -> Result<()> {
        let is_wanted = requests.is_none_or(|requests| requests.is_open(requests.made));
        let is_flow = self.spec.name().starts_with(FLOW_PREFIX) && !self.options.once;
        let has_failed = || {
            self.checkpoint
                .tables
                .values()
                .any(|table| table.error.is_some())
        };
        if is_wanted && is_flow && !has_failed() {
            let change = PipelineChange::SetPacing {
                epoch: self.epoch,
                answered: Some(requests.unwrap_or_default().made),
            };
            self.host.sink.change(self.spec.name(), change).await?;
        }
        Ok(())
    }
}

impl Host {
    /// Waits until a flow has applied all input that it has now. One that was dropped has none.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` if it is paused, or takes too long.
    pub async fn await_flow(&self, flow: &str) -> Result<()> {
        let deadline = self.elapsed() + WAIT_MAX;
        let mut state = self.sink.state().await?;

        // The numbers start again with each run, which has its own epoch.
        let mut asked = None;
        while let Some(record) = state.pipelines.get(flow) {
            let current = asked.filter(|(epoch, _)| *epoch == record.epoch);
            match (record.commit_requests, current) {
                (Some(requests), Some((_, number))) if requests.answered >= number => break,
                (Some(requests), None) => {
                    self.sink
                        .change(flow, PipelineChange::RequestCommit)
                        .await?;
                    let after = self.sink.local_state();
                    let made = after
                        .pipelines
                        .get(flow)
                        .and_then(|record| record.commit_requests);
                    asked = Some((
                        record.epoch,
                        made.unwrap_or(requests).made.max(requests.made + 1),
                    ));
                }
                _ => {}
            }

            if record.is_paused || self.elapsed() >= deadline {
                let cause = if record.is_paused {
                    "is paused"
                } else {
                    "has not caught up"
                };
                let message = format!(
                    "the flow waits for pipeline {flow}, which fills a table that it joins and {cause}"
                );
                return Err(Error::new(Code::SourceNotReady, message).with_hint(format!(
                    "check `tidegate pipeline status {flow}`; this flow continues after that one"
                )));
            }
            sleep(POLL_INTERVAL).await;
            state = self.sink.local_state();
        }
        Ok(())
    }
}
