//! The files in which a table keeps recent departures: key changes that lack values, and deletes that may be half of one.
//!
//! Batches append files, and a later row replaces an earlier one of the same departure. The oldest files leave the journal
//! by age and by size, so its cost does not grow with the table's history.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{FieldRef, SchemaRef};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::by_name::columns_by_name;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::data::{RowSelection, read_rows, write_rows};
use tidegate_delta::schema::conform;
use tidegate_delta::{Domain, TableSnapshot, names};
use tidegate_merge::{Departure, DepartureOutlines, MergeContext, MergeRules};

use super::occupancy::watched::{Unsettled, WatchChanges, WatchedKey};
use crate::merge::writing::attempt_output::AttemptOutput;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;
use crate::table::progress::{sequence_from_json, sequence_to_json};

/// The domain that lists the files.
pub(crate) const DOMAIN: Domain = Domain::KeyChanges;
const DAY_MS: i64 = 24 * 3_600_000;
/// How long a file is kept after its last row arrived.
const RETENTION_MS: i64 = 7 * DAY_MS;
/// Limits of the whole journal, in files, decoded bytes and rows.
const FILES_MAX: usize = 256;
const BYTES_MAX: u64 = 1 << 30;
const ROWS_MAX: u64 = 1_000_000;
/// Decoded bytes at which a file is complete.
const FILE_BYTES: u64 = 16 << 20;
/// Files up to this many decoded bytes count as equal in size.
const SMALL_BYTES: u64 = 64 << 10;
/// Fewest files that are worth merging.
const MERGED_FILES_MIN: usize = 8;

/// The journal of one table version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Journal {
    /// Oldest first.
    pub files: Vec<JournalFile>,
    /// The greatest sequence of a key change that has left the journal.
    pub horizon: Value,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub watched: Vec<WatchedKey>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct JournalFile {
    pub path: String,
    pub bytes: u64,
    decoded_bytes: u64,
    rows: u64,
    /// The greatest sequence of all rows.
    pub(super) max_sequence: Value,
    /// The greatest sequence of a key change; null if the file has only deletes.
    max_change: Value,
    /// Key changes that expect more events and that no later row has replaced.
    pub(super) waiting: u64,
    first_arrival_ms: i64,
    last_arrival_ms: i64,
}

/// What the merge tasks changed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct JournalChanges {
    /// By path: the number of waiting rows that were replaced.
    pub(super) replaced: BTreeMap<String, u64>,
    #[serde(default)]
    pub(super) watched: WatchChanges,
}

/// What left the journal while it was waiting for events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Abandoned {
    pub(super) changes: u64,
    pub(super) keys: Unsettled,
}

impl JournalChanges {
    pub(super) fn add(&mut self, other: Self) {
        self.watched.add(other.watched);
        for (path, count) in other.replaced {
            *self.replaced.entry(path).or_default() += count;
        }
    }
}

impl JournalFile {
    /// Writes the departures of a batch as full files, however many tasks found them.
    async fn write_all(
        table: &TableView,
        rules: &MergeRules,
        departures: &mut KeptBatches,
        output: &mut AttemptOutput,
    ) -> Result<Vec<Self>> {
        let (mut files, mut batches, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut departures = departures.take_each().peekable();
        while let Some(rows) = departures.next().transpose()? {
            bytes += decoded_bytes(&rows);
            batches.push(rows);
            if bytes >= FILE_BYTES || departures.peek().is_none() {
                let file = Self::write(table, rules, &std::mem::take(&mut batches)).await?;
                file.note_written(output);
                files.push(file);
                bytes = 0;
            }
        }
        Ok(files)
    }

    /// Writes batches of [`Departure::schema`].
    async fn write(table: &TableView, rules: &MergeRules, batches: &[RecordBatch]) -> Result<Self> {
        let (mut max_sequence, mut max_change, mut waiting) = (None, None, 0);
        for rows in batches {
            let outlines = DepartureOutlines::decode(rules, rows)?;
            for row in 0..rows.num_rows() {
                let sequence = Some(outlines.sequence(row));
                if outlines.new_keys.iter().all(|key| key.is_valid(row)) {
                    max_change = max_change.max(sequence.clone());
                }
                max_sequence = max_sequence.max(sequence);
                waiting += u64::from(outlines.is_waiting(row));
            }
        }
        let path = names::state_file(table.attempt, table.next_file());
        Ok(Self {
            bytes: write_rows(&table.root, &path, &Departure::schema(rules), batches).await?,
            path,
            decoded_bytes: batches.iter().map(decoded_bytes).sum(),
            rows: batches.iter().map(|rows| rows.num_rows() as u64).sum(),
            max_sequence: sequence_to_json(&table.encoder, max_sequence.as_ref())?,
            max_change: sequence_to_json(&table.encoder, max_change.as_ref())?,
            waiting,
            first_arrival_ms: table.now_ms,
            last_arrival_ms: table.now_ms,
        })
    }

    /// Reads these columns of all rows, or of those at ascending positions.
    pub(super) async fn read(
        &self,
        table: &TableView,
        schema: &SchemaRef,
        positions: Option<Vec<u32>>,
    ) -> Result<RecordBatch> {
        let expected = positions.as_ref().map_or(self.rows, |own| own.len() as u64);
        let selection = positions.map_or(RowSelection::All, RowSelection::Positions);
        let names: Vec<&str> = schema
            .fields()
            .iter()
            .map(|field| field.name().as_str())
            .collect();
        let file = read_rows(&table.root, &self.path, Some(&names), selection).await?;
        let corrupt = || Error::corrupt(format!("state file {}: unexpected rows", self.path));
        let mut parts = Vec::new();
        for rows in file.collect().await? {
            let stored = columns_by_name(&rows);
            let column = |field: &FieldRef| match stored.get(field.name().as_str()) {
                Some(column) => conform(column, field.data_type()),
                None => Ok(new_null_array(field.data_type(), rows.num_rows())),
            };
            let columns = schema.fields().iter().map(column).collect::<Result<_>>()?;
            let part = RecordBatch::try_new(Arc::clone(schema), columns);
            parts.push(part.map_err(|e| corrupt().with_source(e))?);
        }
        let rows = concat_batches(schema, &parts).map_err(|e| corrupt().with_source(e))?;
        (rows.num_rows() as u64 == expected)
            .then_some(rows)
            .ok_or_else(corrupt)
    }

    /// Describes a copy that has only some of the rows.
    pub(crate) fn reduced(&self, path: String, rows: u64, bytes: u64) -> Self {
        Self {
            path,
            bytes,
            rows,
            waiting: self.waiting.min(rows),
            ..self.clone()
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.max_change.is_null()
    }

    fn note_written(&self, output: &mut AttemptOutput) {
        output.written.push(self.path.clone());
        output.counters.files_written += 1;
        output.counters.bytes_written += self.bytes;
    }
}

impl Journal {
    /// # Errors
    /// `CORRUPT` if the domain is invalid.
    pub(crate) fn of(snapshot: &TableSnapshot) -> Result<Self> {
        snapshot.domain(DOMAIN)
    }

    /// Copies the files with only the table's current columns, whose values `convert` gets with the column's name.
    pub(crate) async fn rewrite(
        &mut self,
        table: &TableView,
        first_file: u32,
        convert: &(dyn Fn(&str, &ArrayRef) -> Result<ArrayRef> + Sync),
    ) -> Result<()> {
        self.watched.iter_mut().for_each(WatchedKey::forget_values);
        let rules = MergeRules::new(&table.layout, &table.resolved.spec, MergeContext::default())?;
        let schema = Departure::schema(&rules);
        for (file, number) in self.files.iter_mut().zip(first_file..) {
            let mut columns = file.read(table, &schema, None).await?.columns().to_vec();
            for (at, name) in Departure::value_columns(&rules) {
                columns[at] = convert(name, &columns[at])?;
            }
            let rows = RecordBatch::try_new(Arc::clone(&schema), columns)
                .map_err(|e| Error::internal("failed to convert key changes").with_source(e))?;
            file.path = names::state_file(table.attempt, number);
            file.decoded_bytes = decoded_bytes(&rows);
            file.bytes = write_rows(&table.root, &file.path, &schema, &[rows]).await?;
        }
        Ok(())
    }

    /// Whether it has key changes, which link keys of different buckets.
    pub(crate) fn has_changes(&self) -> bool {
        self.files.iter().any(JournalFile::has_changes)
    }

    /// The action for the next version, if the journal changes, and what leaves it.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn advance(
        table: &TableView,
        rules: &MergeRules,
        (changes, departures): (&JournalChanges, &mut KeptBatches),
        output: &mut AttemptOutput,
    ) -> Result<(Option<Action>, Abandoned)> {
        let before = Self::of(&table.snapshot)?;
        let mut next = before.clone();
        let added = JournalFile::write_all(table, rules, departures, output).await?;
        for file in &mut next.files {
            let replaced = changes.replaced.get(&file.path).copied();
            file.waiting = file.waiting.saturating_sub(replaced.unwrap_or(0));
        }
        let retention = table.resolved.spec.tombstone_retention.ms();
        let retention = retention.map_or(RETENTION_MS, |own| own.min(RETENTION_MS));
        let begin_ms = table.now_ms.saturating_sub(retention);
        let expired = next.expired(&added, begin_ms);
        let mut horizon: Option<SequenceBytes> = sequence_from_json(&table.encoder, &next.horizon)?;
        let mut abandoned = Abandoned {
            changes: 0,
            keys: changes.watched.apply(&mut next.watched, begin_ms),
        };
        for file in next.files.drain(..expired) {
            horizon = horizon.max(sequence_from_json(&table.encoder, &file.max_change)?);
            abandoned.changes += file.waiting;
        }
        next.horizon = sequence_to_json(&table.encoder, horizon.as_ref())?;
        if !added.is_empty() {
            next.merge_last_files(table, rules, output).await?;
            next.files.extend(added);
        }
        let domain = (next != before).then(|| DomainMetadata::of(DOMAIN, &next));
        Ok((domain.transpose()?.map(Action::Domain), abandoned))
    }

    /// The number of oldest files that are too old, or that leave no room for the added ones.
    fn expired(&self, added: &[JournalFile], begin_ms: i64) -> usize {
        let (mut bytes, mut rows) = (0, 0);
        let mut fits = |file: &JournalFile| {
            (bytes, rows) = (bytes + file.decoded_bytes, rows + file.rows);
            bytes <= BYTES_MAX && rows <= ROWS_MAX && file.last_arrival_ms >= begin_ms
        };
        let kept = self
            .files
            .iter()
            .chain(added)
            .rev()
            .take_while(|file| fits(file))
            .take(FILES_MAX);
        (self.files.len() + added.len() - kept.count()).min(self.files.len())
    }

    /// The number of last files to merge. The first is at most as large as the others together, so a row is rewritten only a
    /// few times. Merging extends a row's retention by at most a day.
    fn mergeable(&self) -> usize {
        let newest_ms = self.files.last().map_or(0, |file| file.last_arrival_ms);
        let (mut bytes, mut count) = (0, 0);
        for (before, file) in self.files.iter().rev().enumerate() {
            let is_similar = file.decoded_bytes <= bytes.max(SMALL_BYTES);
            bytes += file.decoded_bytes;
            if bytes > FILE_BYTES || newest_ms - file.first_arrival_ms > DAY_MS {
                break;
            }
            if is_similar && before + 1 >= MERGED_FILES_MIN {
                count = before + 1;
            }
        }
        count
    }

    async fn merge_last_files(
        &mut self,
        table: &TableView,
        rules: &MergeRules,
        output: &mut AttemptOutput,
    ) -> Result<()> {
        let inputs = self.files.split_off(self.files.len() - self.mergeable());
        let (Some(first), Some(last)) = (inputs.first(), inputs.last()) else {
            return Ok(());
        };
        let schema = Departure::schema(rules);
        let reads = inputs.iter().map(|file| file.read(table, &schema, None));
        let batches = futures::future::try_join_all(reads).await?;
        let merged = JournalFile {
            waiting: inputs.iter().map(|file| file.waiting).sum(),
            first_arrival_ms: first.first_arrival_ms,
            last_arrival_ms: last.last_arrival_ms,
            ..JournalFile::write(table, rules, &batches).await?
        };
        merged.note_written(output);
        self.files.push(merged);
        Ok(())
    }
}

/// Bytes of the values in memory, without the rest of any buffer that they share.
pub(super) fn decoded_bytes(rows: &RecordBatch) -> u64 {
    let bytes = |column: &ArrayRef| {
        let exact = column.to_data().get_slice_memory_size();
        exact.unwrap_or_else(|_| column.get_array_memory_size()) as u64
    };
    rows.columns().iter().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(decoded_bytes: u64, now_ms: i64) -> JournalFile {
        JournalFile {
            path: String::new(),
            bytes: 0,
            decoded_bytes,
            rows: 1,
            max_sequence: Value::Null,
            max_change: Value::Null,
            waiting: 0,
            first_arrival_ms: now_ms,
            last_arrival_ms: now_ms,
        }
    }

    #[test]
    fn a_year_of_batches_keeps_the_journal_small() {
        let sizes: [fn(u64) -> u64; 4] = [
            |_| 300,
            |_| 3 << 20,
            |batch| 1 << (batch * 7 % 23),
            |batch| if batch % 2 == 0 { 300 } else { 200_000 },
        ];
        for size in sizes {
            let mut journal = Journal::default();
            for batch in 0..365 * 24 * 6_i64 {
                let now_ms = batch * 600_000;
                let added = [file(size(batch.unsigned_abs()), now_ms)];
                journal
                    .files
                    .drain(..journal.expired(&added, now_ms - RETENTION_MS));
                let inputs = journal
                    .files
                    .split_off(journal.files.len() - journal.mergeable());
                journal
                    .files
                    .extend(inputs.into_iter().reduce(|first, next| JournalFile {
                        decoded_bytes: first.decoded_bytes + next.decoded_bytes,
                        last_arrival_ms: next.last_arrival_ms,
                        ..first
                    }));
                journal.files.extend(added);
                assert!(journal.files.len() <= FILES_MAX);
                assert!(now_ms - journal.files[0].first_arrival_ms <= RETENTION_MS + DAY_MS);
            }
            let bytes: u64 = journal.files.iter().map(|file| file.decoded_bytes).sum();
            assert!(bytes <= BYTES_MAX);
        }
    }
}
