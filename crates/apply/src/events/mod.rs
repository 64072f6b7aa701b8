//! Decoded events between the read and merge phases: buffered, spilled and partitioned by key.

pub(crate) mod backlog;
mod clues;
pub(crate) mod event_part;
pub(crate) mod held;
pub(crate) mod partition;
pub(crate) mod partition_spans;
pub(crate) mod ranges;
pub(crate) mod regrouping;
pub(crate) mod reject;
pub(crate) mod source_rank;
