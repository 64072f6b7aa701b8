//! Merges events with the table, slice by slice.
//!
//! - `plan`: what all merge tasks of a batch agree on; `merger`: one of them, and `part` its result;
//! - `key_changes` fills in values before anything is merged;
//! - `slices` and `lanes` cut the events, and `dispatch` passes each slice to `slice`, `history` or `snapshot`;
//! - `lookup` finds stored rows, and `writing` writes new ones.

pub(crate) mod dispatch;
pub(crate) mod history;
pub(crate) mod hot_keys;
pub(crate) mod key_changes;
mod lanes;
pub(crate) mod lookup;
pub(crate) mod merged;
pub(crate) mod merger;
pub(crate) mod part;
pub(crate) mod plan;
pub(crate) mod slice;
mod slices;
pub(crate) mod snapshot;
mod undated;
pub(crate) mod writing;
