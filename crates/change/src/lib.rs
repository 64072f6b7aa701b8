//! The values that all other crates share: specs, keys, sequences, decoded events, results and errors.
//!
//! Despite its name, this crate neither reads nor applies a change. `capture` reads changes from a database, `stream` moves them
//! from any source to their tables, and `merge` decides what they do to a row.
//!
//! - [`spec`]: the table spec that a user writes, its checks and its stored form.
//! - [`types`]: Delta type names and the Arrow types that stand for them in memory.
//! - [`key`]: canonical keys, [`KeyHash`] and [`KeyBucket`].
//! - [`sequence`]: sequences as order-preserving bytes and as values.
//! - [`source`]: what decoding yields, [`SourceBatch`].
//! - [`position`]: what tells the rows of tables without keys apart.
//! - [`outcome`]: ids, versions, counters and the result of a batch.
//! - [`stop`]: why a table is stopped, its remedy, and what has been accepted.
//! - [`view`]: the state and the lag of a materialized view.
//! - [`clock`]: time and randomness, which always come from outside.
//! - [`store`]: what is asked of object stores beyond their interface.
//! - [`yaml`]: reading what users write, and [`json_schema`]: describing it.
//!
//! Only [`temp_rows`] does I/O. Sources: the rules R-… are those of the project's semantics, quoted by id.

pub mod by_name;
pub mod cache_budget;
pub mod capture;
pub mod clock;
mod codes;
mod consistency;
pub mod ddl_tokens;
pub mod digits;
mod error;
pub mod file_trace;
pub mod hidden;
pub mod history;
pub mod json;
pub mod json_schema;
pub mod key;
pub mod leaf_types;
pub mod mutants;
pub mod numbers;
pub mod outcome;
pub mod pipeline;
pub mod position;
pub mod quoting;
pub mod row_digest;
pub mod row_sizes;
mod secret;
pub mod sequence;
pub mod shared_map;
mod snapshot;
pub mod source;
pub mod spec;
pub mod spelling;
pub mod stop;
pub mod store;
pub mod temp_rows;
pub mod text;
pub mod types;
pub mod usage;
pub mod variant;
pub mod view;
mod warning;
pub mod yaml;

pub use clock::{Clock, Random};
pub use consistency::ReadConsistency;
pub use error::{Code, Error, Kind, Result};
pub use key::{CanonicalKeys, IndexHash, KeyBucket, KeyHash};
pub use outcome::{
    AttemptId, BatchId, BatchResult, Counters, Digest, ExpectationCounts, ExpectationReport,
    TableVersion, WriterId,
};
pub use secret::SecretPlace;
pub use shared_map::SharedMap;
pub use snapshot::Snapshot;
pub use source::SourceBatch;
pub use spec::TableSpec;
pub use stop::{AcceptedCauses, StopRemedy};
pub use warning::{LastingWarning, LastingWarnings, Warning, WarningCode, Warnings};

/// Prefix of every hidden physical column and of every reserved name (R-CL2).
pub const HIDDEN_PREFIX: &str = "__tidegate_";
