//! The files that an attempt writes, and the commit actions that reference them.

pub(crate) mod attempt_output;
pub(crate) mod dead_rows;
pub(crate) mod feed_decision;
pub(crate) mod index_changes;
pub(crate) mod open_files;
mod pending_files;
pub(crate) mod raised_floors;
pub(crate) mod slice_output;
pub(crate) mod vectors;
