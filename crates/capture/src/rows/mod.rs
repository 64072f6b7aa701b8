//! Turns rows into files of typed events, the same for a copy and a log.

pub(crate) mod changes;
pub(crate) mod chunks;
mod collation;
mod controls;
pub(crate) mod events;
pub(crate) mod layout;
mod multiset;
mod originals;
pub(crate) mod ranges;
pub(crate) mod references;
mod row_ids;
pub(crate) mod source_types;
pub(crate) mod staged;
pub(crate) mod superseded;
pub(crate) mod values;
