//! What an unfinished job waits for, as far as the replicated state shows. Pure.

use tidegate_apply::job::{ActivityReport, WaitCause};
use tidegate_cluster::metadata::{
    Arrival, CommitKind, Job, JobNumber, JobOutage, JobType, NodeId, Passage, State, TableId,
    WriterPlace,
};

/// Why a job is not making progress.
#[derive(Debug)]
pub(crate) enum Wait<'a> {
    /// Its coordinator has stopped, and no other has claimed it yet.
    Coordinator,
    /// The job at the head of its queue, or another that must finish first.
    EarlierJob(&'a Job),
    /// The end of an outage.
    Outage(&'a JobOutage),
    /// Another writer of its table: the job, if it is one, and its node.
    Table(Option<&'a Job>, NodeId),
}

impl<'a> Wait<'a> {
    /// The values of [`Self::reason`].
    pub(crate) const REASONS: [&'static str; 4] = ["coordinator", "job", "outage", "table"];

    /// None if the job is running or has finished.
    pub(crate) fn of(state: &'a State, job: JobNumber) -> Option<Self> {
        let job = state.jobs.active(job)?;
        if let Some(earlier) = state.jobs.first_before(job) {
            return Some(Self::EarlierJob(earlier));
        }
        if !job.owner.is_some_and(|owner| state.is_current(&owner)) {
            return Some(Self::Coordinator);
        }
        if let Some(outage) = &job.outage {
            return Some(Self::Outage(outage));
        }
        let mut place = WriterPlace::of_edit(
            &job.request.table,
            Arrival::of_job(job.number),
            Some(job.number),
        );
        if job.request.kind == JobType::Batch {
            place.passage = Passage::Queued;
        }
        if state
            .writing_jobs(&place.table)
            .any(|writing| writing.number == job.number)
            && let Some(earlier) = state.job_ahead(&place)
        {
            return Some(Self::EarlierJob(earlier));
        }
        let turn = state
            .live_turns()
            .find(|turn| turn.job == Some(job.number))?;
        let earlier = state.turn_before(turn)?;
        Some(Self::for_writer(
            state,
            earlier.job,
            earlier.ticket.epoch.node,
        ))
    }

    /// Describes what a job or an upload waits for on its own node, which the state does not show. Empty if it runs.
    pub(crate) fn describe_reported(
        state: &'a State,
        table: &TableId,
        report: &ActivityReport,
    ) -> String {
        match report.waits_for {
            None => String::new(),
            Some(WaitCause::Table) => Self::describe_table(state, table, report.job_ahead),
            Some(WaitCause::Memory) => {
                "memory or a turn, which other batches of its coordinator hold".to_owned()
            }
            Some(WaitCause::Compaction) => "the compaction of its table's small files".to_owned(),
        }
    }

    fn describe_table(state: &'a State, table: &TableId, job_ahead: Option<u64>) -> String {
        let earlier = job_ahead.and_then(|job| state.jobs.active(JobNumber(job)));
        earlier
            .map(|job| Self::EarlierJob(job))
            .or_else(|| Self::for_table(state, table))
            .map_or_else(|| "its table".to_owned(), |wait| wait.describe())
    }

    fn for_table(state: &'a State, table: &TableId) -> Option<Self> {
        if let Some(turn) = state.first_turn(table) {
            return Some(Self::for_writer(state, turn.job, turn.ticket.epoch.node));
        }
        let mut attempts = state.tables.get(table)?.attempts.values();
        let attempt = attempts.find(|attempt| attempt.kind != CommitKind::Maintenance)?;
        Some(Self::for_writer(state, attempt.job, attempt.epoch.node))
    }

    fn for_writer(state: &'a State, job: Option<JobNumber>, node: NodeId) -> Self {
        let job = job.and_then(|number| state.jobs.get(number));
        Self::Table(job.map(AsRef::as_ref), node)
    }

    /// The label of a metric.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::EarlierJob(_) => "job",
            Self::Outage(_) => "outage",
            Self::Table(..) => "table",
        }
    }

    /// What follows "waiting for".
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Coordinator => "a coordinator".to_owned(),
            Self::EarlierJob(job) => format!("the earlier job {}", job.request.id),
            Self::Outage(outage) => {
                let failure = &outage.failure;
                format!(
                    "the end of an outage: {}: {}",
                    failure.code, failure.message
                )
            }
            Self::Table(Some(job), _) => format!(
                "its table, which the {} job {} is writing",
                job.request.kind.as_str(),
                job.request.id
            ),
            Self::Table(None, node) => format!("its table, which node {node} is writing"),
        }
    }
}
