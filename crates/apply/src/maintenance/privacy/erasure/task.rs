//! The parts of an erasure that workers run.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_delta::actions::to_bytes;
use tidegate_index::RunDescriptor;

use super::files::File;
use super::finder::{Found, ScanTask};
use super::purge::PurgeTask;
use super::rewrite::{Replacement, replace};
use crate::resources::limits::Limits;
use crate::table::TableView;

/// The most files or hashes in one message.
const MESSAGE_ITEMS_MAX: usize = 25_000;

/// A part of an erasure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EraseTask(pub(crate) Step);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    Scan(ScanTask),
    Replace(Vec<(File, Found)>),
    Purge(PurgeTask),
}

/// The result of a task. Each step fills its own fields.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EraseOutcome {
    pub found: BTreeMap<String, Found>,
    pub replacements: Vec<Replacement>,
    /// The actions for the replaced data files, as the text of a commit.
    pub actions: String,
    pub runs: BTreeMap<String, Option<RunDescriptor>>,
}

impl EraseTask {
    pub(crate) fn name(&self) -> &'static str {
        match self.0 {
            Step::Scan(_) => "search",
            Step::Replace(_) => "rewrite",
            Step::Purge(_) => "index",
        }
    }

    pub(crate) fn writes_files(&self) -> bool {
        !matches!(self.0, Step::Scan(_))
    }

    pub(crate) fn is_oversized(&self) -> bool {
        let items = match &self.0 {
            Step::Scan(task) => task.hashes.len(),
            Step::Replace(files) => files.len(),
            Step::Purge(task) => task.replacements.len(),
        };
        items > MESSAGE_ITEMS_MAX
    }

    pub(crate) async fn run(&self, table: TableView, limits: &Limits) -> Result<EraseOutcome> {
        let table = Arc::new(table);
        let mut outcome = EraseOutcome::default();
        match &self.0 {
            Step::Scan(task) => outcome.found = task.run(&table).await?,
            Step::Replace(files) => {
                let mut actions = Vec::new();
                for (file, found) in files {
                    let replaced = replace(&table, file, &found.positions, limits, &mut actions);
                    outcome.replacements.push(Box::pin(replaced).await?);
                }
                if !actions.is_empty() {
                    outcome.actions = String::from_utf8_lossy(&to_bytes(&actions)?).into_owned();
                }
            }
            Step::Purge(task) => outcome.runs = Box::pin(task.run(&table)).await?,
        }
        Ok(outcome)
    }
}
