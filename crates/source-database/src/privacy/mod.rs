//! Follows source tables and their columns through renames, so that a hidden one stays hidden under any name.
//!
//! - `columns` and `tables` record what the catalog shows, and `statements` what MySQL logs. They know no settings.
//! - `views` compares what the columns of a view read, which `view_sql` finds in its definition.
//! - `rules` is what a target hides by name. `review` joins the two, and forgets the past that no rule concerns.
//! - `suspicions` decides which columns stop a table, and `withheld` which tables are not followed.

mod columns;
mod members;
mod review;
mod rules;
mod statements;
mod suspicions;
mod tables;
#[cfg(test)]
mod tests;
mod view_sql;
mod views;
mod withheld;

pub(crate) use review::{Findings, review};
pub(crate) use rules::Followed;
pub(crate) use statements::follow_statement;
pub(crate) use tables::{
    Description, Sighting, describe, follow_catalog, forget_gone, postgres_database,
    relate_to_namesakes,
};
pub(crate) use views::{CatalogEntry, Entries, Recomputed, dependencies, mentions};
pub(crate) use withheld::{has_stored_target, withhold};
