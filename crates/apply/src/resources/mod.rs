//! What a phase may use of its machine: memory, temporary files and threads; and how it reports progress.

pub(crate) mod allocated;
pub mod limits;
pub mod observer;
pub(crate) mod spill;
pub(crate) mod stage;
pub(crate) mod threads;
