//! Access control: who calls, what they may do, and the audit log.

#![expect(dead_code, reason = "requests are not authenticated yet")]

mod audit;
mod caller;
mod role;

pub use caller::Caller;
pub use role::{Permission, Role, TablePattern};
