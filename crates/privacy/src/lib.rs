//! The decisions about hidden columns and erased keys. This crate does no I/O.

pub mod erasure;
pub mod polling;
