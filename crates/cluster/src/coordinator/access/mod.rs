//! The metadata log, the stores and the workers as a coordinator reaches them. Nothing here commits.

pub(super) mod hold;
pub(super) mod right;
pub(super) mod snapshots;
