//! Partitions a large batch by key, so that it is merged and written in key order.
//!
//! - `key`: keys as bytes, and ranges of them;
//! - `arrival`: whether events are in key order already;
//! - `sample`: the distribution of a job's keys, which divides them among tasks;
//! - `splitters`: range bounds, chosen from a sample of the keys;
//! - `stable`: the bounds that a large table stores;
//! - `piece`: the events of one range among some that arrived together;
//! - `block`: events in memory that other tasks fetch by key range;
//! - `queue`: the pieces of a batch as slices that fit in memory.

pub(crate) mod arrival;
pub(crate) mod block;
pub(crate) mod key;
pub(crate) mod piece;
pub(crate) mod queue;
pub(crate) mod sample;
pub(crate) mod splitters;
mod stable;
