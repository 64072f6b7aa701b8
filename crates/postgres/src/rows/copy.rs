//! Reads a table's rows with `COPY`.

use std::ops::Range;

use tidegate_capture::{Address, Cell, Chunk, Chunks, CopyPlan};
use tidegate_change::Result;

use crate::wire::{Connection, INVALID_CELL, identifier, literal, malformed, server_error, utf8};
use crate::{Snapshot, Table};

/// A copy in progress, on its own connection.
#[derive(Debug)]
pub struct TableCopy {
    connection: Connection,
    table: Table,
    chunks: Chunks,
    /// The transactions that an exact copy contains.
    pub snapshot: Option<Snapshot>,
}

impl TableCopy {
    /// Connects, and takes the snapshot of an exact copy, whose transactions the stream must skip.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn open(address: &Address, table: Table, plan: CopyPlan) -> Result<Self> {
        let (mut connection, mut snapshot) = (Connection::open(address).await?, None);
        if plan.is_exact {
            snapshot = Some(Snapshot::take(&mut connection, &begin(&table)).await?);
        }
        Self::begun(connection, table, plan, snapshot).await
    }

    /// Starts a read without a stream, on a connection that is open.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn on(mut connection: Connection, table: Table, plan: CopyPlan) -> Result<Self> {
        if plan.is_exact {
            connection.query(&begin(&table)).await?;
        }
        Self::begun(connection, table, plan, None).await
    }

    async fn begun(
        connection: Connection,
        table: Table,
        plan: CopyPlan,
        snapshot: Option<Snapshot>,
    ) -> Result<Self> {
        let mut copy = Self {
            connection,
            chunks: Chunks::new(table.shape.layout(), plan),
            table,
            snapshot,
        };
        if copy.chunks.plan.is_exact {
            copy.connection.start(&copy.statement()).await?;
        }
        Ok(copy)
    }

    /// Reads the next chunk.
    ///
    /// # Errors
    /// `IO`, or an error of the connection.
    pub async fn next_chunk(&mut self) -> Result<Chunk> {
        loop {
            if let Some(chunk) = self.read().await? {
                return Ok(chunk);
            }
        }
    }

    /// Reads up to the end of a chunk or a key range.
    async fn read(&mut self) -> Result<Option<Chunk>> {
        if !self.chunks.plan.is_exact {
            let (begin, path) = (begin(&self.table), self.table.search_path());
            let sql = format!("{begin}; {path}; {}", self.statement());
            self.connection.start(&sql).await?;
        }
        let (shape, mut line) = (&self.table.shape, Line::default());
        let has_ended = loop {
            match self.connection.receive().await? {
                (b'd', body) => {
                    let converted = self
                        .connection
                        .transcoder
                        .as_ref()
                        .and_then(|own| own.line(&body));
                    line.parse(converted.as_deref().unwrap_or(&body), shape.columns.len())?;
                    if self.chunks.push(&line.cells(), body.len())? {
                        break false;
                    }
                }
                (b'E', body) => return Err(server_error(&body)),
                (b'Z', _) => break true,
                _ => {}
            }
        };
        self.chunks.cut(has_ended, || {
            let (row, keys) = (line.cells(), shape.key_positions());
            let key = keys.iter().filter_map(|at| row.get(*at)?.text());
            Ok(key.map(str::to_owned).collect())
        })
    }

    fn statement(&self) -> String {
        let shape = &self.table.shape;
        let keys = shape.list(shape.key_positions());
        let after = self.chunks.plan.cursor.as_ref().map(|cursor| {
            let values: Vec<_> = cursor.iter().map(|value| literal(value)).collect();
            format!("({keys}) > ({})", values.join(", "))
        });
        let (columns, relation) = (shape.list(0..shape.columns.len()), shape.relation());
        let ranges = self.chunks.plan.ranges.as_ref();
        let within = ranges.map(|ranges| ranges.condition(&identifier(&ranges.column), literal));
        let clauses = self
            .chunks
            .clauses(&[after, within, self.table.row_filter()], &keys);
        let encoding = self
            .connection
            .transcoder
            .as_ref()
            .map(|own| format!(" (ENCODING {})", literal(&own.name)));
        let encoding = encoding.unwrap_or_default();
        format!("COPY (SELECT {columns} FROM {relation} {clauses}) TO STDOUT{encoding}; COMMIT")
    }

    /// The connection, which can run other queries after the last chunk.
    #[must_use]
    pub fn into_connection(self) -> Connection {
        self.connection
    }

    /// Ends the session.
    pub async fn close(self) {
        self.connection.close().await;
    }
}

/// Locks before the snapshot is taken, because an older snapshot sees a rewritten table as empty.
fn begin(table: &Table) -> String {
    let relation = table.shape.relation();
    match table.is_table {
        true => format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK TABLE {relation} IN ACCESS SHARE MODE"
        ),
        // Not every view can be locked. At this level, a statement takes its snapshot after its own locks.
        false => "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY".to_owned(),
    }
}

/// A row in the text format of `COPY`, without its escapes.
#[derive(Debug, Default)]
pub(super) struct Line {
    text: String,
    /// A cell without text is NULL, or could not be converted.
    cells: Vec<Result<Range<usize>, Cell<'static>>>,
}

impl Line {
    pub(super) fn parse(&mut self, bytes: &[u8], columns: usize) -> Result<()> {
        self.text.clear();
        self.cells.clear();
        let line = utf8(bytes)?.strip_suffix('\n');
        let line = line.ok_or_else(|| malformed("row"))?;
        self.text.push_str(line);
        let (mut start, mut is_escaped) = (0, false);
        let marks = memchr::memchr2_iter(b'\t', b'\\', line.as_bytes());
        for at in marks.chain([line.len()]).filter(|_| columns > 0) {
            if line.as_bytes().get(at) == Some(&b'\\') {
                is_escaped = true;
                continue;
            }
            let cell = match &line[start..at] {
                _ if !is_escaped => Ok(start..at),
                "\\N" => Err(Cell::Null),
                INVALID_CELL => Err(Cell::Unrepresentable),
                escaped => Ok(self.unescape(escaped)?),
            };
            self.cells.push(cell);
            (start, is_escaped) = (at + 1, false);
        }
        match self.cells.len() == columns {
            true => Ok(()),
            false => Err(malformed("number of columns")),
        }
    }

    /// Appends a cell's value after the line.
    fn unescape(&mut self, mut rest: &str) -> Result<Range<usize>> {
        let start = self.text.len();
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
        Ok(start..self.text.len())
    }

    pub(super) fn cells(&self) -> Vec<Cell<'_>> {
        let cell = |cell: &Result<Range<usize>, Cell<'static>>| match cell {
            Ok(range) => Cell::of(self.text.get(range.clone())),
            Err(cell) => *cell,
        };
        self.cells.iter().map(cell).collect()
    }
}
