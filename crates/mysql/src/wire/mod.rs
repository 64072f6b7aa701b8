//! A connection that runs queries, prepared statements and the binlog command.
//!
//! Client libraries allocate each value, and inflate a compressed transaction in memory, so packets are read here.

mod authentication;
mod cancel;
mod fields;
mod server;
mod startup;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tidegate_capture::{Address, DatabaseError, Dialect, Input, Socket};
use tidegate_change::quoting::escape_controls;
use tidegate_change::{Code, Error, Result};
use tokio::io::AsyncWriteExt;

use self::cancel::{Canceller, RECOGNIZED_CHARS};

pub(crate) use fields::{Fields, big_endian, has_bit, little_endian, utf8};
pub use server::Server;

/// A packet of this size is continued by the next one.
const PACKET_BYTES: usize = 0xff_ffff;
/// The server's limit on a row or an event, and room for its header.
pub(crate) const MESSAGE_BYTES_MAX: usize = (1 << 30) + (1 << 20);

const QUIT: u8 = 0x01;
const QUERY: u8 = 0x03;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;
const CLOSE_STATEMENT: u8 = 0x19;

const OK: u8 = 0x00;
const NULL: u8 = 0xfb;
const END: u8 = 0xfe;
const WITHHELD: &str =
    "a query failed on a value; the message is withheld, because it may quote that value";
/// Errors of the general class that quote only the names of hosts, settings, files, views and accounts.
const OPERATIONAL_ERRORS: [u64; 8] = [1114, 1129, 1193, 1236, 1298, 1356, 1449, 1524];
const ERROR: u8 = 0xff;
/// The number of every failure to read the binlog.
pub(crate) const BINLOG_FAILURE: u64 = 1236;

/// The cells of a result row, as text.
pub type Row = Vec<Option<String>>;

/// An authenticated connection.
pub struct Connection {
    socket: Box<dyn Socket>,
    input: Input,
    /// The start of a message of several packets.
    partial: BytesMut,
    /// The number of the next packet of this exchange.
    sequence: u8,
    /// How long a statement may take.
    pub silence_max: Duration,
    /// The prepared statement that the server still holds.
    statement: Option<u32>,
    /// The kind of server.
    pub server: Server,
    canceller: Option<Box<Canceller>>,
    /// The start of the statement whose result has not ended.
    running: Option<String>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

#[cold]
pub(crate) fn malformed(what: &str) -> Error {
    Dialect::Mysql.malformed(what)
}

fn broken(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Dialect::Mysql.broken(error)
}

/// The error in an error packet, without its first byte.
fn server_error(body: &[u8]) -> Error {
    let (number, rest) = body.split_at_checked(2).unwrap_or_default();
    let text = match rest.first() {
        Some(b'#') => rest.get(6..).unwrap_or_default(),
        _ => rest,
    };
    let number = little_endian(number);
    let code = match number {
        1044 | 1045 | 1130 | 1142 | 1143 | 1227 | 1820 | 1862 | 3118 | 3159 => {
            Code::PermissionDenied
        }
        1049 | 1146 => Code::NotFound,
        1205 => Code::TimedOut,
        _ => Code::Unavailable,
    };
    let text = String::from_utf8_lossy(text);
    // The server distinguishes its failures to read the binlog only by this text, which it does not translate.
    let is_partial_event =
        number == BINLOG_FAILURE && text.contains("binlog truncated in the middle of event");
    let class = rest.strip_prefix(b"#").and_then(|state| state.get(..2));
    let text = match class {
        // Data exceptions, violated constraints and `SIGNAL`.
        _ if number == 1644 => WITHHELD.into(),
        Some(b"01" | b"22" | b"23" | b"45") => WITHHELD.into(),
        // The general class has data errors too, such as 1366 and 1411.
        Some(b"HY") if code == Code::Unavailable && !OPERATIONAL_ERRORS.contains(&number) => {
            match text.split_once(['\'', '"']) {
                Some((start, _)) => format!("{start}[withheld]"),
                None => text.into_owned(),
            }
        }
        _ => text.into_owned(),
    };
    let cause = DatabaseError::Mysql {
        number,
        is_partial_event,
    };
    Error::new(code, format!("MySQL: {text} (error {number})")).with_source(cause)
}

/// A name, quoted for SQL.
#[must_use]
pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// A string, quoted for the SQL mode of a [`Connection`].
#[must_use]
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// A statement to suggest, without its semicolon.
///
/// MySQL has no escapes in names, and neither a terminal nor its client passes on all control characters. A statement that
/// has one is therefore prepared from a string, whose form does not depend on `NO_BACKSLASH_ESCAPES`.
#[must_use]
pub fn printable_statement(sql: &str) -> String {
    if !sql.contains(char::is_control) {
        return sql.to_owned();
    }
    let escape = |c: char| {
        let digits = Vec::from_iter(c.to_string().bytes().map(|byte| format!("{byte:02X}")));
        format!("', X'{}', '", digits.concat())
    };
    let text = sql.replace('\'', "''").replace('\\', &escape('\\'));
    format!(
        "SET @statement = CONVERT(CONCAT('{}') USING utf8mb4); PREPARE statement FROM @statement; EXECUTE statement",
        escape_controls(&text, escape)
    )
}

/// Parses a cell that is not NULL.
pub(crate) fn cell<T: FromStr>(row: &Row, position: usize) -> Result<T> {
    let text = row.get(position).and_then(Option::as_deref);
    let value = text.and_then(|text| text.parse().ok());
    value.ok_or_else(|| malformed("query result"))
}

/// Whether a message ends a result set or the binlog. A row that starts with the same byte is far longer.
pub(crate) fn is_end(message: &[u8]) -> bool {
    message.first() == Some(&END) && message.len() < PACKET_BYTES
}

impl Connection {
    /// Connects, with the session in UTC and UTF-8.
    ///
    /// # Errors
    /// `UNAVAILABLE`, `TIMED_OUT`, `PERMISSION_DENIED`, or `UNSUPPORTED` before MySQL 5.7.
    pub async fn open(address: &Address) -> Result<Self> {
        let connecting = Box::pin(startup::connect(address));
        let connected = Dialect::Mysql.within(address.timeout, connecting).await;
        connected.map_err(|e| address.login_failure(e))
    }

    fn new(socket: Box<dyn Socket>, sequence: u8) -> Self {
        Self {
            silence_max: Duration::MAX,
            server: Server::default(),
            canceller: None,
            running: None,
            socket,
            input: Input::default(),
            partial: BytesMut::new(),
            sequence,
            statement: None,
        }
    }

    /// Sends the next message of the exchange.
    async fn send(&mut self, message: &[u8]) -> Result<()> {
        let mut output = Vec::with_capacity(message.len() + 4);
        let last = message
            .len()
            .is_multiple_of(PACKET_BYTES)
            .then_some(&[][..]);
        for packet in message.chunks(PACKET_BYTES).chain(last) {
            output.extend((packet.len() as u32 | u32::from(self.sequence) << 24).to_le_bytes());
            output.extend(packet);
            self.sequence = self.sequence.wrapping_add(1);
        }
        self.socket.write_all(&output).await.map_err(broken)?;
        self.socket.flush().await.map_err(broken)
    }

    pub(crate) async fn command(&mut self, command: u8, body: &[u8]) -> Result<()> {
        self.sequence = 0;
        self.send(&[&[command], body].concat()).await
    }

    /// The next message, if all of it has arrived. An error packet is an error.
    pub(crate) fn buffered(&mut self) -> Result<Option<Bytes>> {
        while let Some(&[low, middle, high, number]) = self.input.first_chunk() {
            let length = little_endian(&[low, middle, high]) as usize;
            if self.input.len() < 4 + length {
                break;
            }
            self.sequence = number.wrapping_add(1);
            self.input.advance(4);
            let mut message = self.input.split_to(length);
            if length == PACKET_BYTES || !self.partial.is_empty() {
                self.partial.extend_from_slice(&message);
                if self.partial.len() > MESSAGE_BYTES_MAX {
                    return Err(malformed("length"));
                } else if length == PACKET_BYTES {
                    continue;
                }
                message = std::mem::take(&mut self.partial);
            }
            if message.first() == Some(&ERROR) || is_end(&message) {
                self.running = None;
            }
            return match message.split_first() {
                Some((&ERROR, body)) => Err(server_error(body)),
                _ => Ok(Some(message.freeze())),
            };
        }
        Ok(None)
    }

    /// Waits for more input. Cancelling it loses nothing.
    pub(crate) async fn fill(&mut self) -> Result<()> {
        self.input.fill(&mut self.socket, Dialect::Mysql).await
    }

    pub(crate) async fn receive(&mut self) -> Result<Bytes> {
        loop {
            match self.buffered()? {
                Some(message) => return Ok(message),
                None => Dialect::Mysql.within(self.silence_max, self.fill()).await?,
            }
        }
    }

    /// Reads the header of a result, and returns the type code of each column.
    async fn columns(&mut self) -> Result<Vec<u8>> {
        let mut types = Vec::new();
        for _ in 0..Fields(&self.receive().await?).packed()? {
            let definition = self.receive().await?;
            let mut fields = Fields(&definition);
            for _ in 0..6 {
                fields.packed_bytes()?;
            }
            fields.bytes(7)?;
            types.push(fields.u8()?);
        }
        Ok(types)
    }

    /// Runs one statement, and returns its rows.
    ///
    /// # Errors
    /// The server's error, or `UNAVAILABLE`.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Row>> {
        self.running = Some(sql.chars().take(RECOGNIZED_CHARS).collect());
        self.command(QUERY, sql.as_bytes()).await?;
        let (count, mut rows) = (self.columns().await?.len(), Vec::new());
        if count == 0 {
            self.running = None;
            return Ok(rows);
        }
        loop {
            let message = self.receive().await?;
            if is_end(&message) {
                return Ok(rows);
            }
            let mut fields = Fields(&message);
            let cells = (0..count).map(|_| match fields.0.first() {
                Some(&NULL) => fields.u8().map(|_| None),
                _ => Ok(Some(
                    String::from_utf8_lossy(fields.packed_bytes()?).into_owned(),
                )),
            });
            rows.push(cells.collect::<Result<_>>()?);
        }
    }

    pub(crate) async fn row(&mut self, sql: &str) -> Result<Row> {
        let row = self.query(sql).await?.pop();
        row.ok_or_else(|| malformed("query result"))
    }

    /// Starts a `SELECT` whose rows arrive in the binary protocol, because text would round floats. Returns the type
    /// code of each column.
    pub(crate) async fn start_select(&mut self, sql: &str) -> Result<Vec<u8>> {
        if let Some(id) = self.statement.take() {
            self.command(CLOSE_STATEMENT, &id.to_le_bytes()).await?;
        }
        self.command(PREPARE, sql.as_bytes()).await?;
        let response = self.receive().await?;
        let mut fields = Fields(&response);
        let (_, id) = (fields.u8()?, fields.uint(4)? as u32);
        for _ in 0..fields.uint(2)? + fields.uint(2)? {
            self.receive().await?;
        }
        self.statement = Some(id);
        // No cursor, and one iteration.
        let request = [&id.to_le_bytes()[..], &[0, 1, 0, 0, 0]].concat();
        self.running = Some(sql.chars().take(RECOGNIZED_CHARS).collect());
        self.command(EXECUTE, &request).await?;
        self.columns().await
    }

    /// Adds the bytes that it receives from now on to a counter.
    pub fn count_received(&mut self, counter: Arc<AtomicU64>) {
        self.input.counter = Some(counter);
    }

    /// Whether it still runs queries.
    pub async fn is_usable(&mut self) -> bool {
        self.query("DO 0").await.is_ok()
    }

    /// Ends the session.
    pub async fn close(mut self) {
        // If this fails, dropping the socket ends the session.
        let quitting = self.command(QUIT, &[]);
        let _ = Dialect::Mysql
            .within(Duration::from_secs(10), quitting)
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_packet(number: u16, text: &str) -> Vec<u8> {
        [number.to_le_bytes().as_slice(), b"#HY000", text.as_bytes()].concat()
    }

    #[test]
    fn only_a_failure_to_read_the_binlog_reports_a_partial_event() {
        let truncated =
            "binlog truncated in the middle of event; consider out of disk space on source";
        let cases = [
            (1236, truncated, true),
            (1236, "could not find next log", false),
            (1114, truncated, false),
        ];

        for (number, text, is_partial_event) in cases {
            let error = server_error(&error_packet(number, text));
            let expected = DatabaseError::Mysql {
                number: number.into(),
                is_partial_event,
            };
            assert_eq!(
                DatabaseError::of(&error),
                Some(&expected),
                "{number} {text}"
            );
        }
    }
}
