//! Turns the text of rows into files of typed events, the same for the copy and the stream.

pub(crate) mod changes;
pub(crate) mod copy;
pub(crate) mod events;
mod lookup;
mod multiset;
#[cfg(test)]
mod tests;
pub(crate) mod values;
