//! Cuts a table's rows into chunks. All rank just below the stream's start, so any later change overrides them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::source::SourceOperation;
use tidegate_privacy::row_ids::RowIds;

use super::multiset;
use super::row_ids::RowHasher;
use crate::{BlockColumn, Ranges, StagedWriter, StagingMemory, Tuple};
use crate::{Cell, EventFile, Layout, Lsn, RemoteFile, Staged, Stamp};

/// The size of a copy's first chunks in memory. With spare capacity, one fits in a read buffer of the default size.
const CHUNK_BYTES: usize = 104 << 20;
/// The size that chunks grow to, at which their data files are too large to be compacted.
const CHUNK_BYTES_MAX: usize = 512 << 20;
/// Between those sizes, a chunk adds one row for this many that were copied before it.
const GROWTH_FRACTION: u64 = 8;
/// A narrower row still has the cost of its key in the merge and the index.
const ROW_BYTES_MIN: usize = 32;
/// The rows of one query. This bounds its transaction, and the size of a chunk whose rows suddenly become wider.
const QUERY_ROWS_MAX: usize = 100_000;
/// A chunk that lacks at most one row in this many is not worth another query.
const MISSING_FRACTION: usize = 16;
/// The rows that are decoded column by column, which stay in the CPU's cache meanwhile.
const BLOCK_ROWS: usize = 256;
/// The rows of the first key range, whose width is not known yet.
pub const FIRST_ROWS: usize = 20_000;

/// The rows of the next chunk, after so many were copied. Each chunk becomes a data file, so a large table has few small ones.
#[must_use]
pub fn chunk_rows(row_bytes: usize, copied_rows: u64) -> usize {
    let row_bytes = row_bytes.max(ROW_BYTES_MIN);
    let grown = usize::try_from(copied_rows / GROWTH_FRACTION).unwrap_or(usize::MAX);
    grown
        .clamp(CHUNK_BYTES / row_bytes, CHUNK_BYTES_MAX / row_bytes)
        .max(1)
}

/// How to copy a table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CopyPlan {
    /// The first member of the rows' sequence.
    pub epoch: i64,
    /// Every transaction before this is visible, and the stream delivers all others.
    pub start: Lsn,
    /// When the copy began.
    pub time_micros: i64,
    /// Whether to read one snapshot. Otherwise each chunk is a range of keys, read in its own transaction.
    pub is_exact: bool,
    /// The last key that was copied.
    pub cursor: Option<Vec<String>>,
    /// The rows up to the cursor.
    #[serde(skip)]
    pub copied_rows: u64,
    /// The last key to copy, if this is one part of a divided copy.
    pub until: Option<Vec<String>>,
    /// Whether other nodes may read its ranges.
    pub may_divide: bool,
    /// Exceeds the ordinal of every chunk that an earlier try committed, so that a chunk that is read again does not tie.
    pub ordinal: i64,
    /// Whether the target has older rows, which the copy must remove unless it has them too.
    pub replaces: bool,
    /// Most rows in a chunk.
    pub rows_max: usize,
    /// Where to write chunks.
    #[serde(skip)]
    pub directory: PathBuf,
    /// Where chunks may wait instead, as far as they fit.
    #[serde(skip)]
    pub memory: Option<StagingMemory>,
    /// An SQL condition that the rows must meet.
    pub filter: Option<String>,
    /// The ranges that the rows must be in.
    pub ranges: Option<Ranges>,
    /// For a comparison: if its corrections would remove more rows than this, they remove none.
    #[serde(skip)]
    pub deletes_max: Option<u64>,
    /// What the rows override among the events just below `start`.
    pub rank: Rank,
    /// How rows without a key are identified. A copy of such rows is never divided.
    #[serde(skip)]
    pub row_ids: RowIds,
}

/// Why rows are read, which orders the reads that start at one position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rank {
    /// For a copy, whose epoch has no earlier events.
    #[default]
    Copy,
    /// Because their parents changed; with the number of the read in its batch.
    Cascade(i64),
    /// For a comparison with this version of the table.
    Comparison(i64),
}

impl CopyPlan {
    fn writer(&self) -> StagedWriter {
        StagedWriter::with_memory(&self.directory, self.memory.as_ref())
    }

    /// The `WHERE` clause for its filter and further conditions; empty if there are none.
    #[must_use]
    pub fn where_clause(&self, conditions: &[Option<String>]) -> String {
        let conditions = conditions.iter().flatten().chain(&self.filter);
        let conditions = Vec::from_iter(conditions.map(|condition| format!("({condition})")));
        if conditions.is_empty() {
            String::new()
        } else {
            format!("WHERE {}", conditions.join(" AND "))
        }
    }

    /// The stamp of its first row. The ordinals of a transaction are below those of any read but a copy.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        let above = |kind: i64, number: i64| kind << 61 | (number & ((1 << 29) - 1)) << 32;
        Stamp {
            lsn: Lsn(self.start.0 - 1),
            ordinal: match self.rank {
                Rank::Copy => 0,
                Rank::Cascade(number) => above(1, number),
                Rank::Comparison(version) => above(2, version),
            },
            time_micros: self.time_micros,
            xid: None,
        }
    }
}

/// Consecutive rows of a table.
#[derive(Debug, Default)]
pub struct Chunk {
    /// The events.
    pub files: Vec<Staged>,
    /// Further events, of a divided copy.
    pub remote: Vec<RemoteFile>,
    /// The number of rows.
    pub rows: usize,
    /// The size of their values in memory.
    pub bytes: usize,
    /// Where a copy by key ranges continues.
    pub cursor: Option<Vec<String>>,
    /// Whether it completes the copy.
    pub is_last: bool,
}

/// The chunks of a copy in progress.
#[derive(Debug)]
pub struct Chunks {
    /// The plan, with the cursor after the last finished chunk.
    pub plan: CopyPlan,
    layout: Layout,
    /// The rows of the next key range.
    limit: usize,
    /// The rows that the current key range has had.
    in_range: usize,
    file: EventFile,
    /// The rows and bytes of the current chunk.
    size: (usize, usize),
    copied: i64,
    hasher: RowHasher,
}

impl Chunks {
    /// Starts the first chunk.
    #[must_use]
    pub fn new(layout: Layout, plan: CopyPlan) -> Self {
        Self {
            file: EventFile::new(&layout, plan.epoch, &plan.directory).with_output(plan.writer()),
            limit: plan.rows_max.min(FIRST_ROWS),
            hasher: RowHasher::new(plan.row_ids.clone()),
            plan,
            layout,
            size: (0, 0),
            in_range: 0,
            copied: 0,
        }
    }

    /// The most rows of the next key range; none if one query reads all rows.
    #[must_use]
    pub fn range_rows(&self) -> Option<usize> {
        (!self.plan.is_exact).then_some(self.limit)
    }

    /// The clauses that follow `FROM`. `conditions` are those beyond the plan's filter, and `keys` the list of key columns.
    /// The server compares the keys, so their collation does not matter.
    #[must_use]
    pub fn clauses(&self, conditions: &[Option<String>], keys: &str) -> String {
        let filter = self.plan.where_clause(conditions);
        match self.range_rows() {
            None => filter,
            Some(rows) => format!("{filter} ORDER BY {keys} LIMIT {rows}"),
        }
    }

    fn stamp(&self, ordinal: i64) -> Stamp {
        let mut stamp = self.plan.stamp();
        stamp.ordinal += ordinal;
        stamp
    }

    /// The events that delete some keys.
    ///
    /// # Errors
    /// As for [`EventFile::push`].
    pub(crate) fn deletes(
        layout: &Layout,
        plan: &CopyPlan,
        keys: &BTreeSet<Tuple>,
    ) -> Result<Option<Staged>> {
        let mut file = EventFile::new(layout, plan.epoch, &plan.directory);
        for key in keys {
            let mut row = vec![Cell::Null; layout.fields.len()];
            for (position, value) in layout.key_positions.iter().zip(key) {
                row[*position] = value.cell();
            }
            file.delete(plan.stamp(), &row)?;
        }
        file.finish()
    }

    /// Adds a row that took `bytes` to send. Returns whether the chunk must end before its query does.
    ///
    /// # Errors
    /// As for [`EventFile::push`].
    pub fn push(&mut self, row: &[Cell<'_>], bytes: usize) -> Result<bool> {
        let stamp = self.count_rows(1, bytes);
        if self.layout.has_key {
            self.file.push(SourceOperation::Copy, stamp, row, None)?;
        } else {
            let id = multiset::row_id(
                self.hasher.hash(row)?,
                stamp.lsn,
                self.stamp(self.copied).ordinal,
            );
            let row = [row, &[Cell::Text(&id)]].concat();
            self.file.push(SourceOperation::Copy, stamp, &row, None)?;
        }
        Ok(self.is_full())
    }

    /// The most rows that [`Self::push_block`] takes now. None if rows must be added one by one, because row ids or a
    /// filter need their text.
    #[must_use]
    pub fn block_rows(&self) -> Option<usize> {
        let room = self.plan.rows_max.saturating_sub(self.size.0);
        (self.layout.has_key && self.layout.filter.is_none()).then(|| room.clamp(1, BLOCK_ROWS))
    }

    /// Like [`Self::push`], for several rows. `fill` is called with each column, in order.
    ///
    /// # Errors
    /// `IO`, or the error of `fill`.
    pub fn push_block(
        &mut self,
        rows: usize,
        bytes: usize,
        fill: impl FnMut(&mut BlockColumn<'_>) -> Result<()>,
    ) -> Result<bool> {
        let stamp = self.count_rows(rows, bytes);
        self.file.push_block(stamp, rows, fill)?;
        Ok(self.is_full())
    }

    /// Counts new rows, and returns their stamp.
    fn count_rows(&mut self, rows: usize, bytes: usize) -> Stamp {
        self.size = (self.size.0 + rows, self.size.1 + bytes);
        self.copied += rows as i64;
        self.in_range += rows;
        self.plan.copied_rows += rows as u64;
        self.stamp(if self.plan.is_exact {
            0
        } else {
            self.plan.ordinal
        })
    }

    fn is_full(&self) -> bool {
        let (rows, bytes) = self.size;
        self.plan.is_exact && (rows >= self.plan.rows_max || bytes >= CHUNK_BYTES)
    }

    /// Ends the chunk, whose query may have ended too. None if it has room for another key range, which the caller
    /// then reads. `last_key` is asked for if a key range has rows.
    ///
    /// # Errors
    /// `IO`, or the error of `last_key`.
    pub fn cut(
        &mut self,
        has_ended: bool,
        last_key: impl FnOnce() -> Result<Vec<String>>,
    ) -> Result<Option<Chunk>> {
        let rows = self.size.0;
        let bytes = self.file.value_bytes();
        let in_range = std::mem::take(&mut self.in_range);
        let is_last = has_ended && (self.plan.is_exact || in_range < self.limit);
        if !self.plan.is_exact && in_range > 0 {
            let wanted = chunk_rows(bytes / rows, self.plan.copied_rows).min(self.plan.rows_max);
            let missing = wanted.saturating_sub(rows);
            self.plan.cursor = Some(last_key()?);
            if !is_last && missing > wanted / MISSING_FRACTION {
                self.limit = missing.min(QUERY_ROWS_MAX);
                return Ok(None);
            }
            self.limit = wanted.min(QUERY_ROWS_MAX);
        }
        let is_first = self.copied == rows as i64;
        self.size = (0, 0);
        // Rows without a key get new ids, so the old ones go first.
        if self.plan.replaces
            && if self.layout.has_key {
                is_last
            } else {
                is_first
            }
        {
            self.file
                .push(SourceOperation::Truncate, self.stamp(0), &[], None)?;
        }
        Ok(Some(Chunk {
            files: Vec::from_iter(self.file.switch_to(self.plan.writer())?),
            remote: Vec::new(),
            rows,
            bytes,
            cursor: self.plan.cursor.clone(),
            is_last,
        }))
    }
}
