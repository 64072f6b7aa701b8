//! Object stores by address: `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`.
//!
//! - [`Address`]: an address, checked. It names bucket and prefix and nothing else, never a secret.
//! - [`RemoteStores`]: opens them, each bucket once.
//!
//! What a store answers with "slow down" or an error of its own is repeated by its client, with growing
//! pauses that differ by chance, as long as `stores.retry_timeout` says. Such a repeated create may meet its own
//! success; whoever writes commits looks at the slot and never at the answer.

mod address;
mod aws_profile;
mod cache;
mod catalogs;
pub(crate) mod download;
mod endpoint;
mod metered;
mod objects;
mod quirks;
mod remote;
mod single_deletes;
mod tls;

pub use address::Address;
pub(crate) use cache::CachedStore;
pub(crate) use metered::{metered, metered_for_table};
pub use objects::ListedObject;
pub(crate) use objects::objects_at;
pub use remote::RemoteStores;
