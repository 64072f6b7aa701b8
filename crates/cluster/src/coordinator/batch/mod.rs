//! Applies each batch once, and gives a retry the stored result.

pub(super) mod batch_ids;
mod emptying;
pub(super) mod execution;
pub(super) mod replacement;
pub(super) mod replay;
pub(super) mod submit;
mod submit_all;
pub(super) mod view_counts;
pub(super) mod watermark;
