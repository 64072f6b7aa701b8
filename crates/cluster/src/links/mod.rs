//! Which nodes can call each other and the store, and which roles should move because of that.
//!
//! - `report`: what a node says about its own calls.
//! - `roles`: the pure function from reports to [`Verdict`]s.
//! - `record`: one node's reports and lasting verdicts, and whom it calls next.
//!
//! Time is counted in a node's own rounds of calls, so a node that was paused does not blame its peers. All of this
//! affects only availability: Raft and fencing decide every commit.

mod probation;
mod record;
mod report;
mod roles;
#[cfg(test)]
pub(crate) mod tests;

pub use record::{LinkRecord, RoleChange};
pub use report::{Certificate, Link, LinkMessage, Probe, ROUNDS_PER_TIMEOUT, Report, Timing};
pub use roles::{Roster, Verdict};
