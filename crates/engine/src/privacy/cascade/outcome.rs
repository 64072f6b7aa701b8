//! What a cascade adds to the receipt, or to the cost, of its first table.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result, WarningCode};

/// The fields of a derived table's own report that the cascade repeats.
const REPEATED_FIELDS: [&str; 7] = [
    "rows_deleted",
    "rejects_deleted",
    "bytes_rewritten",
    "versions_lost",
    "oldest_version",
    "nodes_pending",
    "receipt",
];

/// What happens to a derived table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Erase,
    Refresh,
    DeleteVersions,
    None,
}

/// A table that may still have values of the erased rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NotReached {
    pub table: String,
    pub reason: String,
    pub command: String,
}

impl NotReached {
    /// A table whose rows the user must select.
    pub(super) fn new(table: &str, reason: String) -> Self {
        Self {
            table: table.to_owned(),
            reason,
            command: format!("tidegate erase {table} --where CONDITION --cascade"),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    steps: Vec<Value>,
    pub warnings: Vec<Value>,
    pub not_reached: Vec<NotReached>,
}

impl Outcome {
    /// Adds a table with its own receipt or cost, which is null if it was left as it is.
    pub(super) fn add(&mut self, table: &str, action: Action, report: &Value) {
        let mut step = json!({"table": table, "action": action});
        for field in REPEATED_FIELDS {
            if let Some(value) = report.get(field) {
                step[field] = value.clone();
            }
        }
        self.steps.push(step);
        // The first table reports these for the whole request.
        let repeated = [
            WarningCode::ErasureUnmatched,
            WarningCode::ErasedKeyInSource,
        ]
        .map(|code| json!(code.as_str()));
        for mut warning in report["warnings"].as_array().cloned().unwrap_or_default() {
            if !repeated.contains(&warning["code"]) {
                let message = warning["message"].as_str().unwrap_or_default();
                warning["message"] = format!("table {table}: {message}").into();
                self.warnings.push(warning);
            }
        }
    }

    pub(super) fn has_actions(&self) -> bool {
        self.steps
            .iter()
            .any(|step| step["action"] != json!(Action::None))
    }

    pub(super) fn add_to(self, report: &mut Value) {
        report["cascade"] = self.steps.into();
        report["not_reached"] = json!(self.not_reached);
        if let Some(warnings) = report["warnings"].as_array_mut() {
            warnings.extend(self.warnings);
        }
    }
}

/// Fails if the receipt of a cascade lists tables that it has not reached.
///
/// # Errors
/// `ERASURE_INCOMPLETE`, with the reasons and the commands.
pub fn require_reached(receipt: &Value) -> Result<()> {
    let missed = Option::<Vec<NotReached>>::deserialize(&receipt["not_reached"])
        .map_err(|e| Error::internal("failed to parse a receipt").with_source(e))?
        .unwrap_or_default();
    if missed.is_empty() {
        return Ok(());
    }
    let tables = Vec::from_iter(
        missed
            .iter()
            .map(|table| format!("{} ({})", table.table, table.reason)),
    );
    let mut commands = Vec::from_iter(missed.into_iter().map(|table| table.command));
    commands.sort();
    commands.dedup();
    let message = format!("the erasure did not reach {}", tables.join(", "));
    Err(Error::new(Code::ErasureIncomplete, message)
        .with_hint(format!("run {}", commands.join("; "))))
}
