//! What an unfinished job waits for, as far as the replicated state shows. Pure.

use tidegate_cluster::metadata::{CommitKind, Job, JobNumber, JobOutage, JobType, NodeId, State};

/// Why a job is not making progress.
#[derive(Debug)]
pub(crate) enum Wait<'a> {
    /// Its coordinator has stopped, and no other has claimed it yet.
    Coordinator,
    /// The job at the head of its queue.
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
        let (writer, node) = other_writer(state, job)?;
        let writer = writer.and_then(|number| state.jobs.get(number));
        Some(Self::Table(writer.map(AsRef::as_ref), node))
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

/// The job and the node of the work that keeps a job from writing its table.
fn other_writer(state: &State, job: &Job) -> Option<(Option<JobNumber>, NodeId)> {
    let own = Some(job.number);
    if let Some(turn) = state.live_turns().find(|turn| turn.job == own) {
        let earlier = state.turn_before(turn)?;
        return Some((earlier.job, earlier.ticket.epoch.node));
    }
    if !matches!(
        job.request.kind,
        JobType::Batch | JobType::Alter | JobType::Erase
    ) {
        return None;
    }
    // Writers on one node wait for a lock, which the state shows only through the attempt of its holder.
    let attempts = || {
        let table = state.tables.get(&job.request.table);
        table.into_iter().flat_map(|table| table.attempts.values())
    };
    if attempts().any(|attempt| attempt.job == own) {
        return None;
    }
    let writer = attempts().find(|attempt| {
        attempt.kind != CommitKind::Maintenance && state.is_current(&attempt.epoch)
    })?;
    Some((writer.job, writer.epoch.node))
}
