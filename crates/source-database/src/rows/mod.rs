//! Reads rows from the database and from a target table, and converts them for that table.
//!
//! - `reader` reads either database with `SELECT`, and `events` reads and writes files of events.
//! - `filter` and `transform` apply those settings of a table entry, and `generated` chooses its generated columns.
//! - `copied_columns` finds the columns that a transform passes on.
//! - `union` decides the columns of a merged table, and `member_events` converts the events of one of its sources.
//! - `numbers` counts the digits of the numbers that travel as text, and compares them with stored decimals.
//! - `compared` prepares both sides of a comparison with the source, and `corrections` turns differences into events.

mod compared;
mod copied_columns;
mod corrections;
pub(crate) mod events;
mod filter;
mod generated;
mod member_events;
mod numbers;
mod reader;
mod transform;
mod transform_numbers;
pub(crate) mod union;

pub(crate) use compared::{
    ComparedSides, change_filter_of, explain_duplicate, filter_of, row_filter,
};
pub(crate) use copied_columns::copied_columns;
pub(crate) use corrections::{Corrector, Stored, check_deletes, removed_rows};
pub(crate) use filter::{Evaluator, RowFilter, WhereClause, filter_types};
pub(crate) use generated::GeneratedPolicy;
pub(crate) use member_events::MemberEvents;
pub(crate) use numbers::{ComparedNumbers, FieldDigits, add_digits};
pub(crate) use reader::{Clock, Listed, Reader, Relation, Scan, Selection};
pub(crate) use tidegate_privacy::identity::renamed;
pub(crate) use transform::Transform;
