//! Decoded events between the read and merge phases: buffered, spilled and partitioned by key.

pub(crate) mod backlog;
pub(crate) mod bucket_set;
mod clues;
pub(crate) mod event_part;
pub(crate) mod partition;
pub(crate) mod ranges;
pub(crate) mod regrouping;
pub(crate) mod reject;
