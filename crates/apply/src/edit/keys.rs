//! Rows that take or release a key: uniqueness, tombstones and index entries.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{concat_batches, take_record_batch};
use tidegate_change::{CanonicalKeys, Code, Error, IndexHash, Result, hidden};
use tidegate_delta::cdc::change_type::{DELETE, INSERT};
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_delta::dv::DeletionVector;
use tidegate_index::Location;
use tidegate_merge::foreign::bury;

use super::updates::select;
use super::{Pass, TargetRows, failed, rules};
use crate::merge::writing::slice_output::Output;

/// The keys that the statement releases.
#[derive(Default)]
pub(super) struct Released {
    /// The positions of their rows, by data file.
    rows: BTreeMap<Arc<str>, DeletionVector>,
    /// The keys that another row of the statement took over.
    taken: HashSet<u128>,
}

impl Pass<'_> {
    pub(super) fn release(&mut self, old: TargetRows) -> Result<()> {
        self.remove(&old)?;
        for (path, positions) in old.by_file() {
            self.released
                .rows
                .entry(path)
                .or_default()
                .merge(&DeletionVector::from_positions(positions));
        }
        self.departures.push(old.rows)
    }

    /// Writes the rows that waited for their keys, then deletes the keys that no row took over.
    pub(super) async fn settle_keys(&mut self) -> Result<()> {
        let table = self.table;
        for group in self.arrivals.take_groups() {
            let rows =
                concat_batches(&table.layout.table_schema(), &group.load()?).map_err(failed)?;
            let rows = match table.layout.position {
                Some(_) => rows,
                None => {
                    let rows = self.without_erased(rows)?;
                    self.take_over(&rows).await?
                }
            };
            self.record(&rows, INSERT)?;
            self.write(&rows, None).await?;
        }
        for group in self.departures.take_groups() {
            let mut rows = concat_batches(&table.file_schema, &group.load()?).map_err(failed)?;
            if !self.released.taken.is_empty() {
                let hashes = self.hashes(&rows)?;
                let is_free = hashes
                    .iter()
                    .map(|hash| !self.released.taken.contains(&hash.0));
                rows = select(&rows, &is_free.collect::<BooleanBuffer>())?;
            }
            if rows.num_rows() == 0 {
                continue;
            }
            rules::check_delete(table)?;
            self.record(&rows, DELETE)?;
            match rules::is_unsequenced(&table.layout, table.resolved.spec.mode) {
                true => self.forget(&rows).await?,
                false => self.leave_tombstones(&rows).await?,
            }
        }
        Ok(())
    }

    /// Drops the rows of blocked keys. Any other erased key is a new record.
    fn without_erased(&mut self, rows: RecordBatch) -> Result<RecordBatch> {
        let Some(ledger) = &mut self.erased else {
            return Ok(rows);
        };
        let hashes = ledger.hasher.hashes(&self.table.keys_of(&rows)?)?;
        let kept: BooleanBuffer = hashes.into_iter().map(|hash| ledger.admit(hash)).collect();
        let (dropped, inserted) = (
            (kept.len() - kept.count_set_bits()) as u64,
            &mut self.output.counters.inserted,
        );
        *inserted = inserted.saturating_sub(dropped);
        if dropped > 0 {
            self.checks
                .warnings
                .push(crate::read::privacy::ledger::in_source(dropped));
        }
        select(&rows, &kept)
    }

    /// Writes the rows that take over a released key, and returns those whose key is new.
    async fn take_over(&mut self, rows: &RecordBatch) -> Result<RecordBatch> {
        let table = self.table;
        let hashes = self.hashes(rows)?;
        let located = table.locate(&table.keys_of(rows)?, &hashes).await?;
        let mut new = Vec::new();
        let mut replacing = BTreeMap::<&str, Vec<(u32, u32)>>::new();
        for ((number, location), hash) in (0..).zip(&located.locations).zip(hashes) {
            match *location {
                Location::Absent => new.push(number),
                Location::Tombstone { .. } => return Err(rules::deleted_key()),
                Location::Live { file, row } => {
                    let file = located.files.get(file as usize);
                    let path = &file
                        .ok_or_else(|| Error::internal("an index entry has no file"))?
                        .path;
                    let released = self.released.rows.get(path);
                    let is_free = released.is_some_and(|rows| rows.contains(row.into()));
                    if !is_free || !self.released.taken.insert(hash.0) {
                        return Err(rules::duplicate_key(table));
                    }
                    replacing.entry(path).or_default().push((row, number));
                }
            }
        }
        let pick = |numbers: Vec<u32>| {
            take_record_batch(rows, &UInt32Array::from(numbers)).map_err(failed)
        };
        for (path, mut pairs) in replacing {
            pairs.sort_unstable();
            let (positions, numbers) = pairs.into_iter().unzip();
            let options = ReadOptions::at(Arc::clone(&table.file_schema), positions);
            let old = read_file(&table.root, &table.schema, table.file(path)?, &options).await?;
            let (old, rows) = (old.collect().await?.rows, pick(numbers)?);
            self.record_updates(&old, &rows)?;
            self.write(&rows, Some(&old)).await?;
        }
        if !new.is_empty() {
            rules::check_new_key(table)?;
        }
        pick(new)
    }

    /// Removes the keys of stored rows from the index.
    pub(super) async fn forget(&mut self, rows: &RecordBatch) -> Result<()> {
        // Rows that another engine appended have no position and no index entry.
        let rows = match rows
            .column_by_name(hidden::POSITION)
            .and_then(|column| column.nulls())
        {
            Some(indexed) => select(rows, indexed.inner())?,
            None => rows.clone(),
        };
        let output = Output {
            gone: vec![self.table.index_keys_of(&rows, self.hashes(&rows)?)?],
            ..Output::default()
        };
        self.output.take(output).await
    }

    async fn leave_tombstones(&mut self, rows: &RecordBatch) -> Result<()> {
        let table = self.table;
        let mut columns = rows.columns().to_vec();
        for (position, key) in table.layout.keys.iter().zip(table.keys_of(rows)?) {
            columns[*position] = key;
        }
        let rows = RecordBatch::try_new(rows.schema(), columns).map_err(failed)?;
        let buried = bury(&table.layout, &rows, table.now_ms)?;
        self.forget(&select(&rows, &!buried.is_remembered.values())?)
            .await?;
        let mut output = Output::default();
        output
            .write_tombstones(table, &buried.tombstones, &self.hashes(&buried.tombstones)?)
            .await?;
        self.output.take(output).await
    }

    pub(super) fn hashes(&self, rows: &RecordBatch) -> Result<Vec<IndexHash>> {
        let keys = self.table.keys_of(rows)?;
        for (column, key) in keys.iter().zip(self.table.layout.key_columns()) {
            if column.null_count() > 0 {
                return Err(Error::new(
                    Code::NullKey,
                    format!("key column {} is NULL", key.name),
                ));
            }
        }
        Ok(CanonicalKeys::encode(&keys)?.index_hashes(self.table.index.seed()))
    }
}
