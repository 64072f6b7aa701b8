//! Decides which tables an erasure reaches, and what it does in each.
//!
//! The caller reads the [`facts`] of the tables. [`origin`] relates the sources of pipelines, [`downstream`] finds the
//! tables that have the rows, and [`plan`] makes one step for each. [`outcome`] collects what the steps have done.

pub mod downstream;
pub mod facts;
pub mod origin;
pub mod outcome;
pub mod plan;
#[cfg(test)]
mod tests;
