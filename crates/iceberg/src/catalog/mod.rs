//! Catalogs through which engines find a table by name.

pub(crate) mod glue;
mod glue_entry;
pub mod rest;
