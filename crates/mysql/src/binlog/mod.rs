//! Receives the binlog. A position is one more than the number of GTIDs before it, which survives a failover.

pub(crate) mod bookmark;
pub(crate) mod events;
pub(crate) mod files;
pub(crate) mod gtid;
pub(crate) mod mariadb;
mod replica;
pub(crate) mod spool;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
