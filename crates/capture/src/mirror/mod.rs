//! Keeps tables equal to a database: each is copied while one stream of the log keeps all of them current.
//!
//! - `source` is what this needs from a database, and `target` from the tables and their pipeline.
//! - `run` is the loop. It has one lane for the tables that follow the log, and one for those that are polled.
//! - `driver` is the steps of a lane, `batch` commits changes together with the rows that were read, and `lag` measures.
//! - `polls` takes the place of the log for polled tables, and `polled` is their progress.
//! - `catalog` follows the source's tables and their DDL, and `alters` changes the columns of the targets.
//! - `state` is the progress in the checkpoint.
//! - `idle` sets aside the tables that have no work, so that a batch costs only as much as the tables that it changes.
//! - `members` gives each source of a merged table a mirror of its own.
//! - `copies` starts copies, `settling` delays them during a migration, and `reads` runs them in the background.
//! - `guards` stops a table before an automatic copy removes rows that its settings protect.
//! - Where the log lacks a change, rows are read again: `cascades` reads the children of changed parents within the
//!   batch, and `repairs` compares ranges or whole tables in the background.
//!
//! Whatever is read from the database ranks just below the position of the stream at which the read began. So it
//! overrides every earlier change, and every later one overrides it.

mod alters;
mod batch;
mod cascades;
mod catalog;
mod copies;
mod driver;
mod guards;
mod idle;
mod lag;
mod members;
mod polled;
mod polls;
mod privacy;
mod reads;
mod repairs;
mod run;
mod settling;
mod source;
mod state;
mod target;
#[cfg(test)]
mod tests;
mod waiting;

pub use batch::not_visible;
pub use catalog::missing_source;
pub use guards::StoredRows;
pub use members::{MirrorName, member_name, members_of};
pub use polled::PollProgress;
pub use privacy::revealing_row_ids;
pub use run::run;
pub use source::{
    Catalog, ChangeLog, Connector, Copier, Database, Distances, Followed, OnCommit, Poll, Poller,
    SourceLoss, SourceTable, Span, TableCopy, Tracking, Verdict,
};
pub use state::{Capture, CapturePart, Mirror, Phase};
pub use target::{
    Alteration, Altered, Checkpoint, Comparer, Delivery, Lag, Level, MemberAlterations, Merged,
    News, Options, Prepared, Profile, Refreshed, Routing, Status, Tables, Target,
};
