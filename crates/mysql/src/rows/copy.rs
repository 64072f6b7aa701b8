//! Reads a table's rows through prepared statements.

use bytes::Bytes;
use chrono::DateTime;
use tidegate_capture::{Address, BlockColumn, Cell, Chunk, Chunks, CopyPlan, Lsn, RowsWith, Tuple};
use tidegate_change::{Code, Error, Result};

use super::value::{Clock, Moment, Value, cells};
use crate::catalog::shape::Kind;
use crate::wire::{Connection, Fields, has_bit, identifier, is_end, literal, malformed};
use crate::{Shape, executed};

/// The locks to try, for a second each. Overlapping writers starve `READ`. They queue behind `WRITE`, but that waits
/// for readers too, and a replica rejects it. `FLUSH TABLES` could block the table for as long as a query runs.
const LOCKS: [&str; 4] = ["READ", "WRITE", "READ", "WRITE"];

/// With many more, the optimizer gives up on the index.
const TUPLES_PER_QUERY: usize = 1_000;

/// A copy in progress, on its own connection.
#[derive(Debug)]
pub struct TableCopy {
    connection: Connection,
    shape: Shape,
    chunks: Chunks,
    /// While a query runs: the type code and the kind of each column.
    columns: Option<Vec<(u8, Kind)>>,
}

impl TableCopy {
    /// Connects.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn open(address: &Address, shape: Shape, plan: CopyPlan) -> Result<Self> {
        Ok(Self::on(Connection::open(address).await?, shape, plan))
    }

    /// Uses a connection that is open.
    #[must_use]
    pub fn on(connection: Connection, shape: Shape, plan: CopyPlan) -> Self {
        Self {
            connection,
            chunks: Chunks::new(shape.layout(), plan),
            shape,
            columns: None,
        }
    }

    /// Takes the snapshot of an exact copy while `other` holds off the table's writers. It has the table's changes
    /// before the returned position, and no others.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a transaction keeps writing to the table, or an error of the connection.
    pub async fn take_snapshot(&mut self, other: &mut Connection) -> Result<Lsn> {
        other
            .query("SET @patience = @@lock_wait_timeout, lock_wait_timeout = 1")
            .await?;
        let locked = lock(other, &self.shape).await;
        other.query("SET lock_wait_timeout = @patience").await?;
        locked?;
        let taken = self
            .connection
            .query("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
            .await;
        let position = executed(other, Some(self.chunks.plan.start)).await;
        other.query("UNLOCK TABLES").await?;
        taken.and(position)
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
        let columns = match self.columns.take() {
            Some(columns) => columns,
            None => {
                let codes = self.connection.start_select(&self.statement()).await?;
                codes
                    .into_iter()
                    .zip(self.shape.columns.iter().map(|own| own.kind()))
                    .collect()
            }
        };
        let mut last = Bytes::new();
        let mut messages = Vec::new();
        let has_ended = loop {
            let count_max = self.chunks.block_rows().unwrap_or(1);
            messages.clear();
            messages.push(match self.connection.buffered()? {
                Some(message) => message,
                None => self.connection.receive().await?,
            });
            while messages.len() < count_max
                && !messages.last().is_some_and(|message| is_end(message))
                && let Some(message) = self.connection.buffered()?
            {
                messages.push(message);
            }
            let has_ended = messages.pop_if(|message| is_end(message)).is_some();
            let is_full = push_rows(&mut self.chunks, &messages, &columns)?;
            last = messages.pop().unwrap_or(last);
            if has_ended || is_full {
                break has_ended;
            }
        };
        let chunk = self.chunks.cut(has_ended, || {
            let row = decode(&last, &columns)?;
            let key = self
                .shape
                .key
                .iter()
                .filter_map(|at| row.get(*at).zip(columns.get(*at)));
            key.map(|(value, (_, kind))| key_literal(value.cell(), *kind))
                .collect()
        });
        self.columns = (!has_ended).then_some(columns);
        chunk
    }

    /// Columns are listed, because `*` omits invisible ones.
    fn statement(&self) -> String {
        let (keys, plan) = (key_names(&self.shape), &self.chunks.plan);
        let after = compare(&keys, plan.cursor.as_ref(), (">", ">"));
        let until = compare(&keys, plan.until.as_ref(), ("<", "<="));
        let columns: Vec<_> = self
            .shape
            .columns
            .iter()
            .map(|own| identifier(&own.name))
            .collect();
        // The server compares a string with an integer column as a double.
        let bound = |text: &str| {
            text.parse::<i128>()
                .map_or_else(|_| literal(text), |number| number.to_string())
        };
        let ranges = self.chunks.plan.ranges.as_ref();
        let within = ranges.map(|ranges| ranges.condition(&identifier(&ranges.column), bound));
        let clauses = self
            .chunks
            .clauses(&[after, until, within], &keys.join(", "));
        // Outdated statistics make the server scan the table instead of looking up a few keys. This hint forces
        // range access, also with one index; `INDEX` still allows a scan of an index that has all columns.
        let is_lookup = plan.ranges.is_some() && plan.filter.is_some();
        let (hint, alias) = if is_lookup {
            ("/*+ INDEX_MERGE(t) */ ", " t")
        } else {
            ("", "")
        };
        format!(
            "SELECT {hint}{} FROM {}{alias} {clauses}",
            columns.join(", "),
            self.shape.relation()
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

fn key_names(shape: &Shape) -> Vec<String> {
    shape
        .key_columns()
        .map(|own| identifier(&own.name))
        .collect()
}

/// The condition that compares a key with some values, by one operator for its last column and one for the others. The
/// server would scan the whole index for a comparison of rows.
fn compare(
    keys: &[String],
    values: Option<&Vec<String>>,
    (leading, last): (&str, &str),
) -> Option<String> {
    keys.iter()
        .zip(values?)
        .rev()
        .fold(None, |rest, (key, value)| {
            Some(match rest {
                None => format!("{key} {last} {value}"),
                Some(rest) => format!("{key} {leading} {value} OR {key} = {value} AND ({rest})"),
            })
        })
}

/// The key of the row that is so many rows after a key; none if there are fewer.
///
/// # Errors
/// Those of the connection.
pub async fn key_after(
    connection: &mut Connection,
    shape: &Shape,
    key: Option<&Vec<String>>,
    rows: usize,
) -> Result<Option<Vec<String>>> {
    let (keys, relation, skipped) = (key_names(shape), shape.relation(), rows.saturating_sub(1));
    let filter = compare(&keys, key, (">", ">")).map(|own| format!("WHERE {own}"));
    let (keys, filter) = (keys.join(", "), filter.unwrap_or_default());
    let sql =
        format!("SELECT {keys} FROM {relation} {filter} ORDER BY {keys} LIMIT 1 OFFSET {skipped}");
    let codes = connection.start_select(&sql).await?.into_iter();
    let (columns, mut found) = (
        Vec::from_iter(codes.zip(shape.key_columns().map(|own| own.kind()))),
        None,
    );
    loop {
        let message = connection.receive().await?;
        if is_end(&message) {
            return found.transpose();
        }
        let row = decode(&message, &columns)?;
        let literals = row
            .iter()
            .zip(&columns)
            .map(|(value, (_, kind))| key_literal(value.cell(), *kind));
        found = Some(literals.collect());
    }
}

async fn lock(connection: &mut Connection, shape: &Shape) -> Result<()> {
    for mode in LOCKS {
        let sql = format!("LOCK TABLES {} {mode}", shape.relation());
        match connection.query(&sql).await {
            Err(error) if error.code() == Code::TimedOut || mode == "WRITE" => {}
            Err(error) if error.code() == Code::PermissionDenied => {
                let database = identifier(&shape.database);
                return Err(
                    error.with_hint(format!("grant the account LOCK TABLES ON {database}.*"))
                );
            }
            outcome => return outcome.map(drop),
        }
    }
    let message = "its copy cannot start while an open transaction writes to it";
    Err(Error::new(Code::Unavailable, message)
        .with_hint("information_schema.innodb_trx and XA RECOVER list them"))
}

/// Conditions that together select some rows; none if a column's values may not equal their literals.
#[must_use]
pub fn conditions(shape: &Shape, wanted: &RowsWith) -> Option<Vec<String>> {
    let kind = |name: &String| {
        let column = shape.columns.iter().find(|own| own.name == *name)?;
        let kind = column.kind();
        (column.is_comparable() || matches!(kind, Kind::Year | Kind::Boolean | Kind::Labels))
            .then_some(kind)
    };
    let kinds: Vec<Kind> = wanted.columns.iter().map(kind).collect::<Option<_>>()?;
    let tuple = |values: &Tuple| {
        let literals = values
            .iter()
            .zip(&kinds)
            .map(|(value, kind)| key_literal(value.cell(), *kind).ok());
        Some(format!(
            "({})",
            literals.collect::<Option<Vec<_>>>()?.join(", ")
        ))
    };
    let tuples: Vec<String> = wanted.values.iter().map(tuple).collect::<Option<_>>()?;
    let columns = Vec::from_iter(wanted.columns.iter().map(|name| identifier(name))).join(", ");
    Some(
        tuples
            .chunks(TUPLES_PER_QUERY)
            .map(|some| format!("({columns}) IN ({})", some.join(", ")))
            .collect(),
    )
}

/// The value of a key column in SQL.
fn key_literal(cell: Cell<'_>, kind: Kind) -> Result<String> {
    let moment = |micros| Some(DateTime::from_timestamp_micros(micros)?.naive_utc());
    let text = match (cell, kind) {
        (Cell::Integer(days), Kind::Date) => {
            moment(days * 86_400_000_000).map(|own| format!("'{}'", own.date()))
        }
        (Cell::Integer(micros), Kind::Datetime | Kind::Timestamp) => {
            moment(micros).map(|own| format!("'{own}'"))
        }
        (Cell::Integer(value), _) => Some(value.to_string()),
        (Cell::Text(number), Kind::Integer { .. } | Kind::Decimal { .. }) => {
            let is_number = number
                .bytes()
                .all(|own| matches!(own, b'0'..=b'9' | b'-' | b'.'));
            is_number.then(|| number.to_owned())
        }
        (Cell::Text(text), _) => Some(literal(text)),
        (Cell::Bytes(bytes), _) => Some(format!("x'{}'", hex::encode(bytes))),
        _ => None,
    };
    text.ok_or_else(|| {
        Error::new(
            Code::InvalidValue,
            "a key is NULL, or Delta cannot represent it",
        )
    })
}

/// Adds rows to a chunk, and returns whether it is full.
fn push_rows(chunks: &mut Chunks, messages: &[Bytes], columns: &[(u8, Kind)]) -> Result<bool> {
    if messages.is_empty() || chunks.block_rows().is_none() {
        let mut is_full = false;
        for message in messages {
            is_full = chunks.push(&cells(&decode(message, columns)?), message.len())?;
        }
        return Ok(is_full);
    }
    let rows = messages
        .iter()
        .map(|message| Row::new(message, columns.len()));
    let mut rows = rows.collect::<Result<Vec<_>>>()?;
    let fill = |column: &mut BlockColumn<'_>| {
        let position = column.position;
        let (code, kind) = *columns.get(position).ok_or_else(|| malformed("row"))?;
        for (number, row) in rows.iter_mut().enumerate() {
            column.push(number, row.take(position, code, kind)?.cell())?;
        }
        Ok(())
    };
    let bytes = messages.iter().map(Bytes::len).sum();
    let is_full = chunks.push_block(messages.len(), bytes, fill)?;
    rows.iter().try_for_each(Row::require_end)?;
    Ok(is_full)
}

/// The unread part of a row of the binary protocol.
struct Row<'a> {
    nulls: &'a [u8],
    fields: Fields<'a>,
}

impl<'a> Row<'a> {
    fn new(message: &'a [u8], columns: usize) -> Result<Self> {
        let mut fields = Fields(message);
        fields.u8()?;
        let nulls = fields.bytes((columns + 2).div_ceil(8))?;
        Ok(Self { nulls, fields })
    }

    /// The next value, which is that of the column at this position.
    #[inline]
    fn take(&mut self, position: usize, code: u8, kind: Kind) -> Result<Value<'a>> {
        if has_bit(self.nulls, position + 2) {
            return Ok(Value::NULL);
        }
        let bytes = match code {
            1 => self.fields.bytes(1),
            2 | 13 => self.fields.bytes(2),
            3 | 4 | 9 => self.fields.bytes(4),
            5 | 8 => self.fields.bytes(8),
            _ => self.fields.packed_bytes(),
        }?;
        value(bytes, code, kind)
    }

    fn require_end(&self) -> Result<()> {
        if self.fields.is_empty() {
            Ok(())
        } else {
            Err(malformed("row"))
        }
    }
}

/// The values of a row of the binary protocol.
pub(super) fn decode<'a>(message: &'a [u8], columns: &[(u8, Kind)]) -> Result<Vec<Value<'a>>> {
    let mut row = Row::new(message, columns.len())?;
    let mut values = Vec::with_capacity(columns.len());
    for (position, (code, kind)) in columns.iter().enumerate() {
        values.push(row.take(position, *code, *kind)?);
    }
    row.require_end()?;
    Ok(values)
}

#[inline]
fn value(bytes: &[u8], code: u8, kind: Kind) -> Result<Value<'_>> {
    // Temporal values omit their trailing zeros.
    let mut fields = Fields(bytes);
    let mut next = |width| {
        if fields.is_empty() {
            0
        } else {
            fields.uint(width).unwrap_or(0)
        }
    };
    Ok(match (code, kind) {
        (1..=3 | 8 | 9, Kind::Integer { is_unsigned, .. }) => Value::integer(bytes, is_unsigned),
        (_, Kind::Year | Kind::Boolean) => Value::integer(bytes, true),
        (4 | 5, _) => Value::float(bytes),
        (7 | 10 | 12, _) => {
            let (year, month, day) = (next(2), next(1), next(1));
            let (hours, minutes, seconds, micros) = (next(1), next(1), next(1), next(4));
            let clock = Clock {
                is_negative: false,
                hours,
                minutes,
                seconds,
                micros,
            };
            let moment = Moment {
                year,
                month,
                day,
                clock,
            };
            Value::moment(moment, kind != Kind::Date)
        }
        (11, Kind::Time { digits }) => {
            let (is_negative, hours) = (next(1) == 1, next(4) * 24 + next(1));
            let (minutes, seconds, micros) = (next(1), next(1), next(4));
            Value::Text(
                Clock {
                    is_negative,
                    hours,
                    minutes,
                    seconds,
                    micros,
                }
                .text(digits),
            )
        }
        (1..=3 | 8 | 9 | 11 | 13, _) => return Err(malformed("column type")),
        (_, Kind::Decimal { .. }) => {
            // `zerofill` pads it.
            let zeros = bytes
                .windows(2)
                .take_while(|own| matches!(own, [b'0', b'0'..=b'9']))
                .count();
            Value::utf8(bytes.get(zeros..).unwrap_or_default())
        }
        (_, Kind::Binary) => Value::Cell(Cell::Bytes(bytes)),
        _ => Value::utf8(bytes),
    })
}
