//! Publication of a Delta table under faults, checked by a reader that shares no code with the writer.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "test support fails by panicking"
)]

mod faults;
mod reader;
mod scenarios;
mod store;
mod table;
