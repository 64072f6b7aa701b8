//! A node: the services of one process on one port.
//!
//! - `opening`: opens the data directory.
//! - `router`: the services with their limits.
//! - `lifecycle`: start, and a stop that lets running work end.
//! - `hosted`: the same inside a long-running command, on the data directory's `socket`.

mod hosted;
mod lifecycle;
mod opening;
mod reflection;
mod router;
mod socket;
mod startup;
#[cfg(test)]
mod tests;

pub use hosted::{HostedAccess, HostedNode};
pub use lifecycle::{Node, NodeEnd};
pub use socket::LocalSocket;
