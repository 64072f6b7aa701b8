//! The keyed hashes that stand for erased keys and input names. Tables store them, so their values must never change.

pub mod aliases;
mod erased_keys;
mod input_names;

pub use self::erased_keys::{ErasedHash, KeyHasher};
pub use self::input_names::NameKey;
