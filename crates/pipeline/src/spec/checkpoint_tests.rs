//! Stored checkpoints.
