//! Keeps hidden values and erased rows out of the tables of a mirror.
//!
//! - `hiding` prepares a table for its source's former names, and `hidden_names` checks its settings.
//! - `exposure` handles generated columns that may reveal hidden ones.
//! - `renamed_erasures` traces the MySQL sources of erased rows.

mod exposure;
mod hidden_names;
mod hiding;
mod renamed_erasures;

pub(super) use renamed_erasures::RenameHistory;
