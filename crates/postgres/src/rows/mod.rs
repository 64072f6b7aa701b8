//! Reads the text of rows, the same for the copy and the stream.

mod binary;
pub(crate) mod changes;
pub(crate) mod copy;
mod lookup;
#[cfg(test)]
mod tests;
