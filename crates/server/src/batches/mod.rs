//! The batches that a node runs: taken once, watched by many, stopped on request.
//!
//! - [`BatchRecord`]: one batch and how it stands.
//! - [`Records`]: the batches that run, and the newest that ended.
//! - [`Batches`]: accepts the batches of clients, and runs them whether or not the client waits.
//! - [`Tracked`]: keeps a record current while its batch passes the entrance.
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
mod tracked;

pub(crate) use joined::Runner;
pub(crate) use peers::{cancel_on_peers, status_on_peers};
pub(crate) use record::{BatchRecord, BatchStatus};
pub(crate) use records::Records;
pub(crate) use run::{Batches, unknown};
pub(crate) use tracked::Tracked;
