//! One task of a sweep: some files, without the positions that the batch's events have handled.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::spec::TableMode;
use tidegate_delta::actions::AddFile;
use tidegate_delta::dv::DeletionVector;

use super::truncation;
use crate::events::ranges::key::Key;
use crate::merge::history;
use crate::merge::merged::Merged;
use crate::merge::part::MergePart;
use crate::merge::plan::{BatchTable, MergePlan, Numbers};
use crate::merge::slice::SliceMeans;
use crate::merge::snapshot::missing::{Missing, Tally};
use crate::merge::writing::dead_rows::{Dead, DeadRows};
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::table::context::JobTable;
use crate::table::progress::StateFile;

/// What a sweep does to the rows that it meets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SweepKind {
    /// Deletes the keys that a snapshot lacks.
    Missing,
    /// Truncates the keys of an SCD 2 table.
    History,
    /// Truncates rows.
    Truncate,
}

impl SweepKind {
    pub(super) fn of(means: &SliceMeans) -> Self {
        let history = means.history.as_ref();
        if means.snapshot.is_some() && means.table.resolved.spec.mode == TableMode::Snapshot {
            Self::Missing
        } else if history.is_some_and(|rules| !rules.new_truncates().is_empty()) {
            Self::History
        } else {
            Self::Truncate
        }
    }
}

/// A data file or a state file of the version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SweptFile {
    path: Arc<str>,
    is_state: bool,
    pub bytes: u64,
}

impl SweptFile {
    pub(super) fn data(file: &Arc<AddFile>) -> Self {
        Self {
            path: file.path.as_str().into(),
            is_state: false,
            bytes: file.size.unsigned_abs(),
        }
    }

    pub(super) fn state(file: &StateFile) -> Self {
        Self {
            path: file.path.as_str().into(),
            is_state: true,
            bytes: file.bytes,
        }
    }
}

/// The positions that a task skips.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Skipped {
    /// The encoded positions of each of its files.
    Sent(Vec<Key>),
    /// Those of all tasks, on the coordinator. They may be on disk until a task is sent.
    #[serde(skip)]
    Shared(Arc<DeadRows>),
}

/// Some files of a sweep.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SweepTask {
    pub(crate) plan: Arc<MergePlan>,
    pub(crate) files: Arc<Vec<SweptFile>>,
    pub(crate) skipped: Skipped,
    /// The tasks of the sweep.
    pub(crate) tasks: u32,
    /// Set if it repeats an accepted task only for the change rows, which were lost with their worker.
    pub(crate) is_for_feed: bool,
}

/// A task on the node that runs it.
struct Opened {
    table: BatchTable,
    numbers: Numbers,
    means: SliceMeans,
    directory: Arc<SpillDirectory>,
    data_files: Vec<Arc<AddFile>>,
    skipped: Arc<DeadRows>,
}

impl SweepTask {
    pub(super) fn new(
        plan: &Arc<MergePlan>,
        files: Vec<SweptFile>,
        skipped: Arc<DeadRows>,
    ) -> Self {
        Self {
            plan: Arc::clone(plan),
            files: Arc::new(files),
            skipped: Skipped::Shared(skipped),
            tasks: 1,
            is_for_feed: false,
        }
    }

    /// The size of its files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// The task with its positions encoded.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn for_worker(&self) -> Result<Self> {
        let mut task = self.clone();
        if let Skipped::Shared(all) = &self.skipped {
            let encode =
                |file: &SweptFile| Ok(Key::from(&*all.of(&file.path)?.positions.to_bytes()?));
            task.skipped = Skipped::Sent(self.files.iter().map(encode).collect::<Result<_>>()?);
        }
        Ok(task)
    }

    /// Counts the rows of its files for the checks of a snapshot.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn tally(
        &self,
        table: &JobTable,
        writer: u32,
        limits: &Limits,
    ) -> Result<Tally> {
        let opened = self.open(table, writer, limits)?;
        let missing = Missing::new(&opened.means, &self.plan.settled)?;
        missing.tally(&opened.data_files, &opened.skipped).await
    }

    /// Deletes or truncates the rows of its files.
    ///
    /// # Errors
    /// `OUT_OF_ORDER_SNAPSHOT_VERSION`; failures of storage.
    pub(crate) async fn run(
        &self,
        table: &JobTable,
        writer: u32,
        limits: &Limits,
    ) -> Result<MergePart> {
        let Opened {
            table,
            numbers,
            means,
            directory,
            data_files,
            skipped,
        } = self.open(table, writer, limits)?;
        let mut merged = Merged::new(limits, &directory)?;
        let output = &mut merged.output;
        match (SweepKind::of(&means), &means.history) {
            (SweepKind::Missing, _) => {
                let missing = Missing::new(&means, &self.plan.settled)?;
                Box::pin(missing.delete(data_files, &skipped, output)).await?;
            }
            (SweepKind::History, Some(rules)) => {
                let states = self.files.iter().filter(|file| file.is_state);
                let states: Vec<&str> = states.map(|file| &*file.path).collect();
                Box::pin(history::truncation::sweep(
                    &means, rules, data_files, &states, &skipped, output,
                ))
                .await?;
            }
            _ => {
                let mut sources =
                    Vec::from_iter(numbers.truncated_sources().map(|name| Some(name.as_str())));
                if sources.is_empty() || table.view.layout.source_key().is_some() {
                    sources = vec![None];
                }
                for source in sources {
                    let rules = numbers.sweep_rules(&table.view, source)?;
                    for file in &data_files {
                        let replaced = skipped.of(&file.path)?.positions;
                        Box::pin(truncation::sweep_file(
                            &table.view,
                            (&rules, source),
                            file,
                            &replaced,
                            output,
                        ))
                        .await?;
                    }
                }
            }
        }
        Ok(MergePart {
            table,
            merged,
            wants_feed: means.rules.feed(),
        })
    }

    fn open(&self, table: &JobTable, writer: u32, limits: &Limits) -> Result<Opened> {
        let plan = &self.plan;
        let directory = SpillDirectory::new(limits, table.attempt);
        let table = BatchTable::open(table, &plan.settled, plan.rebuilt_index.clone(), writer)?;
        table.view.share_floors(self.tasks);
        let numbers = Numbers::new(&table.view, plan)?;
        let data_files = self.files.iter().filter(|file| !file.is_state);
        let data_files = data_files.map(|file| table.view.file(&file.path).cloned());
        let skipped = match &self.skipped {
            Skipped::Shared(all) => Arc::clone(all),
            Skipped::Sent(encoded) => {
                let mut all = DeadRows::new(&directory, limits.list_bytes());
                for (file, bytes) in self.files.iter().zip(encoded) {
                    let positions = DeletionVector::from_bytes(&file.path, bytes)?;
                    let named = positions.len();
                    all.add_dead(Arc::clone(&file.path), &Dead { positions, named })?;
                }
                Arc::new(all)
            }
        };
        Ok(Opened {
            data_files: data_files.collect::<Result<_>>()?,
            means: SliceMeans::new(&table.view, &numbers, limits)?,
            table,
            numbers,
            directory,
            skipped,
        })
    }
}
