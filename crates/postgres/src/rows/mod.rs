//! Reads the text of rows, the same for the copy and the stream.

mod binary;
pub(crate) mod changes;
mod columns;
pub(crate) mod copy;
mod generated;
mod lookup;
pub(crate) mod queries;
#[cfg(test)]
mod tests;
