//! `Upgrade`: the cluster activates a later protocol.

use serde::{Deserialize, Serialize};

use super::{Outcome, State};

/// Raises the active protocol. A member that does not support it stops.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The new protocol.
    pub protocol: u32,
}

impl Upgrade {
    pub(super) fn apply(&self, state: &mut State) -> Outcome {
        state.protocol = state.protocol.max(self.protocol);
        Outcome::Done
    }
}

/// The active protocol of data that records none.
pub(super) fn first_protocol() -> u32 {
    5
}
