//! Logical replication: the slot and its publications, the stream, and its messages.

pub(crate) mod anchor;
pub(crate) mod pgoutput;
pub(crate) mod publication;
pub(crate) mod slot;
pub(crate) mod stream;
