//! Which tables and views exist, and their specs and history. Nothing here plans a query, so the planner can use it.

mod alter;
pub(crate) mod constraints;
mod dependents;
mod history;
pub(crate) mod listing;
pub(crate) mod spec;

use tidegate_change::{Code, Error, Result};
use tidegate_engine::Reader;
use tidegate_engine::lineage::VIEW_PREFIX;

use crate::session::View;
pub(crate) use alter::{alter_table, altered_spec, change_spec, warn_of_downgrade};
pub(crate) use dependents::warn_of_dependents;
pub(crate) use history::history;

pub(crate) type StoredView = tidegate_engine::lineage::StoredView<View>;

pub(crate) fn exists(reader: &Reader, table: &str) -> bool {
    reader.names_after(None).any(|known| known == table)
}

/// The table that holds the permanent view of this name, if there is one.
pub(crate) fn table_of(reader: &Reader, view: &str) -> Option<String> {
    let is_view = |table: &&str| {
        let own = table.strip_prefix(VIEW_PREFIX);
        own.is_some_and(|own| own.eq_ignore_ascii_case(view))
    };
    reader.names_after(None).find(is_view).map(str::to_owned)
}

/// Fails if a permanent view has the name that a table needs.
pub(crate) fn check_no_view(reader: &Reader, table: &str) -> Result<()> {
    match table_of(reader, table) {
        Some(_) => Err(Error::new(
            Code::TableExists,
            format!("expected a table, but {table} is a view"),
        )
        .with_hint(format!("to remove it, run DROP VIEW {table}"))),
        None => Ok(()),
    }
}
