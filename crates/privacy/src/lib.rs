//! The decisions about hidden columns and erased keys.
//!
//! This crate does no I/O. Callers supply the facts, including secrets, and act on the result.
//!
//! - [`masks`] replaces values, [`row_ids`] keeps them out of ids, and [`hashes`] has the other keyed hashes.
//! - [`guard`] decides whether a batch may be stored, and what its rejects keep.
//! - [`identity`] follows a mirror's columns through renames, and [`polling`] guesses the renames of a polled table.
//! - [`pipeline`] combines the masks of a pipeline file with those of an existing table.
//! - [`hiding`] plans `table hide`, [`erasure`] plans erasures, and [`ledger`] judges the later events of erased keys.

pub mod erasure;
pub mod guard;
pub mod hashes;
pub mod hiding;
pub mod identity;
pub mod ledger;
pub mod masks;
pub mod pipeline;
pub mod polling;
pub mod row_ids;
#[cfg(test)]
mod test_tables;

use tidegate_change::{Result, Warning};

/// What the caller does with checked input: stores it, stores it and reports the warnings, or stops with the error.
pub type Verdict = Result<Vec<Warning>>;
