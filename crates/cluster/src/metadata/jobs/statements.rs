//! The jobs of SQL statements, which let any node list, stop or join a statement.
//!
//! Only the node that received a statement has its text and its caller, so no other node takes it over. Its commits do not carry
//! the job either. A cancellation therefore only asks the owner to stop, and the owner records what really happened.

use std::sync::Arc;

use tidegate_change::{Code, Error};

use super::{Job, JobFailure, JobNumber, JobOutcome, JobRequest, JobType, Jobs};
use crate::metadata::State;

impl JobRequest {
    /// The `work` of a statement. The token tells two runs with the same id apart.
    #[must_use]
    pub fn statement_work(keywords: &str, token: u64) -> String {
        format!("{keywords}:{token:016x}")
    }
}

impl Job {
    /// Whether it is the job of a SQL statement.
    #[must_use]
    pub fn is_statement(&self) -> bool {
        self.request.kind == JobType::Statement
    }

    /// The leading keywords of a statement, such as `INSERT`.
    #[must_use]
    pub fn statement_keywords(&self) -> Option<&str> {
        let (keywords, _) = self.request.work.split_once(':')?;
        self.is_statement().then_some(keywords)
    }

    /// The result with which a retry of the statement is answered. Without one, a retry runs again.
    #[must_use]
    pub fn statement_result(&self) -> Option<&str> {
        match self.outcome() {
            Some(JobOutcome::Succeeded(result)) if self.is_statement() && !result.is_empty() => {
                Some(result)
            }
            _ => None,
        }
    }

    /// Whether lists show it. They omit the statements that have succeeded and left no result, such as queries.
    #[must_use]
    pub fn is_listed(&self) -> bool {
        let has_succeeded = matches!(self.outcome(), Some(JobOutcome::Succeeded(_)));
        !self.is_statement() || !has_succeeded || self.statement_result().is_some()
    }

    /// Whether a live coordinator owns it.
    #[must_use]
    pub fn has_live_owner(&self, state: &State) -> bool {
        self.owner.is_some_and(|owner| state.is_current(&owner))
    }

    /// The part of its id that the writes of one script share.
    fn script(&self) -> Option<&str> {
        let script = self.request.id.split('#').next();
        script.filter(|_| self.statement_result().is_some())
    }
}

impl Jobs {
    /// Forgets a finished job, together with the other writes of its script.
    ///
    /// If only the first write of `DROP TABLE t; CREATE TABLE t AS ...` were forgotten, a retry would drop the table and skip
    /// its creation.
    pub(super) fn forget(&mut self, position: usize) {
        let forgotten = self.finished.remove(position);
        if let Some(script) = forgotten.as_deref().and_then(Job::script) {
            self.finished.retain(|job| job.script() != Some(script));
        }
    }
}

/// The earlier job that stands for a submitted statement; None if the statement must run.
pub(super) fn earlier_job(state: &mut State, request: &JobRequest) -> Option<JobNumber> {
    let known = Arc::clone(state.jobs.named(&request.id)?);
    if !known.is_statement() || known.request.work == request.work {
        return Some(known.number);
    }
    if known.end.is_some() {
        return known.statement_result().map(|_| known.number);
    }
    if known.has_live_owner(state) {
        return Some(known.number);
    }
    finish_lost(state, known.number, request.submitted_ms);
    None
}

/// Finishes a statement whose node is gone.
pub(super) fn finish_lost(state: &mut State, job: JobNumber, now_ms: i64) {
    let message = "the node of the statement was lost, and may have committed it";
    let error = Error::new(Code::OutcomeUnknown, message)
        .with_hint("run it again with its retry id, or else check the table's history first");
    let outcome = JobOutcome::Failed(JobFailure::of(&error));
    Arc::make_mut(&mut state.jobs).finish(job, outcome, now_ms);
}
