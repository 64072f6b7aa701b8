//! Work on a table's stored rows that is not a batch.

pub mod compaction;
pub(crate) mod export;
pub(crate) mod foreign;
pub(crate) mod index_rebuild;
pub(crate) mod key_map;
pub(crate) mod key_state;
pub(crate) mod privacy;
pub(crate) mod references;
pub(crate) mod reshape;
pub(crate) mod verify;
