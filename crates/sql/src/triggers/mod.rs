//! Keeps the materialized views that have a trigger current.
//!
//! The `scheduler` of the leader repeats passes over the views that `discovery` finds, and stores their `status`. The
//! single run of `pipelines` makes one pass at its end.

mod discovery;
mod pipelines;
mod scheduler;
mod status;

pub use pipelines::transformer;
pub(crate) use scheduler::schedule;
