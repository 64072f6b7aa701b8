//! What a cascade adds to the receipt, or to the cost, of its first table.

use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result, TableVersion, Warning, WarningCode};

use super::plan::{CascadeAction, CascadeStep};

/// What a cascade needs of one table's receipt or cost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableOutcome {
    /// Whether the erasure found anything, and so deletes the earlier versions.
    pub matched: bool,
    /// The keys that neither this erasure nor an earlier one has found.
    pub keys_unmatched: usize,
    /// None if the table was left as it is.
    pub removed: Option<RemovedData>,
    pub warnings: Vec<Warning>,
}

/// The fields of a derived table's report that the cascade repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RemovedData {
    pub rows_deleted: u64,
    pub rejects_deleted: u64,
    pub bytes_rewritten: u64,
    #[serde(flatten)]
    pub history: RemovedHistory,
}

/// The versions that a dry run would delete, or what remains after an erasure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum RemovedHistory {
    Estimated {
        versions_lost: Vec<TableVersion>,
    },
    Deleted {
        oldest_version: u64,
        nodes_pending: Vec<u64>,
        receipt: Option<String>,
    },
}

/// One item of the receipt's list `cascade`.
#[derive(Debug, Serialize)]
pub struct StepOutcome {
    table: String,
    action: CascadeAction,
    #[serde(flatten)]
    removed: Option<RemovedData>,
}

/// A table that may still have values of the erased rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NotReached {
    pub table: String,
    pub reason: String,
    pub command: String,
}

impl NotReached {
    /// A table whose rows the user must select.
    fn new(table: &str, reason: String) -> Self {
        Self {
            table: table.to_owned(),
            reason,
            command: format!("tidegate erase {table} --where CONDITION --cascade"),
        }
    }
}

/// What a cascade has done so far.
#[derive(Debug, Default)]
pub struct CascadeOutcome {
    root: String,
    /// The columns of the first table that identify the rows, as messages list them.
    columns: String,
    pub steps: Vec<StepOutcome>,
    pub warnings: Vec<Warning>,
    pub not_reached: Vec<NotReached>,
}

impl CascadeOutcome {
    /// Starts a cascade that follows these columns of the table `root`.
    pub fn new(root: &str, columns: &[String]) -> Self {
        Self {
            root: root.to_owned(),
            columns: columns.join(", "),
            ..Self::default()
        }
    }

    /// Lists a step that has succeeded, unless it did nothing in a table that it has not reached.
    pub fn add(&mut self, step: &CascadeStep, mut action: CascadeAction, outcome: TableOutcome) {
        let removed = outcome.removed;
        let has_deleted_rows =
            !step.is_refreshed && removed.as_ref().is_some_and(|data| data.rows_deleted > 0);
        if has_deleted_rows || (action == CascadeAction::None && outcome.matched) {
            action = CascadeAction::Erase;
        }
        if action == CascadeAction::None && self.unreached_rows(step).is_some() {
            return;
        }
        self.steps.push(StepOutcome {
            table: step.table.clone(),
            action,
            removed,
        });
        for mut warning in outcome.warnings {
            // The first table reports these for the whole request.
            if !warning.is(WarningCode::ErasureUnmatched)
                && !warning.is(WarningCode::ErasedKeyInSource)
            {
                warning.message = format!("table {}: {}", step.table, warning.message);
                self.warnings.push(warning);
            }
        }
    }

    /// Whether any derived table is changed.
    pub fn has_actions(&self) -> bool {
        self.steps
            .iter()
            .any(|step| step.action != CascadeAction::None)
    }

    /// Why a table may have values of the erased rows although its step has succeeded.
    pub fn unreached_rows(&self, step: &CascadeStep) -> Option<NotReached> {
        let mut missed = self.not_reached.iter();
        if let Some(input) = missed.find(|missed| step.inputs.contains(&missed.table)) {
            return Some(NotReached {
                table: step.table.clone(),
                reason: format!("it reads {}, which was not reached", input.table),
                command: input.command.clone(),
            });
        }
        let input = step
            .untraced_input
            .as_ref()
            .filter(|_| !step.is_refreshed)?;
        let columns = &self.columns;
        let reason = match (columns.as_str(), &step.ambiguous_input) {
            (_, Some(other)) => format!(
                "its copy of {}({columns}) also has values from {other}",
                self.root
            ),
            ("", _) => {
                "the columns of the condition have no values that identify its rows".to_owned()
            }
            _ => format!(
                "its rows from {input} have no known copy of {}({columns}), or came through a dropped table",
                self.root
            ),
        };
        Some(NotReached::new(&step.table, reason))
    }
}

/// Fails if a receipt shows that values remain: in tables that were not reached, or where its warnings say.
///
/// # Errors
/// `ERASURE_INCOMPLETE`, with the reasons and the commands.
pub fn require_complete(missed: &[NotReached], warnings: &[Warning]) -> Result<()> {
    let tables = missed
        .iter()
        .map(|table| format!("table {}: {}", table.table, table.reason));
    let findings = warnings.iter().filter(|warning| {
        warning.is(WarningCode::ErasureIncomplete) || warning.is(WarningCode::RejectsNotMatched)
    });
    let remains = Vec::from_iter(tables.chain(findings.map(|warning| warning.message.clone())));
    if remains.is_empty() {
        return Ok(());
    }
    let mut commands = Vec::from_iter(missed.iter().map(|table| format!("`{}`", table.command)));
    commands.sort();
    commands.dedup();
    let remedy = match commands.is_empty() {
        true => "remove them and repeat the command".to_owned(),
        false => format!("run {}", commands.join(" and ")),
    };
    let message = format!("values may remain: {}", remains.join("; "));
    Err(
        Error::new(Code::ErasureIncomplete, message).with_hint(format!(
            "{remedy}, or accept the remains with --allow-remains"
        )),
    )
}
