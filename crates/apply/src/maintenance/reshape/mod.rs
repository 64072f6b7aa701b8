//! Rewrites a table's files once, when columns are renamed, dropped or given a default, or when Iceberg needs it.
//!
//! Delta's column mapping would avoid the rewrite, but some readers reject it and it cannot fill a default. `columns`
//! decides what each column is made of, `rows` converts batches, and `authors` maintains the hidden record of which
//! event set each column.

mod authors;
mod columns;
mod rows;
mod versions;

use std::sync::Arc;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Code, Error, Result, Warning, Warnings};
use tidegate_delta::actions::{Action, AddFile, DomainMetadata};
use tidegate_delta::data::{DataFileWriter, ReadOptions, WriterOptions, read_file};
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::{PartitionValues, TableDefinition, TableRoot, TableSnapshot};
use tidegate_index::OpenIndexes;

use self::columns::ColumnPlan;
use self::versions::EqualVersions;
use crate::maintenance::index_rebuild;
use crate::merge::writing::slice_output::Output;
use crate::read::deliveries::identity::keep_record_identity;
use crate::read::known_rows::with_digests;
use crate::read::settle::Settled;
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::table::progress::{self, StateFile, StateManifest};
use crate::table::reader_features::report_reader_features;
use crate::table::{Attempt, TableView, state_files};
use crate::work::{Manifest, Work};

/// The warnings that compare a batch's columns with the table's. Only the run before the rewrite can do that.
const RAISED_ONCE: [&str; 4] = [
    "COLUMN_CHANGED",
    "NEW_COLUMN",
    POSSIBLE_DROP,
    "POSSIBLE_RENAME",
];
const POSSIBLE_DROP: &str = "POSSIBLE_DROP";

/// A change of spec that the stored rows must follow.
#[derive(Debug)]
pub struct Reshape {
    snapshot: Arc<TableSnapshot>,
    plan: ColumnPlan,
    /// What identifies the records of an append table afterwards.
    identity: Option<Action>,
}

/// Where and as what a [`Reshape`] writes.
#[derive(Clone, Debug)]
pub struct ReshapeWork {
    /// The table's location.
    pub root: TableRoot,
    /// The attempt whose name every file carries.
    pub attempt: AttemptId,
    /// The time of the new files, ms since the epoch.
    pub now_ms: i64,
    /// Memory and temporary space.
    pub limits: Limits,
    /// Indexes that the node has open.
    pub indexes: OpenIndexes,
}

impl Manifest {
    /// The result of a batch whose columns require a [`Reshape`] first, if they do: the new spec, and no actions.
    /// The batch runs again afterwards.
    ///
    /// # Errors
    /// As [`Reshape::between`].
    pub fn of_reshape(work: &Work, settled: &Settled) -> Result<Option<Self>> {
        let reshape = Reshape::between(&work.snapshot, &work.resolved, &settled.resolved)?;
        Ok(reshape.map(|_| {
            let mut manifest = Self {
                resolved: Some(settled.resolved.clone()),
                warnings: settled.counts.warnings.clone().into_vec(),
                ..Self::default()
            };
            let is_final = |own: &Warning| RAISED_ONCE.contains(&own.code.as_str());
            manifest.warnings.retain(is_final);
            manifest.counters.events = settled.counts.events;
            manifest
        }))
    }

    /// Corrects the warnings of a run that follows the batch's own [`Reshape`]. That run finds the batch's new columns
    /// in the table, so the events that predate them look like a drop.
    pub fn follow_reshape(&mut self) {
        self.warnings.retain(|own| own.code != POSSIBLE_DROP);
    }
}

impl Reshape {
    /// What must be rewritten so that a version with the spec `before` gets `after`; None if nothing must.
    ///
    /// # Errors
    /// `INVALID_VALUE` for a default that does not fit its column; `UNSUPPORTED` for files of other engines.
    pub fn between(
        snapshot: &Arc<TableSnapshot>,
        before: &ResolvedSpec,
        after: &ResolvedSpec,
    ) -> Result<Option<Self>> {
        if before == after
            || (snapshot.files.is_empty() && !snapshot.domains.contains_key(progress::STATE))
        {
            return Ok(None);
        }
        let Some(plan) = ColumnPlan::between(before, after)? else {
            return Ok(None);
        };
        if snapshot.files.iter().any(|file| !file.is_own()) {
            let message = format!(
                "table {}: cannot rewrite its columns, because another engine appended rows",
                after.spec.name
            );
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("copy the rows into a new table with CREATE TABLE … AS SELECT"));
        }
        Ok(Some(Self {
            snapshot: Arc::clone(snapshot),
            plan,
            identity: keep_record_identity(snapshot, before, after)?,
        }))
    }

    /// Writes the new files and their index. Returns the actions of the commit, and its warnings.
    ///
    /// # Errors
    /// Failures of storage; `INVALID_ALTER` for values that a merged column cannot hold.
    pub async fn run(&self, work: &ReshapeWork) -> Result<(Vec<Action>, Warnings)> {
        let definition = TableDefinition::evolve(&self.plan.resolved, &self.snapshot)?;
        let mut actions = definition.changes_from(&self.snapshot);
        let mut warnings = Warnings::default();
        report_reader_features(&self.snapshot, &actions, &mut warnings);
        let table = self.view(work, &actions)?;
        let data_change = self.plan.changes_values();
        let mut versions = EqualVersions::default();
        for file in self.snapshot.files.iter() {
            actions.push(Action::Remove(file.to_remove(work.now_ms, data_change)));
            let written = self.rewrite_file(&table, file, &work.limits, &mut versions);
            actions.extend(Box::pin(written).await?.map(Action::Add));
        }
        versions
            .warning()
            .into_iter()
            .for_each(|own| warnings.push(own));
        actions.extend(self.identity.clone());
        if self.plan.changes_states() {
            let mut files = Vec::new();
            for state in &table.states.files {
                files.extend(self.rewrite_state(&table, state).await?);
            }
            let states = DomainMetadata::of(progress::STATE, &StateManifest { files })?;
            actions.push(Action::Domain(states));
        }
        let mut table = self.view(work, &actions)?;
        let directory = SpillDirectory::new(&work.limits, work.attempt);
        index_rebuild::rebuild(&mut table, &work.limits, &directory).await?;
        let index = table.index.manifest().to_json()?;
        actions.push(Action::Domain(DomainMetadata::set(progress::INDEX, index)));
        Ok((actions, warnings))
    }

    /// The table as it would be after these actions.
    fn view(&self, work: &ReshapeWork, actions: &[Action]) -> Result<TableView> {
        let version = self.snapshot.version.next();
        let snapshot = Arc::new(self.snapshot.advance(version, actions)?);
        let attempt = Attempt {
            id: work.attempt,
            now_ms: work.now_ms,
            sources: Vec::new(),
            first_file: 0,
            indexes: work.indexes.clone(),
        };
        let spec = (self.plan.resolved.clone(), self.plan.resolved.layout()?);
        let schema = snapshot.schema().clone();
        TableView::open(&work.root, &snapshot, schema, spec, attempt)
    }

    /// Copies the live rows of a file in their order.
    async fn rewrite_file(
        &self,
        table: &TableView,
        file: &AddFile,
        limits: &Limits,
        versions: &mut EqualVersions,
    ) -> Result<Option<AddFile>> {
        let options = ReadOptions {
            batch_bytes: Some(limits.stored_bytes(1)),
            ..ReadOptions::live(self.plan.before.file_schema())
        };
        let mut stream = read_file(&table.root, self.snapshot.schema(), file, &options).await?;
        let mut open: Option<DataFileWriter> = None;
        while let Some(batch) = stream.next_batch().await? {
            let rows = rows::convert(&self.plan, &batch.rows, &table.file_schema, &table.encoder)?;
            if self.plan.removes_columns() {
                versions.add(table, &rows)?;
            }
            let writer = match &mut open {
                Some(writer) => writer,
                slot => {
                    let partition = PartitionValues::of_row(&table.schema, &rows, 0)?;
                    slot.insert(self.writer(table, file, &partition)?)
                }
            };
            writer.write(&with_digests(table, &rows)?).await?;
        }
        match open {
            Some(writer) => writer.finish().await,
            None => Ok(None),
        }
    }

    fn writer(
        &self,
        table: &TableView,
        replaced: &AddFile,
        partition: &PartitionValues,
    ) -> Result<DataFileWriter> {
        let level = FileLevel::of(&replaced.path).unwrap_or(FileLevel::Fresh);
        let name = names::data_file(level, table.attempt, table.next_file());
        let options = WriterOptions {
            data_change: self.plan.changes_values(),
            is_sparse: replaced.is_sparse(),
            is_sorted: replaced.key_range().is_some(),
            has_dictionaries: true,
            ..state_files::writer_options(table, table.now_ms)
        };
        DataFileWriter::new(&table.root, &table.schema, partition, &name, options)
    }

    async fn rewrite_state(&self, table: &TableView, state: &StateFile) -> Result<Vec<StateFile>> {
        let before = state_files::stored_schema(&self.plan.before);
        let rows = state_files::read_state(&table.root, &state.path, &before, None).await?;
        let after = state_files::stored_schema(&table.layout);
        let rows = rows::convert(&self.plan, &rows, &after, &table.encoder)?;
        // The index is rebuilt, so the keys' hashes are not needed.
        let mut output = Output::default();
        output.write_tombstones(table, &rows, &[]).await?;
        Ok(output.states)
    }
}
