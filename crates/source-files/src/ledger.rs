//! The set of files that have been applied, as a chain of immutable segments.
//!
//! A segment is written first, and counts once a commit stores its number. Small segments are merged into their
//! successor, so a chain has logarithmic length. Merged segments are kept while a restore may return to them.
//! Once half of the entries are those of archived files, the next segment replaces the chain and leaves them out.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Bound;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::PutMode;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableRoot;
use tidegate_delta::error::storage;
use tidegate_engine::files::{FileEntry, VERSIONS_MAX};
use tidegate_engine::input::DigestKeys;
use tidegate_engine::input::ledgers::{OPEN_LINE, key_segment, keyed_later};

use crate::completeness::EXPORT;
use crate::listing::Landed;
use crate::{moves, versions};

/// Segment numbers rise by a random step below this, so that competing owners choose different ones.
const STEP_MAX: u64 = 1 << 24;
/// Fewer entries or segments are not worth removing.
const GARBAGE_MIN: usize = 128;
/// Old segments whose chains a sweep keeps.
const HEADS_KEPT: usize = 8;
/// Follows the name of a file that a correction has replaced or removed, and precedes a number.
///
/// Only the versions under the file's greatest number count as applied. If `a.csv` is corrected and its original is put
/// back, the original is therefore a correction too.
const REVISION: &str = "\t#revision ";

/// Follows the name of a file, and precedes its source table, a tab, and a [`FileEntry`] after its order.
const FILE: &str = "\t#file\t";

/// The text of an entry that gets this order.
pub(crate) fn file_entry(name: &str, source: &str, mut entry: FileEntry, order: u64) -> String {
    entry.order = order;
    format!("{name}{FILE}{source}\t{order:010} {}", entry.to_text())
}

fn parse_file_entry(text: &str) -> Result<FileEntry> {
    FileEntry::from_text(text.rsplit(' ').next().unwrap_or(text))
}

/// The size and the modification time in the stamp of a local file, with which an entry may end.
fn stamp_of(entry: &str) -> Option<(u64, u64)> {
    let mut parts = entry.rsplit('\t').next()?.split('-');
    let stamp = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    parts.next().map(|_| stamp)
}

/// What a rename keeps of the file of an entry, apart from its name: its birth, or its modification time.
fn mark_of(entry: &str) -> Option<u64> {
    if entry.contains(FILE) {
        return parse_file_entry(entry).ok().map(|entry| entry.trace.birth);
    }
    stamp_of(entry).map(|(_, modified_ns)| modified_ns)
}

/// Identifies a file by its name, which starts its entries.
pub(crate) fn name_hash(text: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(name_of(text).as_bytes())
}

fn name_of(entry: &str) -> &str {
    entry.split('\t').next().unwrap_or(entry)
}

/// The name and the version in an entry of a file that is not mixed.
fn file_version(entry: &str) -> Option<(&str, &str)> {
    let (name, rest) = entry.split_once('\t')?;
    (!name.is_empty()).then_some((name, rest.strip_prefix('\t')?))
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) number: i64,
    previous: Option<i64>,
    entries: Vec<Arc<str>>,
}

#[derive(Debug)]
pub(crate) struct Ledger {
    root: TableRoot,
    directory: String,
    /// Oldest first.
    chain: Vec<Segment>,
    entries: BTreeSet<Arc<str>>,
    /// The entries of files, by the [`moves::identity`] of their names and by their [marks](mark_of).
    identities: BTreeSet<(u64, Arc<str>)>,
    /// Entries that count already, and are stored with the next segment.
    deferred: Vec<Arc<str>>,
    /// Entries that still count, and that the next segment leaves out.
    archived: HashSet<Arc<str>>,
    /// The keys of the fields that are derived from content.
    pub(crate) keys: DigestKeys,
}

impl Ledger {
    pub(crate) async fn load(
        root: TableRoot,
        directory: String,
        head: Option<i64>,
    ) -> Result<Self> {
        let mut ledger = Self {
            root,
            directory,
            chain: Vec::new(),
            entries: BTreeSet::new(),
            identities: BTreeSet::new(),
            deferred: Vec::new(),
            archived: HashSet::new(),
            keys: DigestKeys::default(),
        };
        let mut next = head;
        while let Some(number) = next {
            let segment = ledger.read(number).await?;
            next = segment.previous;
            ledger.add(&segment.entries);
            ledger.chain.insert(0, segment);
        }
        Ok(ledger)
    }

    async fn read(&self, number: i64) -> Result<Segment> {
        let path = self.path(number);
        let corrupt = || {
            Error::corrupt(format!(
                "{path}: the list of applied files is missing or invalid"
            ))
            .with_hint("restore it, or give the pipeline a new name to apply all files again")
        };
        let bytes = self.root.read_if_there(&path).await?.ok_or_else(corrupt)?;
        let segment: Segment =
            serde_json::from_slice(&bytes).map_err(|e| corrupt().with_source(e))?;
        if segment.number != number || segment.previous >= Some(number) {
            return Err(corrupt());
        }
        Ok(segment)
    }

    fn add(&mut self, entries: &[Arc<str>]) {
        self.entries.extend(entries.iter().cloned());
        let files = entries.iter().filter(|entry| !entry.starts_with('\t'));
        for entry in files {
            let identities = mark_of(entry)
                .filter(|mark| *mark != 0)
                .into_iter()
                .chain([moves::identity(name_of(entry))]);
            self.identities
                .extend(identities.map(|identity| (identity, Arc::clone(entry))));
        }
    }

    fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let entries = self.entries.range::<str, _>(from).map(|entry| &**entry);
        entries.take_while(move |entry| entry.starts_with(prefix))
    }

    /// The latest entries of a file, oldest first. `source` is empty unless the file is mixed.
    pub(crate) fn file_entries(&self, name: &str, source: &str) -> Result<Vec<FileEntry>> {
        let prefix = format!("{name}{FILE}{source}\t");
        let all = Vec::from_iter(self.with_prefix(&prefix));
        let latest = all.iter().skip(all.len().saturating_sub(VERSIONS_MAX));
        latest.map(|text| parse_file_entry(text)).collect()
    }

    /// Whether any version of a file was applied.
    pub(crate) fn has_any_version(&self, name: &str, source: &str) -> bool {
        self.with_prefix(&format!("{name}\t{source}\t"))
            .next()
            .is_some()
    }

    /// The sizes of the versions of a local file whose entries have this prefix.
    pub(crate) fn stamped_lengths<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = u64> {
        self.with_prefix(prefix)
            .filter_map(stamp_of)
            .map(|(bytes, _)| bytes)
    }

    /// The ranks of the applied exports that cover a scope.
    pub(crate) fn export_ranks<'a>(&'a self, scope: &'a str) -> impl Iterator<Item = i64> {
        self.with_prefix(EXPORT).filter_map(move |entry| {
            let (rank, rest) = entry.strip_prefix(EXPORT)?.split_once('\t')?;
            let covered = rest.split('\t').next()?;
            rank.parse()
                .ok()
                .filter(|_| covered.is_empty() || covered == scope)
        })
    }

    /// The names of the applied files that have one of these identities or marks.
    pub(crate) fn names_with(&self, identities: &BTreeSet<u64>) -> BTreeSet<&str> {
        let entries = identities.iter().flat_map(|identity| {
            let later = self.identities.range((*identity, Arc::from(""))..);
            later.take_while(move |(own, _)| own == identity)
        });
        entries.map(|(_, entry)| name_of(entry)).collect()
    }

    fn path(&self, number: i64) -> String {
        format!("{}/{number}.files", self.directory)
    }

    pub(crate) fn head(&self) -> Option<i64> {
        self.chain.last().map(|segment| segment.number)
    }

    pub(crate) fn contains(&self, entry: &str) -> bool {
        self.entries.contains(entry)
    }

    /// Whether an entry has this prefix, followed by a version in any of its [forms](versions).
    pub(crate) fn has_version(&self, prefix: &str, version: &str, object: Option<&Landed>) -> bool {
        let keyed = format!("{prefix}{}", DigestKeys::HEX_PREFIX);
        let from = (Bound::Included(keyed.as_str()), Bound::Unbounded);
        let mut entries = self
            .entries
            .range::<str, _>(from)
            .take_while(|entry| entry.starts_with(&keyed));
        self.contains(&format!("{prefix}{version}"))
            || entries
                .any(|entry| versions::matches(&entry[prefix.len()..], version, object, &self.keys))
    }

    fn revision(&self, name: &str) -> Option<u64> {
        let rest = self.last_with_prefix(&format!("{name}{REVISION}"))?;
        rest.split('\t').next()?.parse().ok()
    }

    /// Begins the entries of those versions of a file that count as applied. `source` is empty unless the file is mixed.
    pub(crate) fn version_prefix(&self, name: &str, source: &str) -> String {
        match self.revision(name).filter(|_| source.is_empty()) {
            Some(number) => format!("{name}{REVISION}{number:010}\t"),
            None => format!("{name}\t{source}\t"),
        }
    }

    /// The entries after which no earlier version of these files counts as applied.
    pub(crate) fn revisions(&self, is_replaced: impl Fn(&str) -> bool) -> Vec<String> {
        let files = self.entries.iter().filter_map(|entry| file_version(entry));
        let names: BTreeSet<_> = files.map(|(name, _)| name).collect();
        let replaced = names.into_iter().filter(|name| is_replaced(name));
        replaced.map(|name| self.next_revision(name)).collect()
    }

    /// The same for one file.
    pub(crate) fn next_revision(&self, name: &str) -> String {
        let number = self.revision(name).unwrap_or(0) + 1;
        format!("{name}{REVISION}{number:010}")
    }

    /// The entries as they are stored. A version of a revised file is also entered under its revision.
    fn stored(&self, planned: Vec<String>) -> Vec<Arc<str>> {
        let begun = planned.iter().filter(|entry| entry.contains(REVISION));
        let begun: HashMap<_, _> = begun.map(|entry| (name_of(entry), entry)).collect();
        let under_revision = |(name, version): (&str, &str)| match begun.get(name) {
            Some(revision) => Some(format!("{revision}\t{version}")),
            None => self
                .revision(name)
                .map(|_| self.version_prefix(name, "") + version),
        };
        let files = planned.iter().filter_map(|entry| file_version(entry));
        let revised: Vec<_> = files.filter_map(under_revision).collect();
        planned
            .into_iter()
            .chain(revised)
            .map(|entry| versions::stored(&entry, &self.keys).into())
            .collect()
    }

    /// What follows the prefix in the greatest entry that has it.
    pub(crate) fn last_with_prefix(&self, prefix: &str) -> Option<&str> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let entries = self.entries.range::<str, _>(from);
        entries.map_while(|entry| entry.strip_prefix(prefix)).last()
    }

    /// Adds the entries of files that were skipped without a commit.
    pub(crate) fn defer(&mut self, added: Vec<String>) {
        let added = self.stored(added);
        self.add(&added);
        self.deferred.extend(added);
    }

    /// Notes which files the whole source has now, by their [`name_hash`].
    pub(crate) fn note_listed(&mut self, names: &HashSet<u64>) {
        let is_archived = |entry: &&Arc<str>| {
            let own = entry.strip_prefix(OPEN_LINE).unwrap_or(entry);
            !own.starts_with('\t') && !names.contains(&name_hash(own))
        };
        let archived = self.entries.iter().filter(is_archived);
        let is_worthwhile = archived.clone().count() >= GARBAGE_MIN.max(self.entries.len() / 2);
        self.archived = archived.filter(|_| is_worthwhile).cloned().collect();
    }

    /// Deletes the segments that no head has needed since a time.
    pub(crate) async fn sweep(&self, since_ms: i64) -> Result<()> {
        let (store, directory) = (self.root.store(), self.root.location(&self.directory)?);
        let (mut listing, mut old) = (store.list(Some(&directory)), Vec::new());
        while let Some(meta) = listing
            .try_next()
            .await
            .map_err(|e| storage(&directory, e))?
        {
            let name = meta.location.filename();
            let number = name.and_then(|name| name.strip_suffix(".files")?.parse::<i64>().ok());
            let time_ms = meta.last_modified.timestamp_millis();
            old.extend(
                number
                    .filter(|_| time_ms < since_ms)
                    .map(|number| (time_ms, number)),
            );
        }
        if old.len() < GARBAGE_MIN {
            return Ok(());
        }
        old.sort_unstable();
        let mut kept: HashSet<_> = self.chain.iter().map(|segment| segment.number).collect();
        // The head at that time is among the last segments; the others were never committed.
        for (_, number) in old.iter().rev().take(HEADS_KEPT) {
            let mut next = Some(*number);
            while let Some(number) = next.filter(|number| kept.insert(*number)) {
                next = self.read(number).await?.previous;
            }
        }
        let unused = old.iter().filter(|(_, number)| !kept.contains(number));
        let unused = unused.map(|(_, number)| self.root.location(&self.path(*number)));
        let unused = unused.collect::<Result<Vec<_>>>()?;
        let mut deleted = store.delete_stream(stream::iter(unused).map(Ok).boxed());
        while deleted
            .try_next()
            .await
            .map_err(|e| storage(&directory, e))?
            .is_some()
        {}
        Ok(())
    }

    /// Keys the entries from before the table had hidden columns, in every segment. Their meaning stays the same.
    pub(crate) async fn key_plain_entries(&mut self) -> Result<()> {
        let is_plain = |entry: &Arc<str>| keyed_later(entry, 0, &self.keys).is_some();
        if self.keys.is_empty() || !self.entries.iter().any(is_plain) {
            return Ok(());
        }
        let mut segments = Vec::new();
        for file in self.root.list(&self.directory).await? {
            let number = file
                .location
                .filename()
                .and_then(|name| name.strip_suffix(".files")?.parse::<i64>().ok());
            segments.extend(number.map(|number| (number, file.last_modified.timestamp())));
        }
        // ORDER: the chain comes last, so that an interrupted run is repeated.
        segments
            .sort_by_key(|(number, _)| self.chain.iter().any(|segment| segment.number == *number));
        for (number, written_secs) in segments {
            key_segment(&self.root, &self.path(number), written_secs, &self.keys).await?;
        }
        let loaded = Self::load(self.root.clone(), self.directory.clone(), self.head()).await?;
        *self = Self {
            keys: self.keys.clone(),
            ..loaded
        };
        Ok(())
    }

    /// Writes the segment that adds these entries.
    pub(crate) async fn stage(&self, added: Vec<String>, random: u64) -> Result<Segment> {
        let mut entries = self.stored(added);
        entries.sort_unstable();
        entries.dedup();
        entries.extend(self.deferred.iter().cloned());
        let mut chain = self.chain.iter().rev().peekable();
        let is_rewritten = !self.archived.is_empty();
        while let Some(small) =
            chain.next_if(|own| is_rewritten || own.entries.len() < 2 * entries.len())
        {
            let kept = small
                .entries
                .iter()
                .filter(|own| !self.archived.contains(*own));
            entries.extend(kept.cloned());
        }
        let number = self.head().unwrap_or(0) + 1 + (random % STEP_MAX).cast_signed();
        let segment = Segment {
            number,
            previous: chain.next().map(|segment| segment.number),
            entries,
        };
        let bytes =
            serde_json::to_vec(&segment).map_err(|e| Error::new(Code::Internal, e.to_string()))?;
        let location = self.root.location(&self.path(number))?;
        let put = self
            .root
            .store()
            .put_opts(&location, bytes.into(), PutMode::Create.into())
            .await;
        put.map_err(|e| storage(&location, e))?;
        Ok(segment)
    }

    /// Adds a segment whose number was committed.
    pub(crate) fn accept(&mut self, segment: Segment) {
        self.chain
            .retain(|kept| Some(kept.number) <= segment.previous);
        if segment.previous.is_none() {
            self.entries.clear();
            self.identities.clear();
            self.add(&self.deferred.clone());
            self.archived = HashSet::new();
        }
        self.add(&segment.entries);
        if !self.deferred.is_empty() {
            let stored: HashSet<_> = segment.entries.iter().collect();
            self.deferred.retain(|entry| !stored.contains(entry));
        }
        self.chain.push(segment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_committed_head_lists_exactly_its_files_in_a_short_chain() {
        let root = TableRoot::new(Arc::new(object_store::memory::InMemory::new()), "t".into());
        let load = |head| Ledger::load(root.clone(), "d".into(), head);
        let mut ledger = load(None).await.unwrap();
        let mut heads = Vec::new();
        for file in 0..100 {
            ledger
                .stage(vec!["never committed".into()], 0)
                .await
                .unwrap();
            let segment = ledger.stage(vec![file.to_string()], 1).await.unwrap();
            ledger.accept(segment);
            heads.push(ledger.head());
        }
        for (last, head) in heads.into_iter().enumerate() {
            let loaded = load(head).await.unwrap();
            assert_eq!(
                loaded.entries,
                (0..=last).map(|file| file.to_string().into()).collect()
            );
            assert!(loaded.chain.len() <= 7);
        }
        assert_eq!(load(Some(999)).await.unwrap_err().code(), Code::Corrupt);
    }

    #[tokio::test]
    async fn archived_files_and_unused_segments_are_removed() {
        let root = TableRoot::new(Arc::new(object_store::memory::InMemory::new()), "t".into());
        let load = |head| Ledger::load(root.clone(), "d".into(), head);
        let mut ledger = load(None).await.unwrap();
        let mut heads = Vec::new();
        for file in 0..300 {
            if file == 299 {
                ledger.note_listed(&HashSet::from([name_hash("7")]));
            }
            let segment = ledger.stage(vec![format!("{file}\t\tv")], 1).await.unwrap();
            ledger.accept(segment);
            heads.push(ledger.head());
        }
        assert_eq!(
            ledger.entries,
            BTreeSet::from(["299\t\tv".into(), "7\t\tv".into()])
        );
        ledger.sweep(i64::MAX).await.unwrap();
        assert!(root.store().list(None).count().await < 30);
        assert_eq!(load(ledger.head()).await.unwrap().entries, ledger.entries);
        assert_eq!(load(heads[298]).await.unwrap().entries.len(), 299);
    }
}
