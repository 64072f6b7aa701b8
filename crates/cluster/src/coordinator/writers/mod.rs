//! The order in which writers get a table. Only the replicated state decides whether they commit.

mod arrival;
pub(super) mod background;
pub(super) mod writer;
