//! Reads a table's rows in chunks. All rank just below the stream's start, so any later change overrides them.

use std::ops::Range;
use std::path::PathBuf;

use tidegate_change::Result;
use tidegate_change::source::SourceOperation;

use super::events::{EventFile, Staged, Stamp};
use super::multiset;
use crate::replication::pgoutput::Cell;
use crate::wire::{Connection, literal, malformed, server_error, utf8};
use crate::{Address, Lsn, Snapshot, Table};

/// The size that chunks aim for.
const CHUNK_BYTES: usize = 64 << 20;
/// The rows of the first chunk, whose width is not known yet.
const FIRST_ROWS: usize = 20_000;

/// How to copy a table.
#[derive(Clone, Debug)]
pub struct CopyPlan {
    /// The source table.
    pub table: Table,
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

/// A copy in progress, on its own connection.
#[derive(Debug)]
pub struct TableCopy {
    connection: Connection,
    plan: CopyPlan,
    limit: usize,
    copied: i64,
    /// The transactions that an exact copy contains.
    pub snapshot: Option<Snapshot>,
}

impl TableCopy {
    /// Connects, and takes the snapshot of an exact copy.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn open(address: &Address, plan: CopyPlan) -> Result<Self> {
        let mut copy = Self {
            connection: Connection::open(address).await?,
            limit: plan.rows_max.min(FIRST_ROWS),
            plan,
            copied: 0,
            snapshot: None,
        };
        if copy.plan.is_exact {
            let connection = &mut copy.connection;
            connection.query(&begin(&copy.plan.table)).await?;
            copy.snapshot = Some(Snapshot::current(connection).await?);
            connection.start(&statement(&copy.plan.table, "")).await?;
        }
        Ok(copy)
    }

    /// Reads the next chunk.
    ///
    /// # Errors
    /// `IO`, or an error of the connection.
    pub async fn next_chunk(&mut self) -> Result<Chunk> {
        if !self.plan.is_exact {
            self.connection.start(&self.range_statement()).await?;
        }
        let (plan, shape) = (&self.plan, &self.plan.table.shape);
        let mut file = EventFile::new(shape, plan.epoch, &plan.directory);
        // No commit starts one byte before another record.
        let sweep = Stamp {
            lsn: Lsn(plan.start.0 - 1),
            ordinal: 0,
            time_micros: plan.time_micros,
            xid: None,
        };
        let ordinal = if plan.is_exact { 0 } else { plan.ordinal };
        let stamp = Stamp { ordinal, ..sweep };
        let (mut line, mut rows, mut bytes) = (Line::default(), 0, 0);
        let is_first = self.copied == 0;
        let is_last = loop {
            match self.connection.receive().await? {
                (b'd', body) => {
                    line.parse(&body, shape.columns.len())?;
                    (rows, bytes, self.copied) = (rows + 1, bytes + body.len(), self.copied + 1);
                    let mut row = line.cells();
                    let id = (!shape.has_key())
                        .then(|| multiset::row_id(multiset::hash(&row), stamp.lsn, self.copied));
                    row.extend(id.as_deref().map(Cell::Text));
                    file.push(SourceOperation::Copy, stamp, &row, None)?;
                    if plan.is_exact && (rows >= plan.rows_max || bytes >= CHUNK_BYTES) {
                        break false;
                    }
                }
                (b'E', body) => return Err(server_error(&body)),
                (b'Z', _) => break plan.is_exact || rows < self.limit,
                _ => {}
            }
        };
        // Rows without a key get new ids, so the old ones go first.
        if plan.replaces && if shape.has_key() { is_last } else { is_first } {
            file.push(SourceOperation::Truncate, sweep, &[], None)?;
        }
        if !plan.is_exact && rows > 0 {
            let (row, keys) = (line.cells(), shape.key_positions());
            let key = keys.iter().filter_map(|at| row.get(*at)?.text());
            self.limit = (rows * CHUNK_BYTES / bytes).clamp(1, plan.rows_max);
            self.plan.cursor = Some(key.map(str::to_owned).collect());
            self.plan.ordinal += 1;
        }
        Ok(Chunk {
            file: file.finish()?,
            rows,
            cursor: self.plan.cursor.clone(),
            is_last,
        })
    }

    /// The server compares the keys, so their collation does not matter.
    fn range_statement(&self) -> String {
        let table = &self.plan.table;
        let keys = table.shape.list(table.shape.key_positions());
        let after = self.plan.cursor.as_ref().map(|cursor| {
            let values: Vec<_> = cursor.iter().map(|value| literal(value)).collect();
            format!("WHERE ({keys}) > ({})", values.join(", "))
        });
        let (after, limit) = (after.unwrap_or_default(), self.limit);
        let range = format!("{after} ORDER BY {keys} LIMIT {limit}");
        let (begin, path) = (begin(table), table.search_path());
        format!("{begin}; {path}; {}", statement(table, &range))
    }

    /// Ends the session.
    pub async fn close(self) {
        self.connection.close().await;
    }
}

/// Locks before the snapshot is taken, because an older snapshot sees a rewritten table as empty.
fn begin(table: &Table) -> String {
    format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK TABLE {} IN ACCESS SHARE MODE",
        table.shape.relation()
    )
}

fn statement(table: &Table, range: &str) -> String {
    let shape = &table.shape;
    let (columns, relation) = (shape.list(0..shape.columns.len()), shape.relation());
    format!("COPY (SELECT {columns} FROM {relation} {range}) TO STDOUT; COMMIT")
}

/// A row in the text format of `COPY`, without its escapes.
#[derive(Debug, Default)]
pub(super) struct Line {
    text: String,
    cells: Vec<Option<Range<usize>>>,
}

impl Line {
    pub(super) fn parse(&mut self, bytes: &[u8], columns: usize) -> Result<()> {
        self.text.clear();
        self.cells.clear();
        let line = utf8(bytes)?.strip_suffix('\n');
        let line = line.ok_or_else(|| malformed("row"))?;
        for cell in line.split('\t').filter(|_| columns > 0) {
            let start = self.text.len();
            if cell == "\\N" {
                self.cells.push(None);
                continue;
            }
            let mut rest = cell;
            while let Some((plain, escaped)) = rest.split_once('\\') {
                let mut characters = escaped.chars();
                self.text.push_str(plain);
                self.text.push(match characters.next() {
                    Some('b') => '\u{8}',
                    Some('f') => '\u{c}',
                    Some('n') => '\n',
                    Some('r') => '\r',
                    Some('t') => '\t',
                    Some('v') => '\u{b}',
                    Some('\\') => '\\',
                    _ => return Err(malformed("escape sequence")),
                });
                rest = characters.as_str();
            }
            self.text.push_str(rest);
            self.cells.push(Some(start..self.text.len()));
        }
        match self.cells.len() == columns {
            true => Ok(()),
            false => Err(malformed("number of columns")),
        }
    }

    pub(super) fn cells(&self) -> Vec<Cell<'_>> {
        let text = |range: &Option<Range<usize>>| self.text.get(range.clone()?);
        self.cells.iter().map(text).map(Cell::of).collect()
    }
}
