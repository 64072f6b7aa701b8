//! The settings that embedded mode shares with a node: object stores, catalog servers and allowed locations.

mod catalogs;
mod quantity;
mod sources;
mod stores;

use std::net::IpAddr;

pub use catalogs::{CatalogServer, Catalogs};
pub use quantity::{Bytes, Span};
pub use sources::Sources;
pub use stores::{Azure, Gcs, ObjectCache, S3, SecretPlace, Stores};

/// Directory of log, lock and catalog.
pub const RAFT_DIRECTORY: &str = "raft";

/// Whether the host of a URL names this machine.
pub fn is_loopback_host(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
