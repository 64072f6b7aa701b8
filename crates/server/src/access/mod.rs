//! Access control: who calls, what they may do, and the audit log.
//!
//! Every request passes the `gate`, by way of the `grpc` middleware or that of the HTTP listener. The
//! `authenticator` identifies the client, and `rules` says what the operation requires. Handlers that learn their tables
//! later, such as Flight, SQL and listings, check them with the request's [`Caller`].

mod authenticator;
pub(crate) mod cross_site;
mod gate;
mod grpc;
mod jwt;
mod oidc;
mod quota;
mod rules;
mod tokens;

pub(crate) use authenticator::ANONYMOUS;
pub(crate) use gate::Gate;
pub(crate) use grpc::guard_grpc;
pub(crate) use rules::{CATALOG_PREFIX, Rule, http_rule};
pub use tidegate_engine::access::{Caller, Permission, Role, TablePattern};
pub use tokens::{TokenEntry, TokenFile};
