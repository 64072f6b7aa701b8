//! What goes into a run of a pipeline, and what comes out of it: options, progress events and the report.

mod activity;
mod deliveries;
mod messages;
mod report;

use std::fmt;
use std::sync::Arc;

use tidegate_change::{BatchResult, Digest};
use tidegate_cluster::Cancellation;

pub use activity::Activity;
pub use deliveries::{Deliveries, DeliveryOutcome};
pub use report::{Failure, Report, TableReport};

/// Progress of a run.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// One batch was committed to these tables.
    Committed(&'a [BatchResult]),
    /// A table or the source failed, and the run continues.
    Failed(&'a Failure),
    /// Input was left for later.
    Notice(&'a str),
    /// A step of a long operation, such as a copy.
    Progress(&'a str),
    /// A lasting warning was raised outside a batch.
    Warned(&'a str),
}

/// Receives the progress of a run.
pub type Observer = Arc<dyn Fn(Event<'_>) + Send + Sync>;

/// How to run a pipeline.
#[derive(Clone, Default)]
pub struct RunOptions {
    /// Stop after the input that exists at the start.
    pub once: bool,
    /// Whether a single run applies all its files, including those that it has applied before.
    pub force: bool,
    /// Whether a single run of a mirror neither verifies nor repairs, because its caller compares the tables.
    pub skips_verification: bool,
    /// Stops the run after the current batch.
    pub stop: Cancellation,
    /// Receives progress. Without it, failures are logged.
    pub observer: Option<Observer>,
    /// Digest of the stored definition, for a pipeline that the cluster runs. It retries after any error.
    pub definition: Option<Digest>,
    /// Counts the triggers and the time of the batches.
    pub activity: Activity,
    /// The results of sending alerts, for the checkpoint's warnings.
    pub deliveries: Deliveries,
}

impl RunOptions {
    /// Passes the progress of a pipeline to the observer, or logs it.
    pub(crate) fn notify(&self, pipeline: &str, event: Event<'_>) {
        if let Event::Committed(results) = event {
            self.activity.note_batch(results);
        }
        match (&self.observer, event) {
            (Some(observer), _) => observer(event),
            (None, Event::Failed(error)) => tracing::warn!(pipeline, %error, "pipeline error"),
            (None, Event::Notice(text) | Event::Warned(text)) => tracing::warn!(pipeline, "{text}"),
            (None, Event::Progress(text)) => tracing::info!(pipeline, "{text}"),
            (None, Event::Committed(_)) => {}
        }
    }
}

impl fmt::Debug for RunOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunOptions")
            .field("once", &self.once)
            .finish_non_exhaustive()
    }
}
