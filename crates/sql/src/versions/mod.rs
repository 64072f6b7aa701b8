//! Chooses the versions of its inputs that a materialized view reads.
//!
//! A `pass` visits views after their inputs, and makes a `choice` of versions for each from one state of the cluster.
//! On its way, it refreshes the views that have a trigger, if they are behind or were `modified`. A `statement` repeats
//! passes until its inputs are ready.

mod choice;
mod modified;
pub(crate) mod pass;
mod statement;

pub(crate) use choice::{behind, inexact};
pub use modified::modification_warning;
pub(crate) use modified::{has_changed_since, is_modified};
pub(crate) use statement::input_versions;
