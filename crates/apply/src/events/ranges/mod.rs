//! Partitions a large batch by key, so that it is merged and written in key order.
//!
//! - `splitters`: range bounds, chosen from a sample of the keys;
//! - `piece`: the events of one range among some that arrived together;
//! - `queue`: the pieces of a batch as slices that fit in memory.

pub(crate) mod piece;
pub(crate) mod queue;
pub(crate) mod splitters;
