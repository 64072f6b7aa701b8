//! How a database's rows and log become change events, as far as that is the same in PostgreSQL and MySQL.
//!
//! The crates `postgres` and `mysql` add the protocols. This crate knows neither pipelines nor stored tables: `source-database`
//! connects it to `stream`, which has those.
//!
//! - `connect` parses database URLs and opens sockets, SSH tunnels and TLS sessions.
//! - `database_error` identifies the errors that a server has sent.
//! - `mirror` decides when to copy, compare and commit, and when the database may remove its log.
//! - `rows` turns copied rows and logged changes into files of typed events.
//! - `spool` keeps a stretch of the log on disk, and `problem` reports missing settings and grants.

mod connect;
mod database_error;
mod lsn;
pub mod mirror;
mod problem;
mod rows;
mod spool;
mod spooled_changes;

pub use connect::address::{Address, Dialect, Host, Login, Secrets};
pub use connect::input::Input;
pub use connect::socket::open_socket;
pub use connect::tls::{Encrypted, SslMode, start_tls};
pub use connect::{PROMPT_SILENCE_MAX, Socket, sleep};
pub use database_error::DatabaseError;
pub use lsn::Lsn;
pub use problem::Problem;
pub use rows::changes::Changes;
pub use rows::chunks::{Chunk, Chunks, CopyPlan, FIRST_ROWS, Rank, chunk_rows};
pub use rows::events::{BlockColumn, EventFile, Stamp};
pub use rows::layout::{Layout, source_name};
pub use rows::ranges::{Ranges, RepairLimits, Scope, ValueRange};
pub use rows::references::{KeyValue, ParentChanges, Reference, RowsWith, Tuple};
pub use rows::source_types::{
    FilterTypes, ORIGINALS, SourceType, SourceTypes, TypeFamily, fill_cast,
};
pub use rows::staged::{RemoteFile, Staged, StagedWriter, StagingMemory};
pub use rows::values::{Cell, Values, array_elements, json_value, uuid_text, write_uuid};
pub use spool::{SpoolFile, SpoolLimits, SpoolMark};
pub use spooled_changes::{SpooledChanges, SpooledTable};
pub use tidegate_privacy::row_ids::RowIds;
