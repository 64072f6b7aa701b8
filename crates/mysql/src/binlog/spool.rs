//! Groups events into transactions, and spools those that committed.
//!
//! The rows of an XA transaction are logged when it is prepared. They are held in a file of their own, and enter the
//! spool at the position of its commit.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;

use tidegate_capture::{
    Lsn, SpoolFile, SpoolLimits, SpoolMark, SpooledChanges, SpooledTable, Stamp,
};
use tidegate_change::{Code, Error, Result};
use tidegate_privacy::identity::Renaming;

use super::bookmark::{Bookmark, diverged};
use super::events::{self, HEADER_BYTES, TYPE_AT};
use super::gtid::{Gtid, GtidSet};
use super::{files, mariadb};
use crate::catalog::statement::{Action, Effect, Scope, Statement};
use crate::rows::table_map::table_name;
use crate::source::log_key;
use crate::wire::{Fields, malformed};

/// The spool's own kinds of message, which no event has.
const BEGIN: u8 = 0;
const TRUNCATE: u8 = 254;
const ROLLBACK: u8 = 255;
/// A spool with this many effects is full.
const EFFECTS_MAX: usize = 100_000;
/// Rows are not decoded while they are spooled, so their number is estimated as if they were this narrow.
const ROW_BYTES: usize = 8;

/// Whole transactions.
#[derive(Debug, Default)]
pub struct Spool {
    pub(crate) file: SpoolFile,
    /// The position of its first transaction.
    pub start: Lsn,
    /// Where the next spool starts.
    pub end: Bookmark,
    /// When its first and last transactions committed, in milliseconds; none if it is empty.
    pub times_ms: Option<(i64, i64)>,
    pub(super) transactions: u64,
    /// The keys of the tables in its table maps.
    tables: BTreeSet<u64>,
    /// What its statements do to tables, in order.
    pub effects: Vec<Effect>,
    /// What its statements do to names, in order, each with the position of its transaction.
    pub renamings: Vec<(Lsn, Renaming)>,
    /// Whether it has a statement that may change the catalog or a table.
    pub has_statements: bool,
    /// Whether it reached its size limit.
    pub is_full: bool,
}

impl Spool {
    /// Deletes its file.
    pub fn discard_messages(&mut self) {
        self.file = SpoolFile::default();
    }

    /// The keys of the tables whose rows it changes; none if it truncates tables.
    #[must_use]
    pub fn touched(&self) -> Option<BTreeSet<u64>> {
        let truncates = self
            .effects
            .iter()
            .any(|own| own.action == Action::Truncate);
        (!truncates).then(|| self.tables.clone())
    }
}

/// A message of a spool.
pub(crate) enum Message<'a> {
    Begin(Stamp),
    /// With its index among the spool's effects.
    Truncate(usize),
    /// Some earlier changes of the transaction were undone.
    Rollback,
    /// A table map or rows: the type and the body.
    Event(u8, Fields<'a>),
}

impl<'a> Message<'a> {
    pub(crate) fn parse(message: &'a [u8]) -> Result<Self> {
        let mut fields = Fields(message);
        Ok(match fields.u8()? {
            BEGIN => Self::Begin(Stamp {
                lsn: Lsn(fields.uint(8)?.cast_signed()),
                ordinal: 0,
                time_micros: fields.uint(8)?.cast_signed(),
                xid: Some(fields.uint(8)?.cast_signed()),
            }),
            TRUNCATE => Self::Truncate(fields.uint(8)? as usize),
            ROLLBACK => Self::Rollback,
            kind => Self::Event(
                kind,
                fields.bytes(HEADER_BYTES - TYPE_AT - 1).map(|_| fields)?,
            ),
        })
    }
}

struct Transaction {
    gtid: Gtid,
    time_micros: i64,
    /// Whether it precedes the bookmark at which the stream started.
    is_repeat: bool,
    /// Whether it began with `BEGIN` or `XA START`. Otherwise it is one statement.
    is_explicit: bool,
    /// See [`mariadb::Start`].
    is_uncommitted_alter: bool,
    /// The end of the spool's file before it.
    mark: SpoolMark,
    /// The id of an XA transaction, and what it has done.
    xa: Option<(Vec<u8>, Held)>,
}

#[derive(Default)]
struct Held {
    gtid: GtidSet,
    file: SpoolFile,
    effects: Vec<(Scope, Action)>,
}

/// Turns the events of a stream into spools.
pub(crate) struct Spooler {
    directory: PathBuf,
    pub(super) spool: Spool,
    pub(super) spooled: SpooledChanges,
    /// The key of each table id in the spool.
    table_keys: HashMap<u64, u64>,
    /// The position of the current or next transaction.
    pub(super) position: Lsn,
    /// Without GTIDs: the position of the current event, which is earlier while transactions are repeated.
    pub(super) offset: Option<Lsn>,
    /// Whether a transaction is repeated that shows the files to be those that were read, and has yet to arrive.
    pub(super) is_unconfirmed: bool,
    current: Option<Transaction>,
    /// The last transaction, unless the bookmark has it.
    last: Option<(Gtid, i64)>,
    /// Prepared XA transactions, by id.
    held: HashMap<Vec<u8>, Held>,
    has_checksums: bool,
    events: usize,
    limits: SpoolLimits,
}

impl Spooler {
    pub(crate) fn new(start: Bookmark, directory: PathBuf, limits: SpoolLimits) -> Self {
        Self {
            directory,
            position: start.position(),
            offset: start.files.as_ref().map(|_| start.position()),
            is_unconfirmed: false,
            spool: Spool {
                start: start.position(),
                end: start,
                ..Spool::default()
            },
            spooled: SpooledChanges::default(),
            table_keys: HashMap::new(),
            current: None,
            last: None,
            held: HashMap::new(),
            has_checksums: false,
            events: 0,
            limits,
        }
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.current.is_some()
    }

    /// Takes the spool. Call it between transactions.
    pub(crate) fn cut(&mut self) -> Spool {
        if let Some((gtid, time_micros)) = self.last.take() {
            self.spool.end.last = Some((GtidSet::of(&gtid), time_micros));
        }
        let next = Spool {
            start: self.position,
            end: self.spool.end.clone(),
            ..Spool::default()
        };
        self.events = 0;
        self.spool.tables = self.spooled.cut();
        self.table_keys.clear();
        std::mem::replace(&mut self.spool, next)
    }

    /// Handles an event as the server sends it.
    pub(crate) fn accept(&mut self, event: &[u8]) -> Result<()> {
        // No transaction continues in the next file.
        if self.is_in_transaction() && event.get(TYPE_AT) == Some(&events::ROTATE) {
            self.abandon_file()?;
        }
        self.verify(event)?;
        self.offset = self
            .offset
            .map(|before| files::after(before, event))
            .transpose()?;
        if let Some(offset) = self
            .offset
            .filter(|own| *own > self.position && self.current.is_none())
        {
            if self.is_unconfirmed {
                return Err(diverged());
            }
            self.position = offset;
            self.spool.end.executed.extend_to(offset.0);
        }
        Ok(())
    }

    /// Discards the unfinished transaction at the end of a file. MariaDB's crash recovery rolls it back, but leaves it
    /// there. A server with MySQL's GTIDs removes it.
    pub(super) fn abandon_file(&mut self) -> Result<()> {
        let offset = self
            .offset
            .ok_or_else(|| malformed("transaction, which has no end"))?;
        if let Some(transaction) = self.current.take() {
            let last = self.spool.end.last.as_ref();
            // The file once had all of it, and it was mirrored.
            if last.is_some_and(|(last, _)| last.contains(&transaction.gtid)) {
                return Err(diverged());
            }
            self.spool.file.discard_after(transaction.mark)?;
        }
        // An earlier stream has passed this file, and has noted the crash.
        if files::next_file(offset) <= self.position {
            return Ok(());
        }
        tracing::warn!(%offset, "skipped the unfinished end of a binlog file");
        self.note(Scope::All, Action::Crash)
    }

    fn verify(&mut self, event: &[u8]) -> Result<()> {
        match events::split(event)? {
            None => Ok(()),
            Some((events::FORMAT_DESCRIPTION, Fields(body))) => {
                // The algorithm precedes this event's own checksum.
                self.has_checksums = body.iter().rev().nth(4) == Some(&1);
                match self.offset {
                    Some(offset) => self.spool.end.enter_file(offset, Fields(event).uint(4)?),
                    None => Ok(()),
                }
            }
            Some(_) if self.has_checksums => self.handle(events::verified(event)?, false),
            Some(_) => self.handle(event, false),
        }
    }

    fn handle(&mut self, event: &[u8], is_inflated: bool) -> Result<()> {
        let Some((kind, mut body)) = events::split(event)? else {
            return Ok(());
        };
        match kind {
            events::ANONYMOUS_GTID if self.offset.is_none() => {
                let message =
                    "the binlog has a transaction without a GTID, because gtid_mode was turned off";
                Err(Error::new(Code::Expired, message))
            }
            events::GTID | events::TAGGED_GTID | events::ANONYMOUS_GTID => {
                self.begin(events::gtid(kind, body)?)
            }
            mariadb::GTID if self.offset.is_some() => {
                let start = mariadb::start(body)?;
                self.begin((
                    Gtid::default(),
                    Fields(event).uint(4)?.cast_signed() * 1_000_000,
                ))?;
                let transaction = self.transaction()?;
                transaction.is_explicit = start.is_explicit;
                transaction.is_uncommitted_alter = start.is_uncommitted_alter;
                transaction.xa = start.xa.map(|id| (id, Held::default()));
                Ok(())
            }
            events::TABLE_MAP
            | events::WRITE_ROWS
            | events::UPDATE_ROWS
            | events::DELETE_ROWS
            | events::PARTIAL_UPDATE_ROWS => {
                self.events += usize::from(kind != events::TABLE_MAP);
                self.push(event.get(TYPE_AT..).unwrap_or_default())
            }
            events::QUERY | events::EXECUTE_LOAD => self.run(&events::statement(kind, event)?),
            events::XID => self.commit(),
            events::XA_PREPARE => self.prepare(body.u8()? == 1),
            events::PAYLOAD if !is_inflated => events::inflate(body, |own| self.handle(own, true)),
            events::INCIDENT => {
                self.note(
                    Scope::All,
                    Action::Recopy("the server logged an incident, so changes may be missing"),
                )?;
                if self.is_in_transaction() {
                    self.commit()
                } else {
                    Ok(())
                }
            }
            _ => match mariadb::translated(kind, event)? {
                Some(event) => self.handle(&event, is_inflated),
                None => Err(Error::new(
                    Code::InvalidRecord,
                    format!(
                        "the binlog has an event of the unknown type {kind}, which may hold rows"
                    ),
                )
                .with_hint("poll the tables instead")),
            },
        }
    }

    fn begin(&mut self, (mut gtid, time_micros): (Gtid, i64)) -> Result<()> {
        if self.current.is_some() {
            return Err(malformed("transaction, which has no end"));
        }
        let bookmark = &self.spool.end;
        if let Some((offset, Gtid { origin, .. })) = self.offset.zip(bookmark.executed.first_gap())
        {
            gtid = Gtid {
                origin,
                number: offset.0.cast_unsigned(),
            };
        }
        let is_repeat = bookmark.executed.contains(&gtid);
        self.is_unconfirmed &= !bookmark
            .last
            .as_ref()
            .is_some_and(|(last, _)| last.contains(&gtid));
        let differs = |(last, time): &(GtidSet, i64)| last.contains(&gtid) && *time != time_micros;
        if is_repeat && bookmark.last.as_ref().is_some_and(differs) {
            return Err(diverged());
        }
        let mut message = [BEGIN; 25];
        let values = [self.position.0, time_micros, gtid.number.cast_signed()];
        for (bytes, value) in message[1..].as_chunks_mut::<8>().0.iter_mut().zip(values) {
            bytes.copy_from_slice(&value.to_le_bytes());
        }
        self.current = Some(Transaction {
            gtid,
            time_micros,
            is_repeat,
            is_explicit: false,
            is_uncommitted_alter: false,
            mark: self.spool.file.mark(),
            xa: None,
        });
        self.push(&message)
    }

    fn transaction(&mut self) -> Result<&mut Transaction> {
        self.current
            .as_mut()
            .ok_or_else(|| malformed("event outside a transaction"))
    }

    fn push(&mut self, message: &[u8]) -> Result<()> {
        match &mut self.current {
            Some(Transaction {
                xa: Some((_, held)),
                ..
            }) => held.file.push(message, &self.directory),
            Some(Transaction {
                is_repeat: true, ..
            }) => Ok(()),
            Some(transaction) => {
                if let Message::Event(kind, mut body) = Message::parse(message)? {
                    let id = body.uint(6)?;
                    let rows = if kind == events::TABLE_MAP {
                        let (database, table) = table_name(&mut body)?;
                        self.table_keys.insert(id, log_key(database, table));
                        0
                    } else {
                        body.0.len().div_ceil(ROW_BYTES)
                    };
                    if let Some(key) = self.table_keys.get(&id) {
                        let change = SpooledTable {
                            since_ms: transaction.time_micros / 1000,
                            position: self.position,
                            rows,
                        };
                        self.spooled.add(*key, change);
                    }
                }
                self.spool.file.push(message, &self.directory)
            }
            None => self.transaction().map(drop),
        }
    }

    fn note(&mut self, scope: Scope, action: Action) -> Result<()> {
        match &mut self.current {
            Some(Transaction {
                xa: Some((_, held)),
                ..
            }) => held.effects.push((scope, action)),
            Some(Transaction {
                is_repeat: true, ..
            }) => {}
            _ => {
                if action == Action::Truncate {
                    let index = self.spool.effects.len() as u64;
                    self.push(&[&[TRUNCATE][..], &index.to_le_bytes()].concat())?;
                }
                let lsn = self.position;
                self.spool.effects.push(Effect { lsn, scope, action });
                self.spool.has_statements = true;
            }
        }
        Ok(())
    }

    /// The server writes the statements that control transactions in a fixed form.
    fn run(&mut self, statement: &Statement<'_>) -> Result<()> {
        let (sql, transaction) = (statement.sql, self.transaction()?);
        if sql == b"BEGIN" {
            transaction.is_explicit = true;
        } else if let Some(id) = sql.strip_prefix(b"XA START ") {
            (transaction.is_explicit, transaction.xa) =
                (true, Some((id.to_vec(), Held::default())));
        } else if let Some(id) = sql.strip_prefix(b"XA COMMIT ") {
            return self.decide(id, true);
        } else if let Some(id) = sql.strip_prefix(b"XA ROLLBACK ") {
            return self.decide(id, false);
        } else if sql == b"COMMIT" || transaction.is_uncommitted_alter {
            return self.commit();
        } else if sql == b"ROLLBACK" {
            return self.push(&[ROLLBACK]).and_then(|()| self.commit());
        } else if sql.starts_with(b"ROLLBACK TO ") {
            return self.push(&[ROLLBACK]);
        } else if !sql.starts_with(b"SAVEPOINT ") && !sql.starts_with(b"XA END ") {
            let is_whole = !transaction.is_explicit;
            if !transaction.is_repeat {
                for renaming in statement.renamings() {
                    self.spool.renamings.push((self.position, renaming));
                }
            }
            self.spool.has_statements = true;
            for (scope, action) in statement.effects() {
                self.note(scope, action)?;
            }
            if is_whole {
                return self.commit();
            }
        }
        Ok(())
    }

    fn prepare(&mut self, is_one_phase: bool) -> Result<()> {
        let transaction = self.transaction()?;
        let (id, mut held) = transaction
            .xa
            .take()
            .ok_or_else(|| malformed("XA transaction"))?;
        if is_one_phase {
            self.release(held)?;
        } else {
            let gtid = transaction.gtid.clone();
            held.gtid = GtidSet::of(&gtid);
            self.spool.end.prepared.insert(&gtid);
            self.held.insert(id, held);
        }
        self.commit()
    }

    fn decide(&mut self, id: &[u8], commits: bool) -> Result<()> {
        match self.held.remove(id) {
            Some(held) => {
                self.spool.end.prepared = self.spool.end.prepared.without(&held.gtid);
                if commits {
                    self.release(held)?;
                }
            }
            None if commits => {
                let reason =
                    "an XA transaction committed that was prepared before the pipeline began";
                self.note(Scope::All, Action::Recopy(reason))?;
            }
            None => {}
        }
        self.commit()
    }

    fn release(&mut self, held: Held) -> Result<()> {
        held.file.replay(|message| self.push(message))?;
        (held.effects.into_iter()).try_for_each(|(scope, action)| self.note(scope, action))
    }

    fn commit(&mut self) -> Result<()> {
        let transaction = self.current.take().ok_or_else(|| malformed("commit"))?;
        if transaction.is_repeat {
            return Ok(());
        }
        let (spool, time_ms) = (&mut self.spool, transaction.time_micros / 1000);
        if self.offset.is_none() {
            spool.end.executed.insert(&transaction.gtid);
            self.position.0 += 1;
        }
        spool.transactions += 1;
        spool.times_ms = Some((spool.times_ms.map_or(time_ms, |own| own.0), time_ms));
        spool.is_full = self
            .limits
            .are_reached(&spool.file, self.events, spool.transactions)
            || spool.effects.len().max(spool.renamings.len()) >= EFFECTS_MAX;
        self.last = Some((transaction.gtid, transaction.time_micros));
        Ok(())
    }
}
