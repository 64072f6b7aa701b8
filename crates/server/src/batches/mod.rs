//! The batches that clients submit to a node: taken once, watched by many, stopped on request.
//!
//! - `run`: accepts the batches of clients, and runs them whether or not the client waits.
//! - `joined`: a batch that another node runs already.
//! - `peers`: asks other nodes for the status of a batch, or cancels it there.

mod joined;
mod peers;
mod run;

pub(crate) use peers::{cancel_on_peers, status_on_peers};
#[cfg(test)]
pub(crate) use run::settle;
pub(crate) use run::{dry_run, queued_max, submit};
