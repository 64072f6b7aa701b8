//! Deletes the keys that a snapshot lacks, unless the snapshot looks incomplete.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use serde::{Deserialize, Serialize};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode, hidden};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_merge::snapshot::{presence_column, present};
use tidegate_merge::{EventKind, Events, PayloadColumn};

use super::check_unwritten;
use crate::events::event_part::{Places, Sources};
use crate::events::partition::Slice;
use crate::merge::history;
use crate::merge::slice::SliceMeans;
use crate::merge::slice::unseen::{UnseenKeys, projection};
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::merge::writing::dead_rows::DeadRows;
use crate::read::scope::Scope;
use crate::read::settle::Settled;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;

/// Fails if quarantining rows would delete their keys. A row without a key is harmless, unless no row has one.
///
/// # Errors
/// The code of the first such row.
pub(crate) fn check_rejects(table: &TableView, rejects: &KeptBatches, events: u64) -> Result<()> {
    for batch in rejects.each() {
        let batch = batch?;
        for row in 0..batch.num_rows() {
            let text = |name| {
                batch
                    .column_by_name(name)
                    .map_or("", |own| own.as_string::<i32>().value(row))
            };
            let code = Code::from_name(text("reason")).unwrap_or(Code::InvalidRecord);
            if code == Code::LateBeyondRetention
                || (code == Code::NullKey && rejects.rows() < events)
            {
                continue;
            }
            let message = format!(
                "table {}: {} {}",
                table.resolved.spec.name,
                text("file"),
                text("detail")
            );
            return Err(Error::new(code, message).with_hint(
                "correct the snapshot: quarantining this row would delete its key from the table",
            ));
        }
    }
    Ok(())
}

/// Counts of current rows, by which a snapshot is checked.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Rows of its scope.
    rows: u64,
    /// Those that it would delete.
    missing: u64,
    /// Rows of other scopes whose keys it has.
    moved: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.missing += other.missing;
        self.moved += other.moved;
    }

    /// Enforces `max_delete_fraction`.
    ///
    /// # Errors
    /// `TOO_MANY_DELETES`.
    pub(crate) fn check_fraction(self, spec: &TableSpec) -> Result<()> {
        let Self { rows, missing, .. } = self;
        let Some(limit) = spec.max_delete_fraction else {
            return Ok(());
        };
        if missing == 0 || missing as f64 / rows as f64 <= limit {
            return Ok(());
        }
        let message = format!(
            "table {}: the snapshot would delete {missing} of {rows} rows, more than max_delete_fraction {limit}",
            spec.name
        );
        let hint = "check that the export is complete, or raise max_delete_fraction with `tidegate table alter`";
        Err(Error::new(Code::TooManyDeletes, message).with_hint(hint))
    }

    /// Warns of the snapshot's keys whose stored rows belong to another scope (R-P8). Both scopes may still have them.
    pub(crate) fn scope_warning(self) -> Option<Warning> {
        let message = "the snapshot has keys that belonged to another scope, and replaced those rows; unless they \
                       moved, create the table with the scope's columns in `keys`";
        (self.moved > 0).then(|| Warning::new(WarningCode::ScopeChanged, message).times(self.moved))
    }
}

/// The rows that a snapshot deletes unless it has their keys.
pub(crate) struct Missing<'a> {
    means: &'a SliceMeans,
    sequence: &'a SequenceBytes,
    scope: Scope,
}

impl<'a> Missing<'a> {
    /// # Errors
    /// Those of an invalid scope.
    pub(crate) fn new(means: &'a SliceMeans, settled: &Settled) -> Result<Self> {
        let sequence = means.snapshot.as_ref();
        Ok(Self {
            means,
            sequence: sequence.ok_or_else(|| Error::internal("the batch is not a snapshot"))?,
            scope: Scope::new(
                settled.snapshot_scope.as_deref(),
                settled.scope_dialect,
                &means.table.layout,
            )?,
        })
    }

    /// The sequence, and the columns that [`Self::candidates`] needs.
    fn columns(&self) -> Vec<&str> {
        let mut columns = vec![hidden::SEQUENCE];
        columns.extend(presence_column(&self.means.table.layout));
        columns.extend(self.scope.columns());
        columns
    }

    /// The current rows of the scope.
    fn candidates(&self, rows: &RecordBatch) -> Result<BooleanBuffer> {
        Ok(&present(&self.means.table.layout, rows)? & &self.scope.contains(rows)?)
    }

    /// Whether stored rows can be outside the snapshot's scope.
    pub(crate) fn has_scope(&self) -> bool {
        !self.scope.columns().is_empty()
    }

    /// Counts the rows of some files.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn tally(&self, files: &[Arc<AddFile>], seen: &DeadRows) -> Result<Tally> {
        let table = &self.means.table;
        let options = ReadOptions::live(projection(table, self.columns()));
        let mut tally = Tally::default();
        for file in files {
            let seen = seen.of(&file.path)?.positions;
            let mut stream = read_file(&table.root, &table.schema, file, &options).await?;
            while let Some(batch) = stream.next_batch().await? {
                let sequences = table.encoder.encode(batch.rows.column(0))?;
                let inside = self.scope.contains(&batch.rows)?;
                for row in present(&table.layout, &batch.rows)?.set_indices() {
                    let is_seen = seen.contains(u64::from(batch.positions[row]));
                    if inside.value(row) {
                        tally.rows += 1;
                        let is_replaced = self.means.is_correction
                            || *sequences.row(row).data() < *self.sequence.0;
                        tally.missing += u64::from(!is_seen && is_replaced);
                    } else {
                        tally.moved += u64::from(is_seen);
                    }
                }
            }
        }
        Ok(tally)
    }

    /// Applies a delete at the snapshot's version to every unseen row of its scope in these files (R-P1, R-P8).
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn delete(
        &self,
        files: Vec<Arc<AddFile>>,
        seen: &DeadRows,
        output: &mut AttemptOutput,
    ) -> Result<()> {
        let (means, version) = (self.means, self.sequence);
        let table = &means.table;
        let mut unseen = UnseenKeys::new(means, files, self.columns());
        while let Some(rows) = unseen.next(seen).await? {
            let missing = self.candidates(&rows)?;
            check_unwritten(means, version, &rows, &missing)?;
            let rows = filter_record_batch(&rows, &BooleanArray::new(missing, None))
                .map_err(|e| Error::internal("failed to filter rows").with_source(e))?;
            let (keys, count) = (table.keys_of(&rows)?, rows.num_rows());
            let events = Events {
                keys,
                sequence: table
                    .encoder
                    .decode_bytes(std::iter::repeat_n(Some(version), count))?,
                kinds: vec![EventKind::Delete; count],
                payload: vec![PayloadColumn::default(); table.layout.payload_columns().count()],
                payload_rows: None,
            };
            // These events have no source record.
            let places = Places {
                sources: Sources::Each(Vec::new()),
                rows: Vec::new(),
                ranks: Vec::new(),
            };
            let deletes = Slice {
                events: Some(events),
                places,
            };
            output
                .take(history::merge_whole(means, deletes).await?.output)
                .await?;
        }
        Ok(())
    }
}
