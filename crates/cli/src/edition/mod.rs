//! What commands need from the crates `sql` and `pipeline`, which the light build of `cargo demo` leaves out.
//!
//! `full` and `light` have the same functions. The light ones never skip a check: where a directory has something that only
//! the full build understands, they fail and name that build.

#[cfg(feature = "full")]
mod full;
#[cfg(not(feature = "full"))]
mod light;

#[cfg(feature = "full")]
pub(crate) use full::*;
#[cfg(not(feature = "full"))]
pub(crate) use light::*;
