//! Threads and timers.

mod threads;
mod timers;

pub use threads::WorkThreads;
pub use timers::{pause, within};
