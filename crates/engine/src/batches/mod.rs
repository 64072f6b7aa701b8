//! The status of the batches that this process runs or ran recently.
//!
//! Exactly-once does not depend on these records: a batch that a restart has forgotten is submitted again, and gets the
//! result that its table holds.

mod record;
mod records;
mod runner;

pub use record::{BatchRecord, BatchStatus, unknown};
pub use records::{Records, Taken, require_room};
pub use runner::Runner;
