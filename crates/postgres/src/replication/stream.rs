//! Receives the stream in the background and spools it to disk, so that a transaction may exceed memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use bytes::BufMut;
use tidegate_capture::{
    Address, DatabaseError, Lsn, PROMPT_SILENCE_MAX, SpoolFile, SpoolLimits, SpooledChanges,
    SpooledTable, sleep,
};
use tidegate_change::{Code, Error, Result};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::pgoutput::{self, Message, Transaction};
use crate::Slot;
use crate::wire::{Connection, Fields, Transcoder, identifier, literal, malformed, server_error};

/// Status updates keep `wal_sender_timeout` from ending the stream while nothing is read.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Whole transactions, as `pgoutput` messages in a temporary file.
#[derive(Debug, Default)]
pub struct Spool {
    pub(crate) file: SpoolFile,
    /// It has every transaction that committed from `start` up to, but not at, `end`.
    pub start: Lsn,
    /// Where the next spool starts.
    pub end: Lsn,
    pub(super) transactions: Vec<Transaction>,
    /// The OIDs of the tables whose rows it changes.
    pub tables: BTreeSet<u64>,
    /// By OID: the position of the last transaction that truncates the table.
    pub truncated: BTreeMap<u32, Lsn>,
    /// Whether it truncates a table or describes one, as it does before the first change after any DDL.
    pub has_relations: bool,
    /// Whether it reached its size limit.
    pub is_full: bool,
}

impl Spool {
    /// Deletes its file.
    pub fn discard_messages(&mut self) {
        self.file = SpoolFile::default();
    }

    pub(crate) fn at(position: Lsn) -> Self {
        Self {
            start: position,
            end: position,
            ..Self::default()
        }
    }

    /// The ids of its transactions.
    pub fn xids(&self) -> impl Iterator<Item = u32> {
        self.transactions.iter().map(|own| own.xid)
    }

    /// When its first and last transactions committed, in milliseconds; none if it is empty.
    #[must_use]
    pub fn times_ms(&self) -> Option<(i64, i64)> {
        let (first, last) = (self.transactions.first()?, self.transactions.last()?);
        Some((first.time_micros / 1000, last.time_micros / 1000))
    }
}

#[derive(Debug)]
enum Request {
    /// Sets the position that [`Stream::ready`] waits for.
    Await(Option<Lsn>),
    Cut(oneshot::Sender<Spool>),
    Confirm(Lsn),
    Close,
}

/// An open replication stream. Dropping it closes the connection.
#[derive(Debug)]
pub struct Stream {
    requests: mpsc::UnboundedSender<Request>,
    /// How far the spool reaches, and whether it is full.
    progress: watch::Receiver<(Lsn, bool)>,
    task: JoinSet<Result<()>>,
    /// Where the next spool starts.
    pub position: Lsn,
    /// What that spool has so far.
    pub spooled: SpooledChanges,
}

impl Stream {
    /// Checks that the server's log continues the one that was `read` so far, before a slot on it is trusted.
    ///
    /// # Errors
    /// `SOURCE_RESET`, or an error of the connection.
    pub async fn connect(address: &Address, slot: &mut Slot, read: Lsn) -> Result<Connection> {
        let mut connection = Connection::open_replication(address).await?;
        slot.identify(&mut connection, read).await?;
        Ok(connection)
    }

    /// Starts at `position`, on a connection from [`Self::connect`].
    ///
    /// # Errors
    /// `UNAVAILABLE` if another session keeps the slot, or an error of the connection.
    pub async fn start(
        mut connection: Connection,
        slot: &Slot,
        position: Lsn,
        directory: PathBuf,
        limits: SpoolLimits,
    ) -> Result<Self> {
        let name = &slot.name;
        // The session of a process that has just ended may still hold the slot.
        let busy = format!(
            "SELECT 1 FROM pg_replication_slots WHERE active AND slot_name = {}",
            literal(name)
        );
        for _ in 0..50 {
            if connection.query(&busy).await?.is_empty() {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        // The server then sends a keepalive twice in that time, even while it decodes changes that are not published.
        let mut settings = format!(
            "SET wal_sender_timeout = '{}s'",
            PROMPT_SILENCE_MAX.as_secs()
        );
        if let Some(transcoder) = &connection.transcoder {
            settings += &format!("; SET client_encoding = {}", literal(&transcoder.name));
        }
        connection.query(&settings).await?;
        // The publication of inserts comes first. Before version 14.3, the server stops at one that has every kind of
        // change, and would not find the root of a partition.
        let publications = Vec::from_iter(
            slot.publications()
                .iter()
                .rev()
                .map(|name| identifier(name)),
        )
        .join(",");
        // The replication grammar has no escape strings.
        let publications = format!("'{}'", publications.replace('\'', "''"));
        let sql = format!(
            "START_REPLICATION SLOT {name} LOGICAL {position} (proto_version '1', publication_names {publications})"
        );
        connection.start(&sql).await?;
        loop {
            match connection.receive().await? {
                (b'W', _) => break,
                (b'E', body) => return Err(server_error(&body)),
                _ => {}
            }
        }
        let (requests, inbox) = mpsc::unbounded_channel();
        let (publisher, progress) = watch::channel((position, false));
        let spooled = SpooledChanges::default();
        let spooler = Spooler {
            spooled: spooled.clone(),
            directory,
            spool: Spool::at(position),
            changes: 0,
            limits,
            is_in_transaction: false,
        };
        let receiver = Receiver {
            connection,
            spooler,
            cut: None,
            awaited: None,
        };
        let mut task = JoinSet::new();
        task.spawn(receiver.run(inbox, publisher));
        Ok(Self {
            requests,
            progress,
            task,
            spooled,
            position,
        })
    }

    /// Waits until the spool is full, has reached `until`, or the stream has failed.
    pub async fn ready(&mut self, until: Option<Lsn>) {
        // The next cut reports a failure.
        let _ = self.requests.send(Request::Await(until));
        let _ = self.progress.wait_for(|now| is_ready(*now, until)).await;
    }

    /// Takes what has arrived, after waiting for the end of the current transaction.
    ///
    /// # Errors
    /// Whatever ended the stream.
    pub async fn cut(&mut self) -> Result<Spool> {
        let (sender, reply) = oneshot::channel();
        if self.requests.send(Request::Cut(sender)).is_ok()
            && let Ok(spool) = reply.await
        {
            self.position = spool.end;
            return Ok(spool);
        }
        self.ended().await?;
        Err(ended())
    }

    /// Lets the server remove the log before a position.
    pub fn confirm(&self, position: Lsn) {
        // The next cut reports a failure.
        let _ = self.requests.send(Request::Confirm(position));
    }

    /// Waits until the server has the last confirmation, and has released the slot.
    ///
    /// # Errors
    /// Whatever ended the stream before.
    pub async fn close(&mut self) -> Result<()> {
        // If the task has ended, its result says why.
        let _ = self.requests.send(Request::Close);
        self.ended().await
    }

    async fn ended(&mut self) -> Result<()> {
        let joined = self.task.join_next().await.ok_or_else(ended)?;
        joined.map_err(|e| Error::internal("the replication stream panicked").with_source(e))?
    }
}

fn is_ready((end, is_full): (Lsn, bool), until: Option<Lsn>) -> bool {
    is_full || until.is_some_and(|position| end >= position)
}

/// The server looks up a publication as of each change, so it fails at the same change in every attempt.
fn decoding_error(body: &[u8]) -> Error {
    let error = server_error(body);
    if !DatabaseError::has_state(&error, &["42704"]) {
        return error;
    }
    let message = "the publication was missing for a time, so changes are missing";
    Error::new(Code::Expired, message).with_source(error)
}

fn ended() -> Error {
    Error::new(Code::Unavailable, "PostgreSQL ended the replication stream")
}

struct Receiver {
    connection: Connection,
    spooler: Spooler,
    cut: Option<oneshot::Sender<Spool>>,
    awaited: Option<Lsn>,
}

impl Receiver {
    async fn run(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<Request>,
        progress: watch::Sender<(Lsn, bool)>,
    ) -> Result<()> {
        let mut tick = Box::pin(sleep(Duration::ZERO));
        let mut silence = Duration::ZERO;
        loop {
            if self.drain(&progress)? {
                self.report(Lsn::default(), false).await?;
            }
            let is_full = self.spooler.spool.is_full;
            tokio::select! {
                request = inbox.recv() => match request {
                    Some(Request::Await(position)) => self.awaited = position,
                    Some(Request::Cut(reply)) => self.cut = Some(reply),
                    Some(Request::Confirm(position)) => self.report(position, false).await?,
                    Some(Request::Close) | None => break,
                },
                () = &mut tick => {
                    tick = Box::pin(sleep(STATUS_INTERVAL));
                    silence += STATUS_INTERVAL * u32::from(!is_full);
                    if silence > PROMPT_SILENCE_MAX {
                        return Err(Error::new(Code::TimedOut, "the replication stream has stalled"));
                    }
                    self.report(Lsn::default(), !is_full).await?;
                }
                filled = self.connection.fill(), if !is_full => {
                    filled?;
                    silence = Duration::ZERO;
                }
            }
        }
        self.connection.close().await;
        Ok(())
    }

    /// Spools the messages that have arrived, and answers a cut at the first transaction boundary.
    /// Returns whether the server asks for a status update.
    fn drain(&mut self, progress: &watch::Sender<(Lsn, bool)>) -> Result<bool> {
        let spooler = &mut self.spooler;
        let mut wants_status = false;
        loop {
            if let Some(reply) = self.cut.take_if(|_| !spooler.is_in_transaction) {
                let next = Spool::at(spooler.spool.end);
                spooler.changes = 0;
                spooler.spool.tables = spooler.spooled.cut();
                progress.send_replace((next.end, false));
                // A caller that gave up is about to drop the stream.
                let _ = reply.send(std::mem::replace(&mut spooler.spool, next));
            }
            if spooler.spool.is_full {
                break;
            }
            let Some((tag, body)) = self.connection.peek()? else {
                break;
            };
            let transcoder = self.connection.transcoder.as_ref();
            match tag {
                b'd' => wants_status |= spooler.accept(body, transcoder)?,
                b'E' => return Err(decoding_error(body)),
                b'c' | b'C' => return Err(ended()),
                _ => {}
            }
            self.connection.consume(body.len());
        }
        // Waking the mirror after each read is costly, so it is only notified when its wait ends.
        progress.send_if_modified(|published| {
            *published = (spooler.spool.end, spooler.spool.is_full);
            is_ready(*published, self.awaited)
        });
        Ok(wants_status)
    }

    /// Sends the received, flushed and applied positions. Routine updates confirm zero, which the server ignores.
    /// A server that shuts down then waits only until everything is received, not until it is committed.
    async fn report(&mut self, confirmed: Lsn, wants_reply: bool) -> Result<()> {
        let mut status = vec![b'r'];
        for position in [self.spooler.spool.end, confirmed, confirmed] {
            status.put_i64(position.0);
        }
        status.put_i64(0);
        status.put_u8(wants_reply.into());
        self.connection.send(b'd', &status).await
    }
}

/// Collects the messages of the stream in the open spool.
struct Spooler {
    directory: PathBuf,
    spool: Spool,
    spooled: SpooledChanges,
    changes: usize,
    limits: SpoolLimits,
    is_in_transaction: bool,
}

impl Spooler {
    /// Handles one message of the stream. Returns whether the server asks for a status update.
    fn accept(&mut self, body: &[u8], transcoder: Option<&Transcoder>) -> Result<bool> {
        let (spool, mut fields) = (&mut self.spool, Fields(body));
        let (kind, position, _) = (fields.u8()?, Lsn(fields.i64()?), fields.i64()?);
        match kind {
            b'k' if self.is_in_transaction => return Ok(fields.u8()? == 1),
            b'k' => {
                spool.end = spool.end.max(position);
                return Ok(fields.u8()? == 1);
            }
            b'w' => drop(fields.i64()?),
            _ => return Err(malformed("replication message")),
        }
        match (fields.0.first(), self.is_in_transaction) {
            (Some(b'B'), false) | (Some(b'C'), true) => {}
            (Some(b'B'), true) | (_, false) => return Err(malformed("transaction")),
            (tag, true) => {
                spool.has_relations |= matches!(tag, Some(b'R' | b'T'));
                if tag == Some(&b'T')
                    && let Message::Truncate(oids) = pgoutput::parse(fields.0)?
                    && let Some(transaction) = spool.transactions.last()
                {
                    let position = transaction.commit;
                    spool
                        .truncated
                        .extend(oids.into_iter().map(|oid| (oid, position)));
                }
                let change = SpooledTable {
                    since_ms: spool.times_ms().map_or(0, |(_, latest_ms)| latest_ms),
                    position: spool.end.max(position),
                    rows: 1 + usize::from(tag == Some(&b'U')),
                };
                pgoutput::add_tables(fields.0, |oid| self.spooled.add(oid.into(), change))?;
                self.changes += 1;
                let converted = transcoder
                    .map(|own| own.message(fields.0))
                    .transpose()?
                    .flatten();
                return spool
                    .file
                    .push(converted.as_deref().unwrap_or(fields.0), &self.directory)
                    .map(|()| false);
            }
        }
        self.is_in_transaction = !self.is_in_transaction;
        match pgoutput::parse(fields.0)? {
            Message::Begin(transaction) => {
                spool.transactions.push(transaction);
                spool.file.push(fields.0, &self.directory)?;
            }
            Message::Commit(end) => {
                spool.end = spool.end.max(end);
                let transactions = spool.transactions.len() as u64;
                spool.is_full = self
                    .limits
                    .are_reached(&spool.file, self.changes, transactions);
            }
            _ => return Err(malformed("transaction")),
        }
        Ok(false)
    }
}
