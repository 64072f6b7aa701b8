//! Compares the tables of a pipeline with their source database, which may be in use.
//!
//! A module imports only those above it in this list:
//!
//! - `budget` limits the time in the database, and `database` reads within that limit.
//! - `ranges` divides a table by its key, and `selection` leaves rows out of a comparison.
//! - `comparer` compares a source table, a range of it or a sample. Every verification goes through it.
//! - `command` is `pipeline verify`.
//! - `policy` decides when a running pipeline verifies, `repairs` what it corrects or stops, and `results` what it records.
//! - `exchange` is what the pipeline shares with the tasks in the background, and `worker` compares for one of them.
//! - `passes` and `samples` are those tasks, and `schedule` connects them to the pipeline.

mod budget;
mod command;
mod comparer;
mod database;
mod exchange;
mod filtering;
mod passes;
mod policy;
mod ranges;
mod repairs;
mod results;
mod samples;
mod schedule;
mod selection;
mod worker;

pub use command::{Verified, Verifier};
pub use comparer::Mirrored;
pub(crate) use schedule::Schedule;
