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
    /// Identifies one call, so that the DML in it commits once if the client sends it again.
    pub id: Option<String>,
    /// The caller's own id. The script then continues without its client, and a retry joins each write or gets its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_id: Option<String>,
    /// Added to the line numbers in errors.
    #[serde(default)]
    pub line_offset: u64,
}

/// The job id of a script's write, which counts from 1.
#[must_use]
pub fn write_job_id(retry_id: &str, number: usize) -> String {
    if number == 1 {
        retry_id.to_owned()
    } else {
        format!("{retry_id}#{number}")
    }
}
