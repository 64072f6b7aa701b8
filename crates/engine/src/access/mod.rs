//! Who makes a request, what they may do, and the audit log. A node authenticates its clients; in embedded mode the caller
//! is unrestricted.

mod audit;
mod caller;
mod role;

pub use audit::{AuditLog, AuditedRequest, Trail};
pub use caller::{Caller, DelegatedCaller, LOCAL, Principal};
pub use role::{Permission, Role, TablePattern};
