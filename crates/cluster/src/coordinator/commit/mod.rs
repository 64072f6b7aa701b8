//! The commit protocol. Once an attempt is prepared, only the content of its slot decides its outcome.

pub mod answer;
pub(super) mod attempt;
pub(super) mod clean_up;
pub(super) mod conflicts;
pub(super) mod draft;
pub(super) mod marks;
pub(super) mod observer;
pub(super) mod publish;
pub(super) mod references;
pub(crate) mod refresh_metrics;
pub(super) mod rewrite_feed;
