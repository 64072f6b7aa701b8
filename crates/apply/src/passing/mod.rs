//! The rows of a batch job that later batches have passed.
//!
//! The job applies its batch to a [`Branch`] of the table, which no reader sees. It then replays the batches that passed
//! it, from the input that each of them kept, and commits the difference between the table and the branch. The result
//! therefore equals that of submission order, whichever rules depend on it.

mod branch;
mod input;
mod sealing;

pub use branch::Branch;
pub use input::{KeptInput, keep_input};
pub use sealing::{new_key, seal, unseal};

use crate::read::settle::Settled;

/// Whether a batch changes only the rows of its own keys.
pub(crate) fn may_pass(settled: &Settled) -> bool {
    !settled.evolved && settled.truncates.is_empty() && settled.source_truncates.is_empty()
}

/// A digest of the columns that a batch's events set (R-N5).
pub(crate) fn shape(settled: &Settled) -> u64 {
    let flags = settled.carried.iter();
    let flags = flags.chain([&settled.authors_future_columns]);
    let bytes: Vec<u8> = flags.map(|flag| u8::from(*flag)).collect();
    xxhash_rust::xxh3::xxh3_64(&bytes)
}
