//! Keeps the metadata consistent with each table's Delta log, or else quarantines the table.

pub(super) mod adopt;
pub(super) mod catch_up;
pub(super) mod foreign;
pub(super) mod integration;
mod release;
mod remedy;
