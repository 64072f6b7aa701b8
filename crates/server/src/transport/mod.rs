//! Connections: the listener, TLS and the deadlines of calls, with the background tasks that reload certificates.

pub(crate) mod deadline;
pub(crate) mod listener;
mod tasks;
pub(crate) mod tls;
mod watched;

pub(crate) use tasks::Tasks;
pub(crate) use watched::Watched;
