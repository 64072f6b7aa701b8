//! Databricks SQL on Tidegate's tables: queries, DML, DDL and AUTO CDC flows.
//!
//! Each module imports only those before it:
//!
//! - `names`, `wording`, `planner_messages`, `error`, `warnings` and `outcome` are what statements report, and `syntax` parses them;
//! - `corrections` keep DataFusion's planner from giving wrong results, and `subqueries` become joins;
//! - `settings`, a `session`, a `host`, the threads of `execution` and `delegation` to compute nodes make up a statement's
//!   `context`;
//! - `catalog` finds and alters tables, and `sources` reads tables, feeds and files, by whose sizes `tuning` improves plans;
//! - `functions` adds casts and parameters, and `spilling` and `repetition` keep a running plan within the memory limit;
//! - `plan` turns queries into DataFusion plans with Spark's semantics, and `dml` computes row edits;
//! - `versions` chooses what a refresh reads, `views` are stored in tables, and `privacy` takes part in erasures;
//! - `flows` become pipelines, `ddl` manages tables, and `inspect` describes them;
//! - `script` splits, orders and runs statements, and `triggers` keep views current;
//! - `flight` serves all of this as Flight SQL.
//!
//! `plan` and `versions` call back into `views` only through the trait `context::ViewOperations`.
//!
//! DataFusion only ever plans queries, and only sees relations that `plan` has resolved and authorized, so none of
//! its own statements or file readers is reachable.
//!
//! Async trait methods are written out and delegate to a plain function. Under the lifetime bounds that the
//! attribute macro adds, the compiler proves again for each method that DataFusion's types are `Send`.

mod catalog;
mod context;
mod corrections;
mod ddl;
mod delegation;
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
mod planner_messages;
mod privacy;
mod repetition;
mod script;
mod session;
mod settings;
mod sources;
mod spilling;
mod subqueries;
mod syntax;
mod triggers;
mod tuning;
mod versions;
mod views;
mod warnings;
mod wording;

pub use context::Engine;
pub use flight::install;
pub use outcome::Outcome;
pub use script::check::CheckReport;
pub use script::run::{
    ConfiguredSession, ParsedScript, configure, in_directory, query_warnings, split,
};
pub use script::{ScriptFile, ScriptPart, is_complete};
pub use triggers::transformer;
pub use versions::modification_warning;
pub use views::has_outdated_plan;
pub use warnings::StatementWarnings;
