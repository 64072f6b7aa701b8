//! A node: the services of one process on one port.
//!
//! - `serving`: what all services work with.
//! - `listener`: connections, a bounded number of them.
//! - `router`: the services with their limits.
//! - `lifecycle`: start, and a stop that lets running work end.
//! - `hosted`: the same inside a long-running command, on the data directory's `socket`.

mod hosted;
mod lifecycle;
pub(crate) mod listener;
mod reflection;
mod router;
mod serving;
mod socket;
mod startup;
mod tasks;
#[cfg(test)]
pub(crate) mod tests;

pub use hosted::{HostedAccess, HostedNode};
pub use lifecycle::{Node, NodeEnd};
pub(crate) use serving::{CONCURRENT_EXPORTS, Serving};
pub use socket::LocalSocket;
pub(crate) use tasks::Tasks;
