//! Rewrites a table's files once, when columns are renamed, dropped or given a default, or when `readers` need it.
//!
//! `columns` decides what each column is made of, `rows` converts batches, and `authors` maintains the hidden record of
//! which event set each column. Under column mapping, a rename or drop rewrites only the files whose record names the column.

mod authors;
mod columns;
mod readers;
pub(super) mod rows;
mod versions;

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::Schema;
use serde::{Deserialize, Serialize};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, Warnings, hidden};
use tidegate_delta::actions::{Action, AddFile, DomainMetadata};
use tidegate_delta::data::{DataFileWriter, ReadOptions, read_file};
use tidegate_delta::{PartitionValues, TableDefinition, TableSnapshot, properties};
use tidegate_privacy::guard::StoredMasks;
use tidegate_privacy::hashes::NameKey;
use tidegate_privacy::hiding::RowIdRewrite;

use self::columns::ColumnPlan;
use self::readers::ReaderFix;
use self::versions::EqualVersions;
use crate::merge::writing::slice_output::Output;
use crate::read::deliveries::identity::keep_record_identity;
use crate::read::privacy::masks::MASK_DOMAIN;
use crate::read::settle::Settled;
use crate::resources::limits::Limits;
use crate::table::context::JobTable;
use crate::table::digests::with_digests;
use crate::table::progress::{self, StateFile, StateManifest};
use crate::table::ranges::TableRanges;
use crate::table::reader_features::report_reader_features;
use crate::table::{TableView, state_files};
use crate::work::{Manifest, Work};

/// The warnings that compare a batch's columns with the table's. Only the run before the rewrite can do that.
const RAISED_ONCE: [WarningCode; 5] = [
    WarningCode::ColumnChanged,
    WarningCode::ColumnSplit,
    WarningCode::NewColumn,
    WarningCode::PossibleDrop,
    WarningCode::PossibleRename,
];

fn interrupted_streams(version: u64) -> Warning {
    let next = version + 1;
    let message = format!(
        "version {version} renamed or dropped it, so Spark cannot read the change feed before that version, and its \
         streams that are behind fail; read what they missed with `tidegate changes`, and restart them with a new \
         checkpoint and startingVersion {next}; to avoid this, set `column_mapping: name`"
    );
    Warning::new(WarningCode::StreamsInterrupted, message)
}

/// A change of spec that the stored rows must follow.
#[derive(Debug)]
pub struct Reshape {
    snapshot: Arc<TableSnapshot>,
    pub(super) before: Arc<ResolvedSpec>,
    pub(super) plan: ColumnPlan,
    /// What identifies the records of an append table afterwards.
    identity: Option<Action>,
    /// Whether the table has column mapping afterwards.
    is_mapped: bool,
    reader_fix: Option<ReaderFix>,
    pub(super) row_ids: RowIdRewrite,
    pub(super) name_key: Option<NameKey>,
}

/// The files that one task of a [`Reshape`] rewrites.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReshapeTask {
    /// The spec before the change.
    pub before: Arc<ResolvedSpec>,
    /// The spec after it.
    pub after: Arc<ResolvedSpec>,
    pub files: Vec<Arc<AddFile>>,
    pub states: Vec<StateFile>,
    /// Whether the rewrite hides columns.
    #[serde(default)]
    pub is_hiding: bool,
    /// Set if only other engines need the rewrite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reader_fix: Option<ReaderFix>,
    /// Keys the upload names in the row ids that are replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_key: Option<NameKey>,
}

/// What a task wrote.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReshapeOutcome {
    pub files: Vec<AddFile>,
    /// The paths of the task's files that stay as they are.
    #[serde(default)]
    pub kept: BTreeSet<String>,
    /// In the order of the files that they replace.
    pub states: Vec<StateFile>,
    /// Whether consecutive SCD 2 versions among its rows have become equal.
    pub has_equal_versions: bool,
}

impl Manifest {
    /// The result of a batch whose columns require a [`Reshape`] first, if they do: the new spec, and no actions.
    /// The batch runs again afterwards.
    ///
    /// # Errors
    /// As [`Reshape::between`].
    pub(crate) fn of_reshape(work: &Work, settled: &Settled) -> Result<Option<Self>> {
        let reshape = Reshape::between(&work.snapshot, &work.resolved, &settled.resolved)?;
        Ok(reshape.map(|_| {
            let mut manifest = Self {
                resolved: Some(settled.resolved.clone()),
                warnings: settled.counts.warnings.clone().into_vec(),
                ..Self::default()
            };
            let is_final = |own: &Warning| RAISED_ONCE.iter().any(|code| own.is(*code));
            manifest.warnings.retain(is_final);
            manifest.counters.events = settled.counts.events;
            manifest
        }))
    }

    /// Corrects the warnings of a run that follows the batch's own [`Reshape`]. That run finds the batch's new columns
    /// in the table, so the events that predate them look like a drop.
    pub fn follow_reshape(&mut self) {
        self.warnings
            .retain(|own| !own.is(WarningCode::PossibleDrop));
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
        Self::planned(snapshot, before, after, false, None)
    }

    /// The rewrite of all files that hides columns; None if the table's columns are not known yet.
    pub(super) fn hiding(
        snapshot: &Arc<TableSnapshot>,
        before: &ResolvedSpec,
        after: &ResolvedSpec,
    ) -> Result<Option<Self>> {
        if snapshot.files.is_empty()
            && !before
                .layout()
                .is_ok_and(|layout| layout.sequence_type.is_some())
        {
            return Ok(None);
        }
        let stored: StoredMasks = snapshot.domain(MASK_DOMAIN)?;
        let count_rows = || {
            snapshot
                .files
                .iter()
                .map(|file| file.num_records())
                .sum::<Result<u64>>()
        };
        let row_ids = RowIdRewrite::of(&stored, before, after, count_rows)?;
        let planned = Self::planned(snapshot, before, after, true, None)?;
        Ok(planned.map(|reshape| Self {
            row_ids,
            identity: None,
            ..reshape
        }))
    }

    fn planned(
        snapshot: &Arc<TableSnapshot>,
        before: &ResolvedSpec,
        after: &ResolvedSpec,
        is_hiding: bool,
        reader_fix: Option<ReaderFix>,
    ) -> Result<Option<Self>> {
        let Some(plan) = ColumnPlan::between(before, after, is_hiding, reader_fix)? else {
            return Ok(None);
        };
        let is_mapped = !after.spec.column_mapping.is_off()
            || snapshot.property(properties::MAPPING_MODE) == Some("name");
        if reader_fix.is_none()
            && !(is_mapped && plan.changes_only_names())
            && snapshot.files.iter().any(|file| !file.is_own())
        {
            let message = format!(
                "table {}: cannot rewrite its columns, because another engine appended rows",
                after.spec.name
            );
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("copy the rows into a new table with CREATE TABLE … AS SELECT"));
        }
        Ok(Some(Self {
            snapshot: Arc::clone(snapshot),
            before: Arc::new(before.clone()),
            plan,
            is_mapped,
            reader_fix,
            row_ids: RowIdRewrite::Kept,
            name_key: None,
            identity: keep_record_identity(snapshot, before, after)?,
        }))
    }

    /// The version that is rewritten.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<TableSnapshot> {
        &self.snapshot
    }

    /// The actions that define the new columns, and their warnings.
    ///
    /// # Errors
    /// `INVALID_ALTER` for columns that the table cannot take.
    pub(crate) fn definition(&self) -> Result<(Vec<Action>, Warnings)> {
        let definition = TableDefinition::evolve(&self.plan.resolved, &self.snapshot)?;
        let mut actions = definition.changes_from(&self.snapshot);
        let mut warnings = Warnings::default();
        // A widening is reported by whoever asked for it, whether or not it rewrites files.
        if self.reader_fix.is_none() {
            report_reader_features(&self.snapshot, &actions, &mut warnings);
        }
        if self.plan.is_hiding {
            // A boundary can be a row id, which digests hidden values, or the key of a deleted row.
            actions.extend(TableRanges::default().action(&self.snapshot)?);
            return Ok((actions, warnings));
        }
        for target in self
            .plan
            .targets
            .iter()
            .filter(|target| target.new_mask.is_some())
        {
            let message = format!(
                "a clear column took this masked name; its values are masked now, but not in earlier versions; to \
                 delete those, run `tidegate table hide {}`",
                self.before.spec.name
            );
            warnings.push(
                Warning::new(WarningCode::HiddenValuesStored, message).in_column(&target.name),
            );
        }
        if let Some(column) = self.plan.moved().first().filter(|_| !self.is_mapped) {
            warnings.push(interrupted_streams(self.snapshot.version.next().0).in_column(*column));
        }
        Ok((actions, warnings))
    }

    /// Whether the files stay, except those whose rows name a moved column.
    pub(crate) fn keeps_files(&self) -> bool {
        self.is_mapped && self.plan.changes_only_names()
    }

    /// The files that are rewritten unless a task finds that they can stay.
    fn affected(&self) -> impl Iterator<Item = &Arc<AddFile>> {
        let may_name_columns = |file: &AddFile| {
            file.is_own() && (self.plan.before.history.is_some() || file.holds_sparse())
        };
        self.snapshot
            .files
            .iter()
            .filter(move |file| match self.reader_fix {
                Some(fix) => fix.rewrites(file),
                None => !self.keeps_files() || may_name_columns(file),
            })
    }

    /// All files that must be rewritten, as one task.
    ///
    /// # Errors
    /// `CORRUPT` for an invalid list of state files.
    pub(crate) fn whole(&self) -> Result<ReshapeTask> {
        let states: StateManifest = self.snapshot.domain(progress::STATE)?;
        Ok(ReshapeTask {
            before: Arc::clone(&self.before),
            after: Arc::new(self.plan.resolved.clone()),
            is_hiding: self.plan.is_hiding,
            reader_fix: self.reader_fix,
            name_key: self.name_key,
            files: self.affected().cloned().collect(),
            states: match self.plan.changes_states() {
                true => states.files,
                false => Vec::new(),
            },
        })
    }

    /// Whether one task must rewrite all files.
    pub(crate) fn is_indivisible(&self) -> bool {
        self.compares_versions() || matches!(self.row_ids, RowIdRewrite::Recomputed(_))
    }

    /// Whether the change feed shows the rewrite. A mirror's row ids are a visible column.
    fn changes_data(&self) -> bool {
        self.plan.changes_values()
            || (self.row_ids != RowIdRewrite::Kept && self.plan.before.position.is_none())
    }

    /// Whether one task must see all rows to find equal versions. In a larger table they are assumed.
    fn compares_versions(&self) -> bool {
        let live = |file: &Arc<AddFile>| {
            let rows = file.num_records().unwrap_or_default();
            rows.saturating_sub(file.deleted_count())
        };
        self.may_equal_versions()
            && !self.keeps_files()
            && self.snapshot.files.iter().map(live).sum::<u64>() <= versions::ROWS_MAX
    }

    fn may_equal_versions(&self) -> bool {
        self.plan.removes_columns() && self.plan.before.history.is_some()
    }

    /// The actions that replace the files by those that the tasks wrote, and their warning.
    ///
    /// # Errors
    /// `INTERNAL` if a domain cannot be written.
    pub(crate) fn actions(
        &self,
        written: ReshapeOutcome,
        now_ms: i64,
    ) -> Result<(Vec<Action>, Option<Warning>)> {
        let data_change = self.changes_data();
        let removes = self
            .affected()
            .filter(|file| !written.kept.contains(&file.path))
            .map(|file| file.to_remove(now_ms, data_change));
        let mut actions: Vec<Action> = removes.map(Action::Remove).collect();
        actions.extend(written.files.into_iter().map(Action::Add));
        actions.extend(self.identity.clone());
        if self.plan.changes_states() {
            let states = StateManifest {
                files: written.states,
            };
            actions.push(Action::Domain(DomainMetadata::of(
                progress::STATE,
                &states,
            )?));
        }
        let are_assumed = self.may_equal_versions() && !self.compares_versions();
        Ok((
            actions,
            (written.has_equal_versions || are_assumed).then(versions::warning),
        ))
    }

    /// The table as it will be after these actions.
    ///
    /// # Errors
    /// `CORRUPT` if they contradict the version.
    pub(crate) fn table_after(&self, table: &JobTable, actions: &[Action]) -> Result<JobTable> {
        let version = self.snapshot.version.next();
        Ok(JobTable {
            snapshot: Arc::new(self.snapshot.advance(version, actions)?),
            resolved: self.plan.resolved.clone(),
            ..table.clone()
        })
    }

    /// Runs a task on the version before the change.
    ///
    /// # Errors
    /// Failures of storage; `INVALID_ALTER` for values that a merged column cannot hold.
    pub(crate) async fn run(
        table: &JobTable,
        writer: u32,
        task: &ReshapeTask,
        limits: &Limits,
    ) -> Result<ReshapeOutcome> {
        let (snapshot, before, after) = (&table.snapshot, &*task.before, &*task.after);
        let reshape = match (task.is_hiding, task.reader_fix) {
            (true, _) => Self::hiding(snapshot, before, after)?,
            (false, None) => Self::between(snapshot, before, after)?,
            (false, fix) => Self::planned(snapshot, before, after, false, fix)?,
        };
        let mut reshape = reshape.ok_or_else(|| Error::internal("a rewrite changes no column"))?;
        reshape.name_key = task.name_key;
        let table = reshape
            .table_after(table, &reshape.definition()?.0)?
            .view(writer)?;
        let mut versions = reshape.compares_versions().then(EqualVersions::default);
        let mut row_ids = reshape.row_ids.clone();
        let mut outcome = ReshapeOutcome::default();
        for file in &task.files {
            if reshape.keeps_files() && !Box::pin(reshape.names_moved_column(&table, file)).await? {
                outcome.kept.insert(file.path.clone());
                continue;
            }
            let written = reshape.rewrite_file(&table, file, limits, &mut versions, &mut row_ids);
            outcome.files.extend(Box::pin(written).await?);
        }
        for state in &task.states {
            outcome
                .states
                .extend(reshape.rewrite_state(&table, state, &mut row_ids).await?);
        }
        outcome.has_equal_versions = versions.is_some_and(|own| own.are_found);
        Ok(outcome)
    }

    async fn names_moved_column(&self, table: &TableView, file: &AddFile) -> Result<bool> {
        let (stored, moved) = (self.plan.before.file_schema(), self.plan.moved());
        let lists = stored
            .fields()
            .iter()
            .filter(|field| [hidden::LEAVES, hidden::INHERITED].contains(&field.name().as_str()));
        let options = ReadOptions::live(Arc::new(Schema::new(Vec::from_iter(lists.cloned()))));
        let mut stream = read_file(&table.root, self.snapshot.schema(), file, &options).await?;
        while let Some(batch) = stream.next_batch().await? {
            if authors::names_any(&batch.rows, &moved) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Copies the live rows of a file in their order.
    async fn rewrite_file(
        &self,
        table: &TableView,
        file: &AddFile,
        limits: &Limits,
        versions: &mut Option<EqualVersions>,
        row_ids: &mut RowIdRewrite,
    ) -> Result<Option<AddFile>> {
        let options = ReadOptions {
            batch_bytes: limits.stored_bytes(1),
            ..ReadOptions::live(self.plan.before.file_schema())
        };
        let mut stream = read_file(&table.root, self.snapshot.schema(), file, &options).await?;
        let mut open: Option<DataFileWriter> = None;
        while let Some(batch) = stream.next_batch().await? {
            let rows = rows::convert(&self.plan, &batch.rows, &table.file_schema, &table.encoder)?;
            let rows = row_ids.replace(
                &table.resolved,
                rows,
                &file.path,
                &batch.positions,
                self.name_key,
            )?;
            if let Some(versions) = versions {
                versions.add(table, &rows)?;
            }
            let writer = match &mut open {
                Some(writer) => writer,
                slot => {
                    let partition = PartitionValues::of_row(&table.schema, &rows, 0)?;
                    slot.insert(state_files::replacing_writer(
                        table,
                        file,
                        &partition,
                        self.changes_data(),
                    )?)
                }
            };
            writer.write(&with_digests(table, &rows)?).await?;
        }
        match open {
            Some(writer) => writer.finish().await,
            None => Ok(None),
        }
    }

    async fn rewrite_state(
        &self,
        table: &TableView,
        state: &StateFile,
        row_ids: &mut RowIdRewrite,
    ) -> Result<Vec<StateFile>> {
        let before = state_files::stored_schema(&self.plan.before);
        let rows = state_files::read_state(&table.root, &state.path, &before, None).await?;
        let after = state_files::stored_schema(&table.layout);
        let rows = rows::convert(&self.plan, &rows, &after, &table.encoder)?;
        let positions = Vec::from_iter((0..).take(rows.num_rows()));
        let rows = row_ids.replace(
            &table.resolved,
            rows,
            &state.path,
            &positions,
            self.name_key,
        )?;
        // The index is rebuilt, so the keys' hashes are not needed.
        let mut output = Output::default();
        output.write_tombstones(table, &rows, &[]).await?;
        Ok(output.states)
    }
}
