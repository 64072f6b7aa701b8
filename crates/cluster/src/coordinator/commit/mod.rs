//! The commit protocol. Once an attempt is prepared, only the content of its slot decides its outcome.

pub(super) mod attempt;
pub(super) mod clean_up;
pub(super) mod conflicts;
pub(super) mod observer;
pub(super) mod publish;
mod references;
pub(super) mod rewrite_feed;
