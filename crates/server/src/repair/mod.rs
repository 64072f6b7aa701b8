//! Diagnosing and repairing the contents of a table.

mod explain;
mod replay;
