//! The commits that erase keys and hide columns.

mod cascades;
pub(super) mod erasure;
mod hiding;
