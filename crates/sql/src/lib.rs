//! Databricks SQL on Tidegate's tables: queries, DML, DDL and AUTO CDC flows.
//!
//! - `script` splits and orders statements, `syntax` parses them, and `engine` runs them in a `session` on a `host`.
//! - `plan` turns queries into DataFusion plans over `sources`, with Spark's semantics for `functions`.
//!   `repetition` runs them within the memory limit.
//! - `dml` computes row edits, `ddl` manages tables, `inspect` describes them, `flows` become pipelines,
//!   and `views` are stored in tables, which `triggers` keep current.
//! - `flight` serves all of this as Flight SQL.
//!
//! DataFusion only ever plans queries, and only sees relations that `plan` has resolved and authorized, so none of
//! its own statements or file readers is reachable.
//!
//! Async trait methods are written out and delegate to a plain function. Under the lifetime bounds that the
//! attribute macro adds, the compiler proves again for each method that DataFusion's types are `Send`.

mod catalog;
mod context;
mod ddl;
mod dml;
mod error;
mod execution;
mod flight;
mod flows;
mod functions;
mod host;
mod inspect;
mod names;
mod outcome;
mod plan;
mod privacy;
mod repetition;
mod script;
mod session;
mod settings;
mod sources;
mod syntax;
mod triggers;
mod versions;
mod views;
mod warnings;
mod wording;

pub use context::Engine;
pub use flight::install;
pub use flows::transformer;
pub use outcome::Outcome;
pub use script::check::CheckReport;
pub use script::run::{ParsedScript, configure, in_directory, query_warnings, split};
pub use script::{ScriptFile, ScriptPart, is_complete};
pub use versions::modification_warning;
pub use warnings::StatementWarnings;
