//! Immutable files of ledger entries, in which one small read finds those of a key.
//!
//! A run is an array of equal slots, each with a key and an entry, or with zeros. Keys are hashes, and they ascend. A key's
//! *home* is the slot at its share of the key space, and its entries lie in the first free slots from there. A fifth of the
//! slots is free, so they are rarely far from home. With 100 homes, the key 2⁶³ is found by reading from slot 50 until a slot is
//! free or has a greater key.

use std::ops::Range;

use object_store::ObjectStoreExt;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};
use tidegate_delta::TableRoot;
use tidegate_delta::error::storage;

use super::{FileEntry, VERSIONS_MAX};

const SLOT_BYTES: usize = size_of::<u64>() + FileEntry::BYTES;
/// The slots of a first read. Each further read takes sixteen times as many.
const WINDOW_SLOTS: u64 = 96;

/// An entry under one of the keys by which it is looked up.
pub(super) type KeyedEntry = (u64, FileEntry);

/// A run, as its ledger names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LedgerRun {
    path: String,
    /// The slots that are not free.
    pub(super) entries: u64,
    slots: u64,
}

fn home(key: u64, entries: u64) -> u64 {
    ((u128::from(key) * u128::from(entries + entries / 4)) >> u64::BITS) as u64
}

fn decode(bytes: &[u8]) -> impl DoubleEndedIterator<Item = KeyedEntry> {
    bytes.as_chunks::<SLOT_BYTES>().0.iter().filter_map(|slot| {
        let (key, entry) = slot.split_first_chunk()?;
        Some((
            u64::from_be_bytes(*key),
            FileEntry::decode(entry.first_chunk()?),
        ))
    })
}

impl LedgerRun {
    fn damaged(&self) -> Error {
        Error::corrupt(format!(
            "{}: the list of applied files is missing or invalid",
            self.path
        ))
        .with_hint("restore that file from a backup; input from standard input does not need it")
    }

    /// Writes a run, without the oldest versions of a file that has very many.
    pub(super) async fn write(
        root: &TableRoot,
        path: String,
        mut all: Vec<KeyedEntry>,
    ) -> Result<Self> {
        all.sort_unstable_by_key(|(key, entry)| (*key, entry.place, entry.order));
        let files = all.chunk_by(|a, b| (a.0, a.1.place) == (b.0, b.1.place));
        let kept = || {
            files
                .clone()
                .flat_map(|versions| &versions[versions.len().saturating_sub(VERSIONS_MAX)..])
        };
        let entries = kept().count() as u64;

        let mut bytes = Vec::new();
        for (key, entry) in kept() {
            bytes.resize(
                bytes.len().max(home(*key, entries) as usize * SLOT_BYTES),
                0,
            );
            bytes.extend(key.to_be_bytes());
            entry.encode(&mut bytes);
        }
        let slots = (bytes.len() / SLOT_BYTES) as u64;
        root.write(&path, bytes).await?;
        Ok(Self {
            path,
            entries,
            slots,
        })
    }

    /// What is wrong with its file, as far as its size shows.
    pub(super) async fn fault(&self, root: &TableRoot) -> Result<Option<String>> {
        let (location, bytes) = (root.location(&self.path)?, self.slots * SLOT_BYTES as u64);
        match root.store().head(&location).await {
            Ok(found) if found.size == bytes => Ok(None),
            Ok(found) => Ok(Some(format!(
                "file {location}: expected {bytes} bytes, found {}",
                found.size
            ))),
            Err(object_store::Error::NotFound { .. }) => {
                Ok(Some(format!("file {location}: missing")))
            }
            Err(error) => Err(storage(&location, error)),
        }
    }

    /// All its entries.
    pub(super) async fn read(&self, root: &TableRoot) -> Result<Vec<KeyedEntry>> {
        let bytes = root.read_if_there(&self.path).await?.unwrap_or_default();
        let entries = Vec::from_iter(decode(&bytes).filter(|(key, _)| *key != 0));
        if entries.len() as u64 != self.entries {
            return Err(self.damaged());
        }
        Ok(entries)
    }

    /// The entries with these keys, which must ascend.
    pub(super) async fn find(&self, root: &TableRoot, keys: &[u64]) -> Result<Vec<FileEntry>> {
        let location = root.location(&self.path)?;
        let mut open = Vec::from_iter(keys.iter().map(|key| (*key, home(*key, self.entries))));
        let (mut found, mut window) = (Vec::new(), WINDOW_SLOTS);
        loop {
            open.retain(|(_, start)| *start < self.slots);
            if open.is_empty() {
                return Ok(found);
            }
            let bytes_from = |start: u64| -> Range<u64> {
                start * SLOT_BYTES as u64..self.slots.min(start + window) * SLOT_BYTES as u64
            };
            let ranges = Vec::from_iter(open.iter().map(|(_, start)| bytes_from(*start)));
            let read = root
                .store()
                .get_ranges(&location, &ranges)
                .await
                .map_err(|error| match error {
                    object_store::Error::NotFound { .. } => self.damaged(),
                    error => storage(&location, error),
                })?;

            let mut unfinished = Vec::new();
            for ((key, start), bytes) in open.into_iter().zip(read) {
                let (mut seen, slots) = (0, bytes.len() / SLOT_BYTES);
                for (stored, entry) in
                    decode(&bytes).take_while(|(stored, _)| (1..=key).contains(stored))
                {
                    seen += 1;
                    found.extend((stored == key).then_some(entry));
                }
                unfinished.extend((seen == slots).then_some((key, start + window)));
            }
            (open, window) = (unfinished, window * 16);
        }
    }
}
