//! The batches that a node runs: taken once, watched by many, stopped on request.
//!
//! - [`BatchRecord`]: one batch and how it stands.
//! - [`Records`]: the batches that run, and the newest that ended.
//! - [`Batches`]: takes batches, runs them in turn, answers for them.
//! - `joined`: a batch that another node runs already.
//!
//! Nothing here is needed for exactly-once: a batch that is forgotten, by a restart say, is submitted again
//! and gets the answer that its table holds.

mod joined;
mod peers;
mod record;
mod records;
mod retry;
mod run;

pub(crate) use joined::Runner;
pub(crate) use peers::status_on_peers;
pub(crate) use record::{BatchRecord, BatchStatus};
pub(crate) use run::Batches;
