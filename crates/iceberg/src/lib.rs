//! Iceberg metadata over the data files of a Delta table.
//!
//! The Delta log is the only commit point. An Iceberg snapshot is a function of one Delta version, so publication can
//! lag, fail and be repeated, and readers see an older version but never a partial one.
//!
//! - `format`: schemas, manifests, table metadata, and the position deletes of version 2 or the vectors of version 3.
//! - `publication`: [`Publisher`] writes a snapshot, [`Expiry`] says what vacuum may delete, [`Status`] reports the lag.
//! - `catalog`: a table's [`Entry`] in the user's [`Catalog`], and the responses of the read-only [`rest`] catalog.

mod catalog;
mod format;
mod names;
mod publication;

pub use catalog::api::{Api, Login, Secret};
pub use catalog::glue::Glue;
pub use catalog::iceberg_rest::IcebergRest;
pub use catalog::location::{EntryLocation, shared_location_warning};
pub use catalog::registration::{deregister, forget_registrations, register, registered};
pub use catalog::rest;
pub use catalog::unity::Unity;
pub use catalog::{Catalog, CatalogKind, Entry, Listing};
pub use names::{DIRECTORIES, is_metadata_file};
pub use publication::expiry::{Expiry, withdraw};
pub use publication::latest::Published;
pub use publication::publish::Publisher;
pub use publication::status::{CatalogStatus, Status};
pub use publication::versions::downgrade_warning;

/// The target of the log records that commands show by default.
pub const LOG_TARGET: &str = "tidegate::iceberg";
