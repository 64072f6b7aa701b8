//! Removes erased keys and the values of newly hidden columns from a table's files.

pub mod erasure;
pub(crate) mod hiding;
