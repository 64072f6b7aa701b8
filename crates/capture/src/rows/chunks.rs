//! Cuts a table's rows into chunks. All rank just below the stream's start, so any later change overrides them.

use std::path::PathBuf;

use tidegate_change::Result;
use tidegate_change::source::SourceOperation;

use super::multiset;
use crate::{Cell, EventFile, Layout, Lsn, Staged, Stamp};

/// The size that chunks aim for.
const CHUNK_BYTES: usize = 64 << 20;
/// The rows of the first key range, whose width is not known yet.
const FIRST_ROWS: usize = 20_000;

/// How to copy a table.
#[derive(Clone, Debug, Default)]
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
    /// Exceeds the ordinal of every chunk committed so far, so that a chunk that is read again does not tie.
    pub ordinal: i64,
    /// Whether the target has older rows, which the copy must remove unless it has them too.
    pub replaces: bool,
    /// Most rows in a chunk.
    pub rows_max: usize,
    /// Where to write chunks.
    pub directory: PathBuf,
    /// An SQL condition that the rows must meet.
    pub filter: Option<String>,
}

/// Consecutive rows of a table.
#[derive(Debug)]
pub struct Chunk {
    /// The events, if there are any.
    pub file: Option<Staged>,
    /// The number of rows.
    pub rows: usize,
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
}

impl Chunks {
    /// Starts the first chunk.
    #[must_use]
    pub fn new(layout: Layout, plan: CopyPlan) -> Self {
        Self {
            file: EventFile::new(&layout, plan.epoch, &plan.directory),
            limit: plan.rows_max.min(FIRST_ROWS),
            plan,
            layout,
            size: (0, 0),
            in_range: 0,
            copied: 0,
        }
    }

    /// The clauses that follow `FROM`. `after` is the condition on the cursor, and `keys` the list of key columns.
    /// The server compares the keys, so their collation does not matter.
    #[must_use]
    pub fn clauses(&self, after: Option<String>, keys: &str) -> String {
        let conditions = after.iter().chain(&self.plan.filter);
        let conditions: Vec<_> = conditions.map(|own| format!("({own})")).collect();
        let filter = match conditions.is_empty() {
            true => String::new(),
            false => format!("WHERE {}", conditions.join(" AND ")),
        };
        match self.plan.is_exact {
            true => filter,
            false => format!("{filter} ORDER BY {keys} LIMIT {}", self.limit),
        }
    }

    /// No transaction of this epoch has the position just before the start.
    fn stamp(&self, ordinal: i64) -> Stamp {
        Stamp {
            lsn: Lsn(self.plan.start.0 - 1),
            ordinal,
            time_micros: self.plan.time_micros,
            xid: None,
        }
    }

    /// Adds a row that took `bytes` to send. Returns whether the chunk must end before its query does.
    ///
    /// # Errors
    /// As for [`EventFile::push`].
    pub fn push(&mut self, row: &[Cell<'_>], bytes: usize) -> Result<bool> {
        let plan = &self.plan;
        let stamp = self.stamp(if plan.is_exact { 0 } else { plan.ordinal });
        self.size = (self.size.0 + 1, self.size.1 + bytes);
        (self.copied, self.in_range) = (self.copied + 1, self.in_range + 1);
        if self.layout.has_key {
            self.file.push(SourceOperation::Copy, stamp, row, None)?;
        } else {
            let id = multiset::row_id(multiset::hash(row), stamp.lsn, self.copied);
            let row = [row, &[Cell::Text(&id)]].concat();
            self.file.push(SourceOperation::Copy, stamp, &row, None)?;
        }
        Ok(plan.is_exact && (self.size.0 >= plan.rows_max || self.size.1 >= CHUNK_BYTES))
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
        let ((rows, bytes), in_range) = (self.size, std::mem::take(&mut self.in_range));
        let is_last = has_ended && (self.plan.is_exact || in_range < self.limit);
        if !self.plan.is_exact && in_range > 0 {
            self.limit = (rows * CHUNK_BYTES / bytes.max(1)).clamp(1, self.plan.rows_max);
            self.plan.cursor = Some(last_key()?);
            if !is_last && rows * 2 <= self.limit {
                self.limit -= rows;
                return Ok(None);
            }
        }
        let next = EventFile::new(&self.layout, self.plan.epoch, &self.plan.directory);
        let mut file = std::mem::replace(&mut self.file, next);
        let is_first = self.copied == rows as i64;
        (self.size, self.plan.ordinal) = ((0, 0), self.plan.ordinal + 1);
        // Rows without a key get new ids, so the old ones go first.
        if self.plan.replaces
            && if self.layout.has_key {
                is_last
            } else {
                is_first
            }
        {
            file.push(SourceOperation::Truncate, self.stamp(0), &[], None)?;
        }
        Ok(Some(Chunk {
            file: file.finish()?,
            rows,
            cursor: self.plan.cursor.clone(),
            is_last,
        }))
    }
}
