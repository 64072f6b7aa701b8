//! Follows source tables and their columns through renames, so that a hidden one stays hidden under any name.
//!
//! - `state` is what a mirror's checkpoint holds about them.
//! - `columns` and `tables` record what the catalog shows, `statements` what MySQL logs, and `views` what the columns of
//!   a view read. They know no settings.
//! - `rules` is what a target hides by name, and `inheritance` applies that to the past of its source.
//! - `suspicions` decides which columns stop a table, given those of its other `members`.
//! - `computed` covers generated columns and row ids, and `trail` finds what became of an erased source.

mod columns;
mod computed;
mod inheritance;
mod members;
#[cfg(test)]
mod migration_tests;
mod rules;
mod state;
mod statements;
mod suspicions;
mod tables;
#[cfg(test)]
mod tests;
pub mod trail;
mod views;

pub use columns::is_same_name;
pub use computed::{GeneratedInputs, RowIdInputs, RowSelection, has_word};
pub use inheritance::{Ancestry, Needed, former_tables, inherit_hiding, lineage};
pub use members::MemberColumns;
pub use rules::{Followed, Lineage, Rules, renamed};
pub use state::{
    Age, BaseColumn, BaseTable, ColumnHistory, Derivation, Descent, DistinctCounts, Identities,
    Revision, SourceColumn, SourceIdentity, TableId, ViewLineage,
};
pub use statements::{ColumnClause, Renaming, follow_statement};
pub use suspicions::{
    AddedSuspect, Suspicions, compare_with_table, find_suspicions, reused_names, stop,
    suspect_unseen_renames, take_withheld,
};
pub use tables::{
    Description, Sighting, describe, extends_name, follow_catalog, forget_gone, relate_to_namesakes,
};
pub use views::{CatalogEntry, Entries, Recomputed, base_columns, dependencies, mentions};
