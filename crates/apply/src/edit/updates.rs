//! Updated rows, and how new values are written.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, DynComparator, Int64Array, RecordBatch, make_comparator,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::zip::zip;
use arrow::compute::{SortOptions, filter_record_batch, is_not_null};
use tidegate_change::spec::TableLayout;
use tidegate_change::{Result, hidden};
use tidegate_delta::cdc::change_type::{UPDATE_POSTIMAGE, UPDATE_PREIMAGE};
use tidegate_merge::foreign::{ForeignRows, adopt};

use super::{Pass, TargetRows, failed, needs_stored_values};
use crate::merge::lookup::stored_rows::{Asked, ReadRoom, read_together};
use crate::merge::writing::slice_output::Output;

/// First byte of the position of a row that a statement wrote; sources use lower ones (`tidegate_change::position`).
const STATEMENT_POSITION: u8 = 0x80;

impl Pass<'_> {
    pub(super) async fn update(&mut self, old: &TargetRows, new: &RecordBatch) -> Result<()> {
        let has_values = needs_stored_values(&self.table.resolved.spec);
        let changed = match has_values {
            true if old.omits_values => self.differing_from_stored(old, new).await?,
            true => differing(old.rows.columns(), new.columns(), new.num_rows())?,
            false => BooleanBuffer::new_set(new.num_rows()),
        };
        let count = changed.count_set_bits();
        self.output.counters.updated += count as u64;
        self.output.counters.unchanged += (new.num_rows() - count) as u64;
        let table = self.table;
        if table.layout.position.is_some() {
            let (old, new) = (old.select(&changed)?, select(new, &changed)?);
            self.remove(&old)?;
            self.record_updates(&old.rows, &new)?;
            return self.write(&new, Some(&old.rows)).await;
        }
        let moved = differing(
            &table.keys_of(&old.rows)?,
            &table.keys_of(new)?,
            new.num_rows(),
        )?;
        if moved.count_set_bits() > 0 {
            self.release(old.select(&moved)?)?;
            self.arrivals.push(select(new, &moved)?)?;
        }
        let in_place = &changed & &!&moved;
        let (old, new) = (old.select(&in_place)?, select(new, &in_place)?);
        self.remove(&old)?;
        self.record_updates(&old.rows, &new)?;
        self.write(&new, has_values.then_some(&old.rows)).await
    }

    /// The rows whose new values differ from the stored ones. Reads the columns of a fixed width first, which are cheap,
    /// and the others only for the rows that are equal so far.
    async fn differing_from_stored(
        &self,
        old: &TargetRows,
        new: &RecordBatch,
    ) -> Result<BooleanBuffer> {
        let is_cheap = |column: &usize| new.column(*column).data_type().is_primitive();
        let (cheap, others): (Vec<_>, Vec<_>) = (0..new.num_columns()).partition(is_cheap);
        let mut changed = vec![false; new.num_rows()];
        for columns in [cheap, others].iter().filter(|columns| !columns.is_empty()) {
            let new = new.project(columns).map_err(failed)?;
            let mut by_file = BTreeMap::<_, Vec<_>>::new();
            for (row, (path, position)) in old
                .addresses
                .iter()
                .enumerate()
                .filter(|(row, _)| !changed[*row])
            {
                by_file.entry(path).or_default().push((*position, row));
            }
            let asked = by_file
                .into_iter()
                .map(|(path, rows)| (Arc::clone(path), rows, new.schema()));
            let mut asked: Vec<Asked> = asked.collect();
            let read = read_together(self.table, &mut asked, &ReadRoom::default()).await?;
            let mut rows = asked
                .iter()
                .flat_map(|(_, rows, _)| rows)
                .map(|(_, row)| *row);
            for stored in read.iter().flatten() {
                let comparators = comparators(stored.columns(), new.columns())?;
                for (at, row) in (0..stored.num_rows()).zip(&mut rows) {
                    changed[row] = comparators.iter().any(|compare| compare(at, row).is_ne());
                }
            }
        }
        Ok(changed.into())
    }

    /// Marks rows as deleted in their files.
    pub(super) fn remove(&mut self, old: &TargetRows) -> Result<()> {
        for (path, positions) in old.by_file() {
            self.output.dead.add(path, positions)?;
        }
        Ok(())
    }

    /// Adds both images of the rows whose visible values change to the feed (R-C2).
    pub(super) fn record_updates(&mut self, old: &RecordBatch, new: &RecordBatch) -> Result<()> {
        if !self.writes_feed() {
            return Ok(());
        }
        let changed = differing(old.columns(), new.columns(), new.num_rows())?;
        self.record(&select(old, &changed)?, UPDATE_PREIMAGE)?;
        self.record(&select(new, &changed)?, UPDATE_POSTIMAGE)
    }

    /// Writes rows with the hidden state of the rows that they replace, or with the lowest sequence.
    pub(super) async fn write(
        &mut self,
        rows: &RecordBatch,
        replaced: Option<&RecordBatch>,
    ) -> Result<()> {
        if rows.num_rows() == 0 {
            return Ok(());
        }
        let table = self.table;
        let none = RecordBatch::new_empty(Arc::clone(&table.file_schema));
        // A row of an append table has no hidden state but its key and its order.
        let (replaced, appended) = match table.layout.position {
            Some(_) => (None, self.keys_and_order(rows.num_rows(), replaced)?),
            None => (replaced, Vec::new()),
        };
        let predecessors: Vec<_> = (0..)
            .take(rows.num_rows())
            .map(|row| replaced.map(|_| row))
            .collect();
        let foreign = ForeignRows {
            rows,
            stored: replaced.unwrap_or(&none),
            predecessors: &predecessors,
        };
        let layout = TableLayout {
            position: None,
            ..table.layout.clone()
        };
        let mut columns = adopt(&layout, foreign)?.rows.columns().to_vec();
        columns.extend(appended);
        let rows = RecordBatch::try_new(Arc::clone(&table.file_schema), columns).map_err(failed)?;
        let mut output = Output::default();
        output
            .write_rows(table, &self.files, &[(&rows, self.hashes(&rows)?)])
            .await?;
        self.output.take(output).await
    }

    /// An updated row keeps both. The new rows of a statement follow all earlier ones, and have no order among themselves.
    fn keys_and_order(
        &mut self,
        count: usize,
        replaced: Option<&RecordBatch>,
    ) -> Result<Vec<ArrayRef>> {
        let stored = |name| replaced.and_then(|rows| rows.column_by_name(name));
        let keys = self.next_positions(count);
        let Some((old_keys, order)) = stored(hidden::POSITION).zip(stored(hidden::ORDER)) else {
            let number = self.order.map(|counter| counter.next);
            return Ok(vec![
                keys,
                Arc::new(Int64Array::from_iter(std::iter::repeat_n(number, count))),
            ]);
        };
        // Rows that another engine appended have no key.
        let has_key = is_not_null(old_keys).map_err(failed)?;
        Ok(vec![
            zip(&has_key, old_keys, &keys).map_err(failed)?,
            Arc::clone(order),
        ])
    }

    /// Unique identities for rows of a table without a key: the edited version and a counter.
    fn next_positions(&mut self, count: usize) -> ArrayRef {
        let version = self.table.snapshot.version.0.to_be_bytes();
        let numbers = self.appended..self.appended + count as u64;
        self.appended = numbers.end;
        let position =
            |number: u64| [&[STATEMENT_POSITION][..], &version, &number.to_be_bytes()].concat();
        Arc::new(BinaryArray::from_iter_values(numbers.map(position)))
    }
}

impl TargetRows {
    pub(super) fn select(&self, mask: &BooleanBuffer) -> Result<Self> {
        let addresses = mask.set_indices().filter_map(|row| self.addresses.get(row));
        Ok(Self {
            rows: select(&self.rows, mask)?,
            omits_values: self.omits_values,
            addresses: addresses.cloned().collect(),
        })
    }

    /// The positions, in runs of one file.
    pub(super) fn by_file(&self) -> impl Iterator<Item = (Arc<str>, Vec<u32>)> {
        self.addresses
            .chunk_by(|a, b| a.0 == b.0)
            .filter_map(|run| {
                Some((
                    Arc::clone(&run.first()?.0),
                    run.iter().map(|(_, row)| *row).collect(),
                ))
            })
    }
}

pub(super) fn select(rows: &RecordBatch, mask: &BooleanBuffer) -> Result<RecordBatch> {
    filter_record_batch(rows, &BooleanArray::new(mask.clone(), None)).map_err(failed)
}

fn comparators(old: &[ArrayRef], new: &[ArrayRef]) -> Result<Vec<DynComparator>> {
    let pairs = old.iter().zip(new);
    let comparators = pairs.map(|(old, new)| make_comparator(old, new, SortOptions::default()));
    comparators.collect::<Result<_, _>>().map_err(failed)
}

/// The rows that differ in any of the columns that both sides have.
fn differing(old: &[ArrayRef], new: &[ArrayRef], rows: usize) -> Result<BooleanBuffer> {
    let comparators = comparators(old, new)?;
    Ok(BooleanBuffer::collect_bool(rows, |row| {
        comparators.iter().any(|compare| compare(row, row).is_ne())
    }))
}
