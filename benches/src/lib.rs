//! What the benches share.
//!
//! - [`load`]: a table and changes of it.
//! - [`processes`]: what other processes used.
//! - [`steps`]: steps of a batch, ready to be run again and again.

pub mod load;
pub mod processes;
pub mod steps;
