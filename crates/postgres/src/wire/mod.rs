//! A connection that runs simple queries, `COPY` and replication commands.

mod authentication;
mod encoding;
mod fields;
mod startup;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use serde::de::DeserializeOwned;
use tidegate_capture::{Address, DatabaseError, Dialect, Input, Socket};
use tidegate_change::{Code, Error, Result};
use tokio::io::AsyncWriteExt;

pub(crate) use encoding::{INVALID_VALUE, Transcoder};
pub(crate) use fields::{Fields, utf8};
pub use postgres_protocol::escape::{escape_identifier as identifier, escape_literal as literal};

/// PostgreSQL allocates at most this much for one message.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// A message starts with its tag and its length.
const HEADER_BYTES: usize = 5;

/// The cells of a result row, as text.
pub type Row = Vec<Option<String>>;

/// An authenticated connection.
pub struct Connection {
    socket: Box<dyn Socket>,
    input: Input,
    /// Set if the server may fail to convert the text of rows.
    pub(crate) transcoder: Option<Transcoder>,
    /// How long a statement may take.
    pub silence_max: Duration,
    /// The server's major version.
    pub(crate) version: u32,
    /// Whether the server was a standby when the connection was opened.
    pub(crate) is_standby: bool,
    /// The answer of [`crate::hides_replay_time`], once it is known.
    pub(crate) hides_replay_time: Option<bool>,
    /// Behind a pooler: the settings, which precede each query.
    prefix: String,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

#[cold]
pub(crate) fn malformed(what: &str) -> Error {
    Dialect::Postgres.malformed(what)
}

fn broken(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Dialect::Postgres.broken(error)
}

/// The error in an `ErrorResponse`. Its detail is left out, because it may quote a row.
pub(crate) fn server_error(body: &[u8]) -> Error {
    let (mut state, mut message) = (std::borrow::Cow::default(), std::borrow::Cow::default());
    let mut is_fatal = false;
    for field in body.split(|byte| *byte == 0) {
        match field.split_first() {
            Some((b'C', text)) => state = String::from_utf8_lossy(text),
            Some((b'V', severity)) => is_fatal = severity == b"FATAL",
            Some((b'M', text)) => message = String::from_utf8_lossy(text),
            _ => {}
        }
    }
    let code = match &*state {
        "28000" | "28P01" | "42501" => Code::PermissionDenied,
        "3D000" => Code::NotFound,
        "22021" | "22P05" => Code::InvalidValue,
        _ => Code::Unavailable,
    };
    // Data exceptions, violated constraints, and the errors of functions and foreign tables can quote a row's values.
    let may_quote_values = ["22", "23", "2F", "38", "39", "HV", "P0"]
        .iter()
        .any(|class| state.starts_with(class));
    if may_quote_values && !is_fatal {
        message = "a query failed on a value; the message may quote it, and is only in the database's log".into();
    }
    let error = Error::new(code, format!("PostgreSQL: {message} (SQLSTATE {state})"));
    let state = state.into_owned();
    let error = error.with_source(DatabaseError::Postgres { state });
    match code {
        Code::InvalidValue => error.with_hint(
            "the database has text that cannot be converted to UTF-8, and its log names the table; correct the \
             text, and run `tidegate pipeline recopy`",
        ),
        _ => error,
    }
}

/// Parses a cell that is not NULL.
pub(crate) fn cell<T: FromStr>(row: &Row, position: usize) -> Result<T> {
    let text = row.get(position).and_then(Option::as_deref);
    let value = text.and_then(|text| text.parse().ok());
    value.ok_or_else(|| malformed("query result"))
}

impl Connection {
    /// Connects for SQL.
    ///
    /// # Errors
    /// `UNAVAILABLE`, `TIMED_OUT`, `PERMISSION_DENIED`, or `INVALID_SPEC` if a password is needed.
    pub async fn open(address: &Address) -> Result<Self> {
        startup::connect(address, false).await
    }

    pub(crate) async fn open_replication(address: &Address) -> Result<Self> {
        startup::connect(address, true).await
    }

    /// Checks that a pooler in front of the server, if there is one, lets a replication connection pass.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY`.
    pub async fn check_replicates(&self, address: &Address) -> Result<()> {
        if !self.prefix.is_empty() {
            let refused = |error| {
                Error::new(
                    Code::SourceNotReady,
                    "the connection goes through a pooler that rejects replication",
                )
                .with_hint("connect to PostgreSQL directly, or poll the tables")
                .with_source(error)
            };
            Self::open_replication(address)
                .await
                .map_err(refused)?
                .close()
                .await;
        }
        Ok(())
    }

    /// Whether the database may hold text that the server cannot convert to UTF-8.
    #[must_use]
    pub fn may_fail_to_convert(&self) -> bool {
        self.transcoder.is_some()
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.socket.write_all(bytes).await.map_err(broken)?;
        self.socket.flush().await.map_err(broken)
    }

    pub(crate) async fn send(&mut self, tag: u8, body: &[u8]) -> Result<()> {
        let length = u32::try_from(body.len() + 4)
            .map_err(|_| Error::internal("a message to PostgreSQL is too long"))?;
        let mut message = vec![tag];
        message.put_u32(length);
        message.put_slice(body);
        self.write(&message).await
    }

    /// The next message, if all of it has arrived. It stays in the input.
    pub(crate) fn peek(&self) -> Result<Option<(u8, &[u8])>> {
        let Some(header) = self.input.get(..HEADER_BYTES) else {
            return Ok(None);
        };
        let mut header = Fields(header);
        let (tag, length) = (header.u8()?, header.u32()? as usize);
        if !(4..=MESSAGE_BYTES_MAX).contains(&length) {
            return Err(malformed("message length"));
        }
        let body = self.input.get(HEADER_BYTES..=length);
        Ok(body.map(|body| (tag, body)))
    }

    /// Discards the message that [`Self::peek`] returned.
    pub(crate) fn consume(&mut self, body_bytes: usize) {
        self.input.advance(HEADER_BYTES + body_bytes);
    }

    /// Takes the next message, if all of it has arrived.
    pub(crate) fn buffered(&mut self) -> Result<Option<(u8, Bytes)>> {
        let Some((tag, body)) = self.peek()? else {
            return Ok(None);
        };
        let body_bytes = body.len();
        self.input.advance(HEADER_BYTES);
        Ok(Some((tag, self.input.split_to(body_bytes).freeze())))
    }

    /// Visits up to `count_max` of the `CopyData` messages that have arrived, in place. None if there are none.
    pub(crate) fn visit_data<T>(
        &mut self,
        count_max: usize,
        visit: impl FnOnce(Vec<&[u8]>) -> Result<T>,
    ) -> Result<Option<T>> {
        let mut rest = &self.input[..];
        let mut bodies = Vec::with_capacity(count_max);
        while bodies.len() < count_max
            && let Some((&[b'd', a, b, c, d], after)) = rest.split_first_chunk()
            && let Some(length) = u32::from_be_bytes([a, b, c, d]).checked_sub(4)
            && let Some((body, after)) = after.split_at_checked(length as usize)
        {
            bodies.push(body);
            rest = after;
        }
        if bodies.is_empty() {
            return Ok(None);
        }
        let visited = self.input.len() - rest.len();
        let result = visit(bodies)?;
        self.input.advance(visited);
        Ok(Some(result))
    }

    /// Waits for more input. Cancelling it loses nothing.
    pub(crate) async fn fill(&mut self) -> Result<()> {
        self.input.fill(&mut self.socket, Dialect::Postgres).await
    }

    pub(crate) async fn receive(&mut self) -> Result<(u8, Bytes)> {
        loop {
            match self.buffered()? {
                Some(message) => return Ok(message),
                None => {
                    Dialect::Postgres
                        .within(self.silence_max, self.fill())
                        .await?;
                }
            }
        }
    }

    /// Sends statements without reading their results.
    pub(crate) async fn start(&mut self, sql: &str) -> Result<()> {
        self.send(
            b'Q',
            &[self.prefix.as_bytes(), sql.as_bytes(), &[0]].concat(),
        )
        .await
    }

    /// Runs statements, as one transaction unless they begin their own, and returns the rows of all.
    ///
    /// # Errors
    /// The server's error, or `UNAVAILABLE`.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Row>> {
        self.start(sql).await?;
        let (mut rows, mut error) = (Vec::new(), None);
        loop {
            let (tag, body) = match self.receive().await {
                Ok(message) => message,
                // A fatal error precedes the end of the connection, and explains it.
                Err(closed) => return Err(error.unwrap_or(closed)),
            };
            match tag {
                b'D' => {
                    let mut fields = Fields(&body);
                    let cells = (0..fields.u16()?).map(|_| Ok(fields.text()?.map(str::to_owned)));
                    rows.push(cells.collect::<Result<_>>()?);
                }
                b'E' => error = Some(server_error(&body)),
                b'Z' => return error.map_or(Ok(rows), Err),
                _ => {}
            }
        }
    }

    pub(crate) async fn row(&mut self, sql: &str) -> Result<Row> {
        let row = self.query(sql).await?.pop();
        row.ok_or_else(|| malformed("query result"))
    }

    /// The rows of a `SELECT`, with its columns as fields.
    pub(crate) async fn objects<T: DeserializeOwned>(&mut self, select: &str) -> Result<Vec<T>> {
        let sql = format!("SELECT row_to_json(result) FROM ({select}) result");
        let parse = |row: &Row| {
            serde_json::from_str(&cell::<String>(row, 0)?)
                .map_err(|e| malformed("query result").with_source(e))
        };
        self.query(&sql).await?.iter().map(parse).collect()
    }

    /// Adds the bytes that it receives from now on to a counter.
    pub fn count_received(&mut self, counter: Arc<AtomicU64>) {
        self.input.counter = Some(counter);
    }

    /// Whether it still runs queries.
    pub async fn is_usable(&mut self) -> bool {
        self.query("").await.is_ok()
    }

    /// Ends the session, and waits until the server has processed all earlier messages.
    pub async fn close(mut self) {
        let closing = async {
            self.send(b'X', &[]).await?;
            while self.fill().await.is_ok() {
                self.input.clear();
            }
            Ok(())
        };
        // If this fails, dropping the socket ends the session.
        let _ = Dialect::Postgres
            .within(Duration::from_secs(10), closing)
            .await;
    }
}
