//! Decides which records of a file a table lacks, for `apply` and for every kind of pipeline.
//!
//! A *ledger* has an entry for each version of a file that was applied. Each pipeline has one, which `source-files` stores,
//! and all `apply` calls of a table share another.
//!
//! - `entry`: what is remembered of a file, which includes no value of a row;
//! - `keys`: the keys of its hashes;
//! - `ledger`: the decision, which is pure;
//! - `sighting`: reads a file for it;
//! - `store` and `runs`: the ledger of `apply`.

mod entry;
mod keys;
mod ledger;
mod runs;
mod sighting;
mod store;
#[cfg(test)]
mod tests;

pub use entry::FileEntry;
pub use keys::LedgerKeys;
pub use ledger::{FileLedger, FileStanding, FileVerdict};
pub use sighting::{FileOverlap, FileSighting, name_hash};
pub use store::{LedgerAddition, StoredLedger, UnreadLedger};

/// The most versions that count for one path.
pub const VERSIONS_MAX: usize = 256;
