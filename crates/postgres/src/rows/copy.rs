//! Reads a table's rows with `COPY`.

use serde::{Deserialize, Serialize};
use tidegate_capture::{Address, Cell, Chunk, Chunks, CopyPlan};
use tidegate_change::{Code, Error, Result};

use super::binary::{RowDecoder, select_list};
use crate::wire::{Connection, identifier, literal, server_error};
use crate::{Shape, Snapshot, Table};

/// Fails if a locked table has another file now than in the transaction's snapshot. The read is retried.
const FAIL_IF_REWRITTEN: &str = "DO $$ BEGIN IF EXISTS (\
    SELECT FROM pg_locks JOIN pg_class c ON c.oid = relation \
    WHERE pid = pg_backend_pid() AND relfilenode <> 0 AND relfilenode <> pg_relation_filenode(c.oid)) \
    THEN RAISE serialization_failure USING MESSAGE = 'the table was rewritten during the read'; END IF; END $$";

/// What a read needs to know about a table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    shape: Shape,
    /// The condition of an administrator's publication.
    row_filter: Option<String>,
    search_path: String,
    is_table: bool,
    #[serde(default)]
    has_column_grants: bool,
    /// The numbers of the key columns that are compared as arrays.
    #[serde(default)]
    wrapped_keys: Vec<i16>,
}

impl From<&Table> for Selection {
    fn from(table: &Table) -> Self {
        Self {
            shape: table.shape.clone(),
            row_filter: table.row_filter(),
            search_path: table.checked_search_path(),
            wrapped_keys: table.wrapped_keys(),
            is_table: table.is_table,
            has_column_grants: table.access.has_column_grants,
        }
    }
}

impl Selection {
    /// Locks before the snapshot is taken, because an older snapshot sees a rewritten table as empty.
    fn begin(&self) -> String {
        let relation = self.shape.relation();
        match self.is_table {
            // `LOCK` requires a grant on the table. A query locks too, but only after it has taken the snapshot.
            true if self.has_column_grants => self.begin_without_lock(),
            true => format!(
                "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK TABLE {relation} IN ACCESS SHARE MODE"
            ),
            // Not every view can be locked. At this level, a statement takes its snapshot after its own locks.
            false => "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY".to_owned(),
        }
    }

    fn begin_without_lock(&self) -> String {
        let relation = self.shape.relation();
        format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT FROM {relation} LIMIT 0; {FAIL_IF_REWRITTEN}"
        )
    }

    fn keys(&self) -> String {
        self.shape.list(self.shape.key_positions())
    }

    /// The condition that compares the key with some values.
    fn compare(&self, operator: &str, key: Option<&Vec<String>>) -> Option<String> {
        let values = key?.iter().map(String::as_str);
        let row = self.shape.key_row(values, &self.wrapped_keys);
        let operand = self.shape.key_operand(&self.wrapped_keys);
        Some(format!("{operand} {operator} {row}"))
    }

    /// The query that counts the rows which meet a plan's filter. It does not depend on the order of keys.
    #[must_use]
    pub fn count_query(&self, plan: &CopyPlan) -> String {
        let filter = plan.where_clause(std::slice::from_ref(&self.row_filter));
        let relation = self.shape.relation();
        let path = &self.search_path;
        format!("{path}; SELECT count(*) FROM {relation} {filter}")
    }

    /// The key of the row that is so many rows after a key; none if there are fewer. It reads only the index.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn key_after(
        &self,
        connection: &mut Connection,
        key: Option<&Vec<String>>,
        rows: usize,
    ) -> Result<Option<Vec<String>>> {
        let (keys, relation, skipped) =
            (self.keys(), self.shape.relation(), rows.saturating_sub(1));
        let filter = self
            .compare(">", key)
            .map(|own| format!("WHERE {own}"))
            .unwrap_or_default();
        let path = &self.search_path;
        let sql = format!(
            "BEGIN READ ONLY; {path}; SELECT {keys} FROM {relation} {filter} ORDER BY {keys} OFFSET {skipped} LIMIT 1; COMMIT"
        );
        let row = connection.query(&sql).await?.pop();
        Ok(row.map(|row| row.into_iter().flatten().collect()))
    }
}

/// A copy in progress, on its own connection.
#[derive(Debug)]
pub struct TableCopy {
    connection: Connection,
    table: Selection,
    chunks: Chunks,
    columns: String,
    decoder: RowDecoder,
    /// The transactions that an exact copy contains.
    pub snapshot: Option<Snapshot>,
}

impl TableCopy {
    /// Connects, and takes the snapshot of an exact copy, whose transactions the stream must skip.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn open(address: &Address, table: Selection, plan: CopyPlan) -> Result<Self> {
        let (mut connection, mut snapshot) = (Connection::open(address).await?, None);
        if plan.is_exact {
            snapshot = Some(Snapshot::take(&mut connection, &table.begin()).await?);
        }
        Self::begun(connection, table, plan, snapshot).await
    }

    /// Starts a read without a stream, on a connection that is open.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn on(mut connection: Connection, table: Selection, plan: CopyPlan) -> Result<Self> {
        if plan.is_exact {
            connection.query(&table.begin()).await?;
        }
        Self::begun(connection, table, plan, None).await
    }

    /// Starts an exact read, and counts all rows of the relation in the same snapshot.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn with_count(
        mut connection: Connection,
        table: Selection,
        plan: CopyPlan,
    ) -> Result<(Self, u64)> {
        let begin = if table.is_table {
            table.begin()
        } else {
            table.begin_without_lock()
        };
        connection.query(&begin).await?;
        let rows = connection
            .query(&format!("SELECT count(*) FROM {}", table.shape.relation()))
            .await?;
        let count = rows
            .into_iter()
            .flatten()
            .flatten()
            .find_map(|text| text.parse().ok());
        let count = count.ok_or_else(|| Error::internal("a count returned no number"))?;
        Ok((Self::begun(connection, table, plan, None).await?, count))
    }

    async fn begun(
        connection: Connection,
        table: Selection,
        plan: CopyPlan,
        snapshot: Option<Snapshot>,
    ) -> Result<Self> {
        let (columns, encodings) = select_list(&table.shape);
        let mut copy = Self {
            decoder: RowDecoder::new(encodings, connection.transcoder.clone()),
            connection,
            chunks: Chunks::new(table.shape.layout(), plan),
            columns,
            table,
            snapshot,
        };
        if copy.chunks.plan.is_exact {
            let sql = format!("{}; {}", copy.table.search_path, copy.statement());
            copy.connection.start(&sql).await?;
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
            let (begin, path) = (self.table.begin(), &self.table.search_path);
            // Otherwise the server may scan and sort the whole table for each range.
            let plan = &self.chunks.plan;
            let is_whole = self.table.is_table
                && plan.filter.is_none()
                && plan.ranges.is_none()
                && self.table.row_filter.is_none();
            let by_index = if is_whole {
                "SET LOCAL enable_sort = off; "
            } else {
                ""
            };
            let sql = format!("{begin}; {path}; {by_index}{}", self.statement());
            self.connection.start(&sql).await?;
        }
        let mut last = Vec::new();
        let has_ended = loop {
            let count_max = self.chunks.block_rows().unwrap_or(1);
            let mut is_full_with =
                |bodies: Vec<&[u8]>| self.decoder.push(bodies, &mut self.chunks, &mut last);
            match self.connection.visit_data(count_max, &mut is_full_with)? {
                Some(true) => break false,
                Some(false) => continue,
                None => {}
            }
            match self.connection.receive().await? {
                (b'd', body) if is_full_with(vec![&body[..]])? => break false,
                (b'E', body) => return Err(server_error(&body)),
                (b'Z', _) => break true,
                _ => {}
            }
        };
        self.chunks.cut(has_ended, || {
            let row = self.decoder.decode(&last)?.unwrap_or_default();
            let text = |position: usize| match row.get(position) {
                Some(Cell::Integer(number)) => Ok(number.to_string()),
                Some(Cell::Text(text)) => Ok((*text).to_owned()),
                _ => Err(Error::new(
                    Code::InvalidValue,
                    "a key is NULL, or is not valid text",
                )),
            };
            self.table
                .shape
                .key_positions()
                .into_iter()
                .map(text)
                .collect()
        })
    }

    fn statement(&self) -> String {
        let (table, plan) = (&self.table, &self.chunks.plan);
        let ranges = plan.ranges.as_ref();
        let conditions = [
            table.compare(">", plan.cursor.as_ref()),
            table.compare("<=", plan.until.as_ref()),
            ranges.map(|ranges| ranges.condition(&identifier(&ranges.column), literal)),
            table.row_filter.clone(),
        ];
        let (columns, relation) = (&self.columns, table.shape.relation());
        let filter = plan.where_clause(&conditions);
        let keys = table.keys();
        let clauses = match self.chunks.range_rows() {
            // An index with its own collation or operator class may admit keys that sort as equal.
            Some(rows) => format!("{filter} ORDER BY {keys} FETCH FIRST {rows} ROWS WITH TIES"),
            None => filter,
        };
        let transcoder = self.connection.transcoder.as_ref();
        let encoding =
            transcoder.map(|own| format!("SET LOCAL client_encoding = {}; ", literal(&own.name)));
        let encoding = encoding.unwrap_or_default();
        format!(
            "{encoding}COPY (SELECT {columns} FROM {relation} {clauses}) TO STDOUT (FORMAT binary); COMMIT"
        )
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
