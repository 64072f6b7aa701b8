//! The SQL expressions of a spec and of `--where`, compiled to run over Arrow batches.
//!
//! [`Compiled`] is an expression over batches, [`check_conditions`] checks those of a spec. On the way from
//! text to a physical expression:
//! - `parse` reads the text, bounded in size and depth;
//! - `names` finds the columns: exact names first, unquoted ones also without regard to case where
//!   that is unambiguous, and refuses what is no expression over one row;
//! - `catalog` knows the functions and the type names. Functions whose result is not a function of the
//!   row alone are refused, because a replay must decide as the first try did;
//! - `overflow` has arithmetic fail where it would wrap.
//!
//! These steps are all of the legacy dialect. For Spark's, [`spark`] also supplies the syntax, the types and the
//! functions; SQL statements use the same module. `dialects` chooses between them, and refuses text that confuses them.
//!
//! DataFusion then coerces types, folds constants and plans. Only the columns that the expression uses
//! are planned, so that the width of a table costs nothing. Rules: R-D1 (a condition that is NULL is
//! false), R-CL1 (unknown names are refused).

mod catalog;
mod comparisons;
mod compiled;
mod dialects;
mod expansion;
mod generated;
mod microseconds;
mod names;
mod overflow;
mod parse;
mod published;
pub mod spark;
mod spec;
mod syntax_tree;
mod type_words;

pub use comparisons::Comparisons;
pub use compiled::{Compiled, FailedRow, Verdicts};
pub use datafusion_sql::sqlparser::{self, ast};
pub use dialects::{row_condition, spec_condition};
pub use expansion::{expanded_size, inlined_size};
pub use generated::GeneratedColumns;
pub use spec::check_conditions;
pub use syntax_tree::SyntaxTree;
pub use tidegate_change::{Error, Result};
pub use type_words::with_sql_types;
