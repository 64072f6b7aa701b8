//! What decides a writer's place in the order of submission.

use tidegate_change::Result;

use crate::cancellation::Cancellation;
use crate::coordinator::JobRun;
use crate::metadata::{Arrival, JobNumber};

/// The job that a writer works for, and the place that it keeps. By default, each write takes a new place.
#[derive(Clone, Debug, Default)]
pub struct WriterContext {
    run: Option<JobRun>,
    arrival: Option<Arrival>,
    /// Stops the SQL statement that the writer works for.
    statement: Option<Cancellation>,
}

impl WriterContext {
    /// Creates the context of a run. Its attempts belong to the job, and have the job's place.
    #[must_use]
    pub fn of_job(run: JobRun) -> Self {
        Self {
            arrival: Some(Arrival::of_job(run.job)),
            run: Some(run),
            statement: None,
        }
    }

    /// The same context, whose batches and maintenance stop with a statement.
    #[must_use]
    pub fn for_statement(&self, cancellation: Cancellation) -> Self {
        Self {
            statement: Some(cancellation),
            ..self.clone()
        }
    }

    /// The statement's cancellation, or a new one if there is no statement.
    #[must_use]
    pub fn statement_cancellation(&self) -> Cancellation {
        self.statement.clone().unwrap_or_default()
    }

    /// The run that the writer works for.
    #[must_use]
    pub fn run(&self) -> Option<&JobRun> {
        self.run.as_ref()
    }

    /// The cancellation of the run, or else that of the statement.
    #[must_use]
    pub fn cancellation(&self) -> Cancellation {
        self.run()
            .map(|run| run.cancellation.clone())
            .unwrap_or_else(|| self.statement_cancellation())
    }

    pub(crate) fn job(&self) -> Option<JobNumber> {
        self.run().map(|run| run.job)
    }

    pub(super) fn arrival(&self) -> Option<Arrival> {
        self.arrival
    }

    pub(super) fn with_arrival(&self, arrival: Arrival) -> Self {
        Self {
            arrival: Some(arrival),
            ..self.clone()
        }
    }

    /// Runs work that may be dropped, until the run is stopped.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.cancellation().guard(work).await
    }
}
