//! A column change as a job: tasks rewrite whole files, and then build the index.

use std::sync::Arc;

use tidegate_change::{Result, Warnings};
use tidegate_delta::TableDefinition;
use tidegate_delta::actions::{Action, AddFile, DomainMetadata};

use super::index;
use super::pool::Pool;
use super::scheduler::{Job, unexpected};
use super::task::{Outcome, Task};
use crate::maintenance::privacy::hiding::HidePlan;
use crate::maintenance::reshape::{Reshape, ReshapeOutcome, ReshapeTask};
use crate::resources::limits::Limits;
use crate::resources::spill::batched;
use crate::table::context::JobTable;
use crate::table::progress;
use crate::work::PhaseMeans;

/// Tasks for each slot, and for a job at most.
const TASKS: (u64, u64) = (4, 512);

/// Writes the files and the index of a table with other columns. Returns the actions of the commit, and its warnings.
///
/// # Errors
/// Failures of storage or of workers; `INVALID_ALTER` for values that a merged column cannot hold.
pub async fn reshape(
    reshape: &Reshape,
    table: &JobTable,
    limits: &Limits,
    pool: Option<Arc<dyn Pool>>,
) -> Result<(Vec<Action>, Warnings)> {
    let (whole, (mut actions, mut warnings)) = (reshape.whole()?, reshape.definition()?);
    let bytes: u64 = whole
        .files
        .iter()
        .map(|file| file.size.unsigned_abs())
        .sum();
    let (files_count, has_states) = (whole.files.len(), !whole.states.is_empty());
    let means = PhaseMeans {
        limits: limits.clone(),
        observer: None,
    };
    let mut job = Job::new(pool, (table.attempt, means), &[], bytes).on(table);
    let tasks = match job.width()?.filter(|_| !reshape.is_indivisible()) {
        Some(width) => divided(
            whole,
            bytes.div_ceil((width.slots as u64 * TASKS.0).min(TASKS.1)),
        ),
        None => vec![whole],
    };
    let tasks = tasks.into_iter().map(|task| Task::Reshape(Arc::new(task)));
    let mut written = ReshapeOutcome::default();
    for outcome in job.run_all(tasks.collect()).await? {
        let Outcome::Reshape(own) = outcome else {
            return Err(unexpected());
        };
        written.files.extend(own.files);
        written.states.extend(own.states);
        written.kept.extend(own.kept);
        written.has_equal_versions |= own.has_equal_versions;
    }
    let moves_rows = has_states || written.kept.len() < files_count;
    let (definition, (files, warning)) = (actions.len(), reshape.actions(written, table.now_ms)?);
    actions.extend(files);
    warning.into_iter().for_each(|own| warnings.push(own));
    if !moves_rows && reshape.keeps_files() {
        return Ok((actions, warnings));
    }
    let next = reshape.table_after(table, &actions)?;
    job.advance(&next, &actions[..definition])?;
    let index = Box::pin(index::build(&job, &next)).await?.to_json()?;
    actions.push(Action::Domain(DomainMetadata::set(progress::INDEX, index)));
    Ok((actions, warnings))
}

impl HidePlan {
    /// Rewrites all files of the table without the hidden values. Returns the actions of the commit.
    ///
    /// # Errors
    /// Failures of storage or of workers.
    pub async fn rewrite(
        &self,
        table: &JobTable,
        limits: &Limits,
        pool: Option<Arc<dyn Pool>>,
    ) -> Result<Vec<Action>> {
        let (mut actions, warnings) = match &self.reshape {
            Some(rows) => Box::pin(reshape(rows, table, limits, pool)).await?,
            None => {
                let definition = TableDefinition::evolve(&self.after, &table.snapshot)?;
                (
                    definition.changes_from(&table.snapshot),
                    Warnings::default(),
                )
            }
        };
        actions.extend(Box::pin(self.other_actions(table, &warnings.into_vec())).await?);
        Ok(actions)
    }
}

/// Tasks of about so many bytes. State files keep their order.
fn divided(mut whole: ReshapeTask, task_bytes: u64) -> Vec<ReshapeTask> {
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let (files, states) = (
        std::mem::take(&mut whole.files),
        std::mem::take(&mut whole.states),
    );
    let state_bytes = states
        .iter()
        .map(|file| file.bytes)
        .sum::<u64>()
        .div_ceil(TASKS.1);
    let files = batched(
        files,
        |file: &Arc<AddFile>| size(file.size.unsigned_abs()),
        size(task_bytes),
    );
    let states = batched(
        states,
        |file| size(file.bytes),
        size(task_bytes.max(state_bytes)),
    );
    let files = files.into_iter().map(|files| ReshapeTask {
        files,
        ..whole.clone()
    });
    files
        .chain(states.into_iter().map(|states| ReshapeTask {
            states,
            ..whole.clone()
        }))
        .collect()
}
