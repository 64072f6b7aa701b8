//! Connections: the listener, the dialer, TLS and the deadlines of calls, with the background tasks that reload certificates.

pub(crate) mod deadline;
mod dialer;
pub(crate) mod listener;
mod resolver;
mod socket_owner;
mod tasks;
pub(crate) mod tls;
mod watched;

pub(crate) use dialer::PeerDialer;
pub(crate) use tasks::Tasks;
pub(crate) use watched::Watched;
