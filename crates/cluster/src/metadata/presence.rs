//! `SetPresence`: which coordinators should run no pipelines although they are alive.

use serde::{Deserialize, Serialize};

use super::{NodeId, Outcome, Refusal, State};

/// Why a coordinator takes no pipelines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Absence {
    /// An operator drained it.
    Drained,
    /// It is shutting down.
    Stopping,
    /// It cannot reach the lake or the leader, or cannot reach any worker.
    NoLake,
}

/// A change in a coordinator's availability.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// A new process started, which ends any absence.
    Started,
    /// Its [`Absence::NoLake`] has ended.
    LakeFound,
    /// It takes no pipelines.
    Absent(Absence),
}

/// Records a coordinator's availability.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPresence {
    /// The coordinator.
    pub node: NodeId,
    /// The change.
    pub presence: Presence,
}

impl SetPresence {
    pub(super) fn apply(&self, state: &mut State) -> Result<Outcome, Refusal> {
        if !state.members.contains(&self.node) {
            return Err(Refusal::WorkerUnknown);
        }
        let known = state.absent.get(&self.node);
        let lasts = known.is_some_and(|absence| *absence != Absence::NoLake);
        match self.presence {
            Presence::LakeFound | Presence::Absent(Absence::NoLake) if lasts => None,
            Presence::Started | Presence::LakeFound => state.absent.remove(&self.node),
            Presence::Absent(absence) => state.absent.insert(self.node, absence),
        };
        Ok(Outcome::Done)
    }
}
