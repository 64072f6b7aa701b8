//! Access control: who calls, what they may do, and the audit log.
//!
//! Every request passes the `gate`, by way of the `grpc` or `http` middleware. The `authenticator` identifies the
//! client, and `rules` says what the operation requires. Handlers that learn their tables later, such as Flight, SQL
//! and listings, check them with the request's [`Caller`].

mod audit;
mod authenticator;
mod batch;
mod caller;
mod cross_site;
mod gate;
mod grpc;
mod http;
mod jwt;
mod oidc;
mod quota;
mod role;
mod rules;
mod tokens;
mod watched;

pub use caller::Caller;
pub(crate) use gate::Gate;
pub(crate) use grpc::guard_grpc;
pub(crate) use http::guard_http;
pub use role::{Permission, Role, TablePattern};
pub use tokens::{TokenEntry, TokenFile};
pub(crate) use watched::Watched;
