//! The jobs and batches that this process runs, and the batches that it ran recently.
//!
//! Exactly-once does not depend on these records: a batch that a restart has forgotten is submitted again, and gets the
//! result that its table holds.

mod record;
mod records;
mod run;
mod runner;

pub use record::{BatchRecord, BatchStatus, unknown};
pub use records::{Records, Taken, require_room};
pub use run::Run;
pub use runner::Runner;
