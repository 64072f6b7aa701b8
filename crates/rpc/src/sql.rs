//! SQL as a Flight `DoGet` with a JSON ticket. Unlike Flight SQL, it carries a session and an idempotency key.

use serde::{Deserialize, Serialize};

/// Schema metadata of a result: `rows` for a query, `status` for any other statement.
pub const KIND: &str = "tidegate.kind";
/// Schema metadata of a result: what a statement other than a query did.
pub const MESSAGE: &str = "tidegate.message";
/// Schema metadata of a result: the value of [`SqlTicket::session`] for the next statement.
pub const SESSION: &str = "tidegate.session";

/// A script to run. The response holds the result of its last statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SqlTicket {
    /// Statements separated by semicolons.
    pub sql: String,
    /// The temporary views and the current schema, as an earlier result returned them.
    pub session: Option<String>,
    /// DML that is sent again with the same id commits once.
    pub id: Option<String>,
    /// Added to the line numbers in errors.
    #[serde(default)]
    pub line_offset: u64,
}
