//! Removes keys from a table's files, and searches the files for them.
//!
//! - `select` turns a request into a `selection`, with the rows (`matches`) and `rejects` that its `condition` finds.
//! - `finder` recognizes a selection in `files`, for the `estimate` and the final `search`; `traces` looks elsewhere.
//! - `rewrite` replaces the files, `purge` the index runs, `ranks` their spans, and `record` updates the ledger.
//!
//! Workers run each `task`. The caller deletes the earlier versions.

mod condition;
pub(crate) mod estimate;
pub(crate) mod files;
pub(crate) mod finder;
mod keys;
mod matches;
pub(crate) mod purge;
pub(crate) mod ranks;
pub(crate) mod record;
mod rejects;
pub(crate) mod rewrite;
pub(crate) mod search;
mod select;
mod selection;
pub(crate) mod task;
mod traces;

pub use tidegate_privacy::hashes::{ErasedHash, KeyHasher};

pub use self::condition::{RowTest, condition_test};
pub use self::estimate::Estimate;
pub use self::keys::ErasedKeys;
pub use self::record::finish;
pub use self::rejects::has_malformed_rejects;
pub use self::search::Search;
pub use self::select::{select, select_where};
pub use self::selection::{Hints, Selection, add_warnings};
pub use crate::read::privacy::ledger::{DOMAIN, Erasures, HistoryStart, Rewritten};
