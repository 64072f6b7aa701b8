//! Reads a file back, and believes nothing that contradicts itself.

use std::collections::BTreeMap;

use redb::ReadableDatabase;
use redb::ReadableTable;
use tidegate_change::{Code, Error, Result};

use super::database::SharedDatabase;
use super::disk::{HEAD_KEY, IDENTITY_KEY, LOG, MARKS_KEY, META, TABLES, meta_of};
use super::frame;
use super::identity::Identity;
use super::items::Items;
use super::stored::{AppliedState, LogMarks, StateHead};
use crate::metadata::replicated::types::RaftEntry;

/// Everything that a file holds.
#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) identity: Identity,
    pub(super) marks: LogMarks,
    /// The entries with the sizes of their stored forms, bytes.
    pub(super) entries: Vec<(RaftEntry, usize)>,
    pub(super) state: AppliedState,
    /// The checksum of each item of the state, by key.
    pub(super) sums: BTreeMap<String, u64>,
}

/// Values as they are stored.
struct Raw {
    identity: Option<Vec<u8>>,
    marks: Option<Vec<u8>>,
    head: Option<Vec<u8>>,
    entries: Vec<(u64, Vec<u8>)>,
    tables: Vec<(String, Vec<u8>)>,
}

impl Loaded {
    /// Reads a file.
    ///
    /// # Errors
    /// `CORRUPT` when a value contradicts its checksum or is missing, `UNSUPPORTED` for a file of another
    /// form, or what the disk says.
    pub(super) fn read(database: &SharedDatabase) -> Result<Self> {
        let raw = database.with(Raw::read)?;
        let Some(identity) = &raw.identity else {
            return Err(Error::new(
                Code::Unsupported,
                "the metadata log has an unsupported format",
            )
            .with_hint("move the raft directory away and run `tidegate recover`"));
        };
        let identity = frame::decode("the identity", identity)?;
        let missing = |what: &str| Error::corrupt(format!("the metadata log has lost {what}"));
        let marks = raw.marks.ok_or_else(|| missing("its marks"))?;
        let marks: LogMarks = frame::decode("the marks", &marks)?;
        let head = raw.head.ok_or_else(|| missing("its state"))?;
        let head: StateHead = frame::decode("the state", &head)?;
        crate::format::check_active(head.protocol)?;
        let entries = decode_entries(&marks, raw.entries)?;
        let mut items = Items::default();
        for (key, bytes) in raw.tables {
            items.add(&key, &bytes)?;
        }
        Ok(Self {
            identity,
            marks,
            entries,
            state: head.assemble(&items)?,
            sums: items.sums,
        })
    }
}

impl Raw {
    fn read(database: &redb::Database) -> std::result::Result<Self, redb::Error> {
        let read = database.begin_read()?;
        let meta = read.open_table(META)?;
        let mut raw = Self {
            identity: meta_of(&meta, IDENTITY_KEY)?,
            marks: meta_of(&meta, MARKS_KEY)?,
            head: meta_of(&meta, HEAD_KEY)?,
            entries: Vec::new(),
            tables: Vec::new(),
        };
        if raw.identity.is_none() {
            return Ok(raw);
        }
        for row in read.open_table(LOG)?.iter()? {
            let (index, bytes) = row?;
            raw.entries.push((index.value(), bytes.value().to_vec()));
        }
        for row in read.open_table(TABLES)?.iter()? {
            let (id, bytes) = row?;
            raw.tables
                .push((id.value().to_owned(), bytes.value().to_vec()));
        }
        Ok(raw)
    }
}

fn decode_entries(marks: &LogMarks, raw: Vec<(u64, Vec<u8>)>) -> Result<Vec<(RaftEntry, usize)>> {
    let mut entries = Vec::with_capacity(raw.len());
    let mut next = marks.first_index();
    for (index, bytes) in raw {
        let entry = decode_entry(index, &bytes)?;
        if index != next {
            return Err(Error::corrupt(format!(
                "metadata log: expected entry {next}, found {index}"
            )));
        }
        entry_protocol(&entry).map_or(Ok(()), crate::format::check_active)?;
        next += 1;
        entries.push((entry, bytes.len()));
    }
    let last = entries.last().map(|(entry, _)| entry.log_id);
    if last.or(marks.purged) != marks.last {
        return Err(Error::corrupt(format!(
            "the metadata log is truncated before entry {next}"
        )));
    }
    Ok(entries)
}

/// The protocol that an entry activates, if any.
pub(super) fn entry_protocol(entry: &RaftEntry) -> Option<u32> {
    match &entry.payload {
        openraft::EntryPayload::Normal(entry) => entry.activates(),
        _ => None,
    }
}

/// The entry of a stored form, which must be the one of that index.
pub(super) fn decode_entry(index: u64, bytes: &[u8]) -> Result<RaftEntry> {
    let entry: RaftEntry = frame::decode("an entry", bytes)?;
    if entry.log_id.index != index {
        return Err(Error::corrupt(format!(
            "entry {index} of the metadata log has the wrong index"
        )));
    }
    Ok(entry)
}
