//! Row-level edits (SQL `INSERT`, `UPDATE`, `DELETE` and `MERGE`) as the actions of one commit.
//!
//! A [`RowEditor`] computes the edits from the version that the attempt builds on, so an edit is serialized with
//! batches and is computed again if another commit wins. Edited rows get their hidden state by the rules for other
//! writers' rows (`tidegate_merge::foreign`). What would quarantine the table there fails the statement here.
//!
//! Updates that keep their key are written as they arrive (`updates`). Rows that take or release a key wait until
//! all edits are known (`keys`), because one statement may move a key from one row to another.

mod expectations;
mod keys;
mod partitions;
mod rules;
mod updates;

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::error::ArrowError;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tidegate_change::spec::FeedMode;
use tidegate_change::{Error, Result, TableSpec};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::cdc::CHANGE_TYPE;
use tidegate_delta::{TableRoot, TableSnapshot};

use crate::maintenance::index_rebuild;
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::merge::writing::feed_decision::{FeedDecision, FeedOutline, decide_feed};
use crate::merge::writing::open_files::OpenFiles;
use crate::merge::writing::slice_output::Output;
use crate::read::privacy::ledger::Ledger;
use crate::read::row_order::OrderCounter;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::progress::{self, StateManifest};
use crate::table::{Attempt, TableView};
use crate::work::{Manifest, Work};
pub use rules::{is_unsequenced, needs_stored_values, only_compares_stored_values};

/// A statement that creates a table edits version 0, as does the next one. Their rows need different numbers.
const FIRST_REPLACING_ROW: u64 = 1 << 63;

/// Computes the edits of one statement.
pub trait RowEditor: Debug + Send + Sync {
    /// The operation that the table's history shows.
    fn operation(&self) -> &'static str;

    /// The spec of the table, if the statement creates or replaces it. The edits then start from no rows.
    fn replacement(&self) -> Option<&TableSpec>;

    /// Whether the statement empties the table, so that the same files can be loaded again. The edits must delete all
    /// rows of the version that they get, which may have none.
    fn empties_table(&self) -> bool;

    /// Whether the table must read exactly the values that it is given, as a materialized view must.
    ///
    /// # Errors
    /// `CORRUPT` if the spec has an invalid definition.
    fn is_exact(&self, _spec: &TableSpec) -> Result<bool> {
        Ok(false)
    }

    /// The edits of a version. Each stored row appears at most once.
    fn edits<'a>(
        &'a self,
        root: &'a TableRoot,
        snapshot: &'a Arc<TableSnapshot>,
    ) -> BoxFuture<'a, Result<RowEdits>>;
}

/// The edits of a statement, in any order.
pub type RowEdits = BoxStream<'static, Result<RowEdit>>;

/// An edit of some rows. New values have the table's visible columns.
#[derive(Debug)]
pub enum RowEdit {
    /// Adds rows.
    Insert(RecordBatch),
    /// Replaces stored rows with new values, row by row.
    Update(TargetRows, RecordBatch),
    /// Removes stored rows.
    Delete(TargetRows),
}

/// Live rows of the edited version.
#[derive(Debug)]
pub struct TargetRows {
    /// The rows with their hidden columns, in `TableLayout::file_schema()`. Unless [`needs_stored_values`] holds,
    /// all columns but the keys may be NULL.
    pub rows: RecordBatch,
    /// Whether the visible columns were left NULL, which [`only_compares_stored_values`] allows.
    pub omits_values: bool,
    /// The data file and position of each row.
    pub addresses: Vec<(Arc<str>, u32)>,
}

/// Applies the edits and returns the content of their commit. The sources of `work` are not read.
///
/// # Errors
/// `NULL_KEY` and `DUPLICATE_KEY` for a violated primary key; `FOREIGN_DUPLICATE` and `FOREIGN_REWRITE` for an edit
/// that the table's sequencing cannot represent; errors of the editor and of storage.
pub async fn edit(work: &Work, editor: &dyn RowEditor) -> Result<Manifest> {
    let layout = work.resolved.layout()?;
    // Any table can be emptied if that needs no edit.
    if !editor.empties_table() {
        rules::check_editable(&work.resolved.spec, &layout)?;
    }
    let attempt = Attempt {
        id: work.attempt,
        now_ms: work.now_ms,
        sources: Vec::new(),
        first_file: 0,
        indexes: work.indexes.clone(),
    };
    let (schema, spec) = (
        work.snapshot.schema().clone(),
        (work.resolved.clone(), layout),
    );
    let mut table = TableView::open(&work.root, &work.snapshot, schema, spec, attempt)?;
    let directory = SpillDirectory::new(&work.limits, work.attempt);
    if work.rebuild_index {
        index_rebuild::rebuild(&mut table, &work.limits, &directory).await?;
    }
    let mut pass = Pass {
        table: &table,
        output: AttemptOutput::new(&work.limits, &directory)?,
        files: OpenFiles::within(&work.limits),
        arrivals: KeptBatches::new(&directory, work.limits.list_bytes()),
        departures: KeptBatches::new(&directory, work.limits.list_bytes()),
        released: keys::Released::default(),
        appended: editor.replacement().map_or(0, |_| FIRST_REPLACING_ROW),
        order: OrderCounter::of(work)?,
        checks: expectations::Checks::new(&table)?,
        is_exact: editor.is_exact(&work.resolved.spec)?,
        erased: Ledger::load_if_any(&work.root, &work.snapshot).await?,
    };
    let mut edits = editor.edits(&work.root, &work.snapshot).await?;
    let applied = async {
        while let Some(edit) = edits.try_next().await? {
            rules::check_editable(&table.resolved.spec, &table.layout)?;
            pass.take(edit).await?;
        }
        pass.settle_keys().await?;
        pass.finish().await
    };
    Box::pin(applied)
        .await
        .map_err(|e| rules::explained(&table, e))
}

/// The state of one edit.
struct Pass<'a> {
    table: &'a TableView,
    output: AttemptOutput,
    files: OpenFiles,
    /// New values of rows that take a key.
    arrivals: KeptBatches,
    /// Stored rows that release their key.
    departures: KeptBatches,
    released: keys::Released,
    /// The number of the next row in a table without a key.
    appended: u64,
    /// Set if the table stores the order of its rows.
    order: Option<OrderCounter>,
    checks: expectations::Checks,
    /// The answer of [`RowEditor::is_exact`].
    is_exact: bool,
    erased: Option<Ledger>,
}

impl Pass<'_> {
    async fn take(&mut self, edit: RowEdit) -> Result<()> {
        if !matches!(edit, RowEdit::Delete(_)) {
            rules::check_unmasked(self.table)?;
        }
        match edit {
            RowEdit::Insert(rows) => {
                let rows = match self.checks.kept(&rows)? {
                    Some(kept) => updates::select(&rows, &kept)?,
                    None => rows,
                };
                let rows = self.stored_form(&rows)?;
                self.output.counters.inserted += rows.num_rows() as u64;
                self.arrivals.push(rows)
            }
            RowEdit::Delete(old) => {
                self.output.counters.deleted += old.rows.num_rows() as u64;
                self.release(old)
            }
            RowEdit::Update(old, new) => {
                let (old, new) = match self.checks.kept(&new)? {
                    Some(kept) => (old.select(&kept)?, updates::select(&new, &kept)?),
                    None => (old, new),
                };
                let new = self.stored_form(&new)?;
                self.update(&old, &new).await
            }
        }
    }

    fn writes_feed(&self) -> bool {
        self.table.resolved.spec.change_data_feed == FeedMode::True
    }

    /// Adds rows, whose first columns are the visible ones, to the change feed.
    fn record(&mut self, rows: &RecordBatch, change_type: &str) -> Result<()> {
        if !self.writes_feed() || rows.num_rows() == 0 {
            return Ok(());
        }
        let types = std::iter::repeat_n(change_type, rows.num_rows());
        let types: ArrayRef = Arc::new(StringArray::from_iter_values(types));
        let schema = self.table.layout.table_schema();
        let visible = schema.fields().iter().zip(rows.columns());
        let columns =
            visible.map(|(field, column)| (field.name().as_str(), Arc::clone(column), true));
        let changes =
            RecordBatch::try_from_iter_with_nullable(columns.chain([(CHANGE_TYPE, types, true)]));
        self.output.feed.push(changes.map_err(failed)?)
    }

    async fn finish(mut self) -> Result<Manifest> {
        let table = self.table;
        let mut last = Output::default();
        last.take_files(self.files.finish(table).await?)?;
        self.output.take(last).await?;
        let decision = decide_feed(&[FeedOutline {
            is_wanted: self.writes_feed(),
            has_dead: self.output.has_dead(),
            has_adds: self.output.has_adds(),
            has_changes: self.output.has_feed(),
        }]);
        let mut output = self.output;
        output.finish_feed(table, decision).await?;
        let mut actions = output
            .file_actions(table, decision != FeedDecision::Invisible)
            .await?;
        actions.extend(output.write_index(table).await?);
        if !output.states.is_empty() {
            let mut files = table.states.files.clone();
            files.append(&mut output.states);
            let domain = DomainMetadata::of(progress::STATE, &StateManifest { files })?;
            actions.push(Action::Domain(domain));
        }
        let (changes, returned) = self
            .erased
            .as_ref()
            .map(Ledger::changes)
            .transpose()?
            .unwrap_or_default();
        actions.extend(changes.map(Action::Domain));
        returned
            .into_iter()
            .for_each(|warning| self.checks.warnings.push(warning));
        let mut counters = output.counters;
        if let Some(order) = self.order.filter(|_| counters.inserted > 0) {
            actions.push(Action::Domain(order.advanced(1)?));
        }
        counters.events =
            counters.inserted + counters.updated + counters.unchanged + counters.deleted;
        Ok(Manifest {
            actions,
            counters,
            watermark: table.progress.watermark.clone(),
            expectations: self.checks.report,
            warnings: self.checks.warnings.into_vec(),
            ..Manifest::default()
        })
    }
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to assemble edited rows").with_source(error)
}
