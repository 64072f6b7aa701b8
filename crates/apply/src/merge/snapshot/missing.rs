//! Deletes the keys that a snapshot lacks, unless the snapshot looks incomplete.

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, hidden};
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

/// The rows that a snapshot deletes unless it has their keys.
pub(crate) struct Missing<'a> {
    means: &'a SliceMeans,
    sequence: &'a SequenceBytes,
    scope: Scope,
}

impl<'a> Missing<'a> {
    /// # Errors
    /// Those of an invalid scope.
    pub(crate) fn new(
        means: &'a SliceMeans,
        sequence: &'a SequenceBytes,
        scope: Option<&str>,
    ) -> Result<Self> {
        Ok(Self {
            means,
            sequence,
            scope: Scope::new(scope, &means.table.layout)?,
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

    /// Enforces `max_delete_fraction`.
    ///
    /// # Errors
    /// `TOO_MANY_DELETES`; storage failures.
    pub(crate) async fn check_fraction(&self, seen: &DeadRows) -> Result<()> {
        let (table, sequence) = (&self.means.table, self.sequence);
        let spec = &table.resolved.spec;
        let Some(limit) = spec.max_delete_fraction else {
            return Ok(());
        };
        let options = ReadOptions::live(projection(table, self.columns()));
        let (mut rows, mut missing) = (0u64, 0u64);
        let files: Vec<_> = table.snapshot.files.iter().collect();
        for file in files {
            let seen = seen.of(&file.path)?.positions;
            let mut stream = read_file(&table.root, &table.schema, file, &options).await?;
            while let Some(batch) = stream.next_batch().await? {
                let sequences = table.encoder.encode(batch.rows.column(0))?;
                for row in self.candidates(&batch.rows)?.set_indices() {
                    let is_seen = seen.contains(u64::from(batch.positions[row]));
                    rows += 1;
                    missing += u64::from(!is_seen && *sequences.row(row).data() < *sequence.0);
                }
            }
        }
        if missing == 0 || missing as f64 / rows as f64 <= limit {
            return Ok(());
        }
        let message = format!(
            "table {}: the snapshot would delete {missing} of {rows} rows, more than max_delete_fraction {limit}",
            spec.name
        );
        Err(Error::new(Code::TooManyDeletes, message)
        .with_hint("check that the export is complete, or raise max_delete_fraction with `tidegate table alter`"))
    }

    /// Warns of the snapshot's keys whose stored rows belong to another scope (R-P8). Both scopes may still have them.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn check_moves(&self, seen: &DeadRows) -> Result<Option<Warning>> {
        if self.scope.columns().is_empty() {
            return Ok(None);
        }
        let (table, mut moved) = (&self.means.table, 0);
        let options = ReadOptions::live(projection(table, self.columns()));
        let files: Vec<_> = table.snapshot.files.iter().collect();
        for file in files {
            let seen = seen.of(&file.path)?.positions;
            if seen.is_empty() {
                continue;
            }
            let mut stream = read_file(&table.root, &table.schema, file, &options).await?;
            while let Some(batch) = stream.next_batch().await? {
                let outside = !&self.scope.contains(&batch.rows)?;
                let outside = &outside & &present(&table.layout, &batch.rows)?;
                let is_seen = |row: &usize| seen.contains(u64::from(batch.positions[*row]));
                moved += outside.set_indices().filter(is_seen).count() as u64;
            }
        }
        let message = "the snapshot has keys that belonged to another scope, and replaced those rows; unless they \
                       moved, create the table with the scope's columns in `keys`";
        Ok((moved > 0).then(|| Warning::new(WarningCode::ScopeChanged, message).times(moved)))
    }

    /// Applies a delete at the snapshot's version to every unseen row of its scope (R-P1, R-P8).
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn delete(&self, output: &mut AttemptOutput) -> Result<()> {
        let (means, version) = (self.means, self.sequence);
        let table = &means.table;
        let mut unseen = UnseenKeys::new(means, self.columns());
        while let Some(rows) = unseen.next(&output.seen).await? {
            let missing = self.candidates(&rows)?;
            check_unwritten(table, version, &rows, &missing)?;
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
