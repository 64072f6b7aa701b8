//! The files of a batch: local paths, patterns, streams and objects, within the locations that a node allows.

pub(crate) mod addresses;
mod digest_keys;
mod glob;
pub mod ledgers;
mod manifest;
pub(crate) mod source;

pub use crate::completeness::FileSelection;
pub use addresses::{Places, gate_of, object_gate_of};
pub use digest_keys::DigestKeys;
pub use source::{InputDigest, SourceSet};
