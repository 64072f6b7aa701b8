//! Object stores by address: `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`.
//!
//! - [`Address`]: an address, checked. It names bucket and prefix and nothing else, never a secret.
//! - [`RemoteStores`]: opens them, each bucket once.
//!
//! What a store answers with "slow down" or an error of its own is repeated by its client, with growing
//! pauses that differ by chance, as long as `stores.retry_timeout` says. Such a repeated create may meet its own
//! success; whoever writes commits looks at the slot and never at the answer.

mod address;
mod aws;
mod cache;
mod catalogs;
mod credentials;
pub(crate) mod download;
mod endpoint;
mod keys;
mod metered;
mod objects;
mod presign;
mod quirks;
mod remote;
mod settings;
mod single_deletes;
mod tls;
mod transport;

pub use address::Address;
pub(crate) use cache::CachedStore;
pub use keys::{intended_name, path_of_key};
pub(crate) use metered::{metered, metered_for_table};
pub use objects::ListedObject;
pub(crate) use objects::objects_at;
pub use presign::Presigning;
pub use remote::RemoteStores;
pub use tls::http_client_builder;

/// Commands log the warnings of this target too.
const LOG_TARGET: &str = "tidegate::store";
