//! The commit state machine: what the replicated log decides about tables, as pure code.
//!
//! [`apply`] takes one [`Entry`] at its log index and changes the [`State`]; it reads no clock, draws no
//! randomness and does no I/O, so every replica that applies the same entries holds the same state. One
//! file per command holds its fields, its checks and its effect; a command that is refused changes nothing.
//!
//! The rule that everything rests on: after `Prepare` only the content of slot `N.json` decides. `Finalize`
//! is proposed by whoever saw our bytes there; `Rebase` and the `Abort` of a prepared attempt carry the
//! digest of foreign bytes that were seen there.

mod abort;
mod adopt;
mod catch_up;
mod collected;
pub mod consensus;
mod create_table;
mod drop_table;
mod expire;
mod finalize;
mod found;
mod gc_floor;
mod grant;
mod jobs;
pub mod limits;
mod log_progress;
mod open_attempt;
mod pipeline;
mod pipeline_history;
mod pipeline_parts;
mod place;
mod prepare;
mod presence;
mod producers;
mod quarantine;
mod rebase;
mod refusal;
pub mod replicated;
mod scrub;
mod standing;
mod state;
mod summary;
mod sync_foreign;
mod turns;
mod upgrade;
mod weight;

use std::fmt;

use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, TableVersion};

pub use abort::{Abort, SlotEvidence};
pub use adopt::Adopt;
pub use catch_up::CatchUp;
pub use collected::Collected;
pub use create_table::CreateTable;
pub use drop_table::{DropStage, DropTable};
pub use expire::Expire;
pub use finalize::Finalize;
pub use found::Found;
pub use gc_floor::{GcFloor, Vacuumed};
pub use grant::Grant;
pub use jobs::{
    Arrival, Job, JobChange, JobFailure, JobNumber, JobOrder, JobOutage, JobOutcome, JobRequest,
    JobType, Jobs, Passable, Passage, WORK_BYTES_MAX, WriterPlace,
};
pub use log_progress::LogProgress;
pub use open_attempt::OpenAttempt;
pub use pipeline::{
    ChangePipeline, CommitRequests, PIPELINE_PREFIX, PipelineChange, PipelineRecord,
};
pub use pipeline_history::{PipelineEvent, PipelineEventKind, PipelineHistory};
pub use pipeline_parts::{PartChanges, PipelineParts};
pub use place::{Drain, Exclude, Exclusion, Place, PlacedWorker, Placement};
pub use prepare::{OffsetRange, Prepare, PreparePart};
pub use presence::{Absence, Presence, SetPresence};
pub(crate) use producers::remember;
pub use producers::{ProducerMark, Producers};
pub use quarantine::{Quarantine, Release};
pub use rebase::Rebase;
pub(crate) use refusal::REMEDY_SEPARATOR;
pub use refusal::Refusal;
pub use scrub::{Scrub, Scrubbing};
pub use standing::Standing;
pub use state::{
    Attempt, BatchKey, BatchMark, ClusterId, CommitBytes, CommitKind, Epoch, NodeId, OpenedAttempt,
    Pending, ProducerSequence, Role, State, TableId, TableState, TableStatus, Watermark,
};
pub use summary::SpecSummary;
pub use sync_foreign::SyncForeign;
pub use turns::{Ticket, Turn, TurnChange};
pub use upgrade::Upgrade;

/// One change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// The group gets its ids.
    Found(Found),
    /// A node takes a role.
    Grant(Grant),
    /// A pipeline's record changes.
    Pipeline(ChangePipeline),
    /// A try begins.
    OpenAttempt(OpenAttempt),
    /// A try gets a version.
    Prepare(Prepare),
    /// The version holds the try's bytes.
    Finalize(Finalize),
    /// The version holds harmless foreign bytes; the try moves to the next one.
    Rebase(Rebase),
    /// A try ends without a version.
    Abort(Abort),
    /// The head moves over a foreign commit.
    SyncForeign(SyncForeign),
    /// Stale metadata catches up with the Delta log.
    CatchUp(Box<CatchUp>),
    /// Attempts below a floor are closed.
    GcFloor(GcFloor),
    /// Versions below one can no longer be restored.
    Expire(Expire),
    /// The files of aborted attempts are gone.
    Collected(Collected),
    /// A table refuses writes.
    Quarantine(Quarantine),
    /// A table takes writes again.
    Release(Release),
    /// A table gets a name and a place.
    CreateTable(CreateTable),
    /// A table goes.
    DropTable(DropTable),
    /// A table comes back from its log alone.
    Adopt(Box<Adopt>),
    /// The workers change.
    Place(Place),
    /// A worker gets no more work.
    Drain(Drain),
    /// A coordinator stops or resumes taking pipelines.
    SetPresence(SetPresence),
    /// The cluster activates a later protocol.
    Upgrade(Upgrade),
    /// A job changes.
    Job(JobChange),
    /// The nodes clean their disks after an erasure.
    Scrub(Scrub),
    /// A coordinator requests or releases a turn.
    Turn(TurnChange),
    /// A worker failed a task, or has recovered.
    Exclude(Exclude),
    /// The group gets its secret, unless it has one.
    Secret {
        /// Random bytes.
        key: tidegate_change::Digest,
    },
}

impl Entry {
    /// The protocol that this entry activates, if any.
    pub(crate) fn activates(&self) -> Option<u32> {
        match self {
            Self::Found(command) => Some(command.protocol),
            Self::Upgrade(command) => Some(command.protocol),
            _ => None,
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, table) = match self {
            Self::Found(_) => ("found", None),
            Self::Pipeline(_) => ("pipeline", None),
            Self::Grant(_) => ("grant", None),
            Self::OpenAttempt(command) => ("open_attempt", Some(&command.table)),
            Self::Prepare(command) => {
                let first = command.parts.first();
                ("prepare", first.map(|part| &part.table))
            }
            Self::Finalize(command) => ("finalize", Some(&command.table)),
            Self::Rebase(command) => ("rebase", Some(&command.table)),
            Self::Abort(command) => ("abort", Some(&command.table)),
            Self::SyncForeign(command) => ("sync_foreign", Some(&command.table)),
            Self::CatchUp(command) => ("catch_up", Some(&command.found.table)),
            Self::GcFloor(command) => ("gc_floor", Some(&command.table)),
            Self::Expire(command) => ("expire", Some(&command.table)),
            Self::Collected(command) => ("collected", Some(&command.table)),
            Self::Quarantine(command) => ("quarantine", Some(&command.table)),
            Self::Release(command) => ("release", Some(&command.table)),
            Self::CreateTable(command) => ("create_table", Some(&command.table)),
            Self::DropTable(command) => ("drop_table", Some(&command.table)),
            Self::Adopt(command) => ("adopt", Some(&command.table)),
            Self::Place(_) => ("place", None),
            Self::Drain(_) => ("drain", None),
            Self::Upgrade(_) => ("upgrade", None),
            Self::Job(_) => ("job", None),
            Self::Scrub(_) => ("scrub", None),
            Self::Turn(_) => ("turn", None),
            Self::Exclude(_) => ("exclude", None),
            Self::Secret { .. } => ("secret", None),
            Self::SetPresence(_) => ("set_presence", None),
        };
        match table {
            Some(table) => write!(f, "{name} {table}"),
            None => f.write_str(name),
        }
    }
}

/// What applying an entry did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The new epoch.
    Granted(Epoch),
    /// The new attempt.
    AttemptOpened(AttemptId),
    /// The versions that the parts got, in order.
    Prepared(Vec<TableVersion>),
    /// The batch is final.
    Finalized,
    /// The attempt now waits for this version.
    Rebased(TableVersion),
    /// The attempt is closed.
    Aborted,
    /// The job that stands for a submission.
    Job(JobNumber),
    /// The command took effect.
    Done,
    /// A check failed; nothing changed.
    Refused(Refusal),
}

/// Applies one entry: deterministic, total, and without effect when it is refused.
pub fn apply(state: &mut State, index: u64, entry: &Entry) -> Outcome {
    let outcome = match entry {
        Entry::Found(command) => command.apply(state),
        Entry::Pipeline(command) => command.apply(state, index),
        Entry::Grant(command) => command.apply(state, index),
        Entry::OpenAttempt(command) => command.apply(state, index),
        Entry::Prepare(command) => command.apply(state),
        Entry::Finalize(command) => command.apply(state),
        Entry::Rebase(command) => command.apply(state),
        Entry::Abort(command) => command.apply(state),
        Entry::SyncForeign(command) => command.apply(state),
        Entry::CatchUp(command) => command.apply(state, index),
        Entry::GcFloor(command) => command.apply(state, index),
        Entry::Expire(command) => command.apply(state),
        Entry::Collected(command) => command.apply(state),
        Entry::Quarantine(command) => command.apply(state),
        Entry::Release(command) => command.apply(state),
        Entry::CreateTable(command) => command.apply(state, index),
        Entry::DropTable(command) => command.apply(state),
        Entry::Adopt(command) => command.apply(state, index),
        Entry::Place(command) => command.apply(state),
        Entry::Drain(command) => command.apply(state),
        Entry::Upgrade(command) => Ok(command.apply(state)),
        Entry::Scrub(command) => Ok(command.apply(state, index)),
        Entry::Turn(command) => command.apply(state),
        Entry::Exclude(command) => Ok(command.apply(state)),
        Entry::Secret { key } => {
            state.secret.get_or_insert(*key);
            Ok(Outcome::Done)
        }
        Entry::Job(command) => command.apply(state, index),
        Entry::SetPresence(command) => command.apply(state),
    };
    state.last_applied = index;
    outcome.unwrap_or_else(Outcome::Refused)
}

#[cfg(test)]
mod tests;
