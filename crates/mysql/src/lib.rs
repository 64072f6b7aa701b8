//! Reads a MySQL or MariaDB database: its catalog, its rows and its binlog. The `pipeline` crate commits what is read.
//!
//! - `wire` connects and runs queries.
//! - `catalog` describes tables, checks settings and grants, and decides how a schema change is followed.
//! - `binlog` receives events, places transactions by their GTIDs or offsets, and spools the committed ones.
//! - `rows` decodes copied and logged rows into the same typed values.

mod binlog;
mod catalog;
mod rows;
#[cfg(test)]
mod samples;
mod source;
mod wire;

pub use binlog::bookmark::{Bookmark, History, executed};
pub use binlog::files::{distance, is_in_file};
pub use binlog::spool::Spool;
pub use binlog::stream::Stream;
pub use catalog::ddl::{Assumed, Former, Traced, Verdict, compare};
pub use catalog::partitions::Partitions;
pub use catalog::preflight::{Preflight, log_problems, table_problems, table_warnings};
pub use catalog::references::{Watch, add_watches};
pub use catalog::shape::Shape;
pub use catalog::statement::Effect;
pub use catalog::storage::{StorageIds, add_storage_ids};
pub use catalog::{Name, Table, describe, is_awaited, list};
pub use rows::changes::{Reading, Route, translate};
pub use rows::charset::Charsets;
pub use rows::copy::{TableCopy, conditions, key_after};
pub use tidegate_privacy::identity::{ColumnClause, Renaming};
pub use wire::{Connection, Row, Server, identifier, literal, printable_statement};
