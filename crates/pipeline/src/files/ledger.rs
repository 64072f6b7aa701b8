//! The set of files that have been applied, as a chain of immutable segments.
//!
//! A segment is written first, and counts once a commit stores its number. Small segments are merged into their
//! successor, so a chain has logarithmic length. Merged segments are kept, because a restore may return to them.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use object_store::PutMode;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableRoot;
use tidegate_delta::error::storage;

/// Segment numbers rise by a random step below this, so that competing owners choose different ones.
const STEP_MAX: u64 = 1 << 24;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Segment {
    pub(super) number: i64,
    previous: Option<i64>,
    entries: Vec<Arc<str>>,
}

#[derive(Debug)]
pub(super) struct Ledger {
    root: TableRoot,
    directory: String,
    /// Oldest first.
    chain: Vec<Segment>,
    entries: BTreeSet<Arc<str>>,
    /// Entries that count already, and are stored with the next segment.
    deferred: Vec<Arc<str>>,
}

impl Ledger {
    pub(super) async fn load(
        root: TableRoot,
        directory: String,
        head: Option<i64>,
    ) -> Result<Self> {
        let mut ledger = Self {
            root,
            directory,
            chain: Vec::new(),
            entries: BTreeSet::new(),
            deferred: Vec::new(),
        };
        let mut next = head;
        while let Some(number) = next {
            let path = ledger.path(number);
            let corrupt = || {
                Error::corrupt(format!(
                    "{path}: the list of applied files is missing or invalid"
                ))
                .with_hint("restore it, or give the pipeline a new name to apply all files again")
            };
            let bytes = ledger
                .root
                .read_if_there(&path)
                .await?
                .ok_or_else(corrupt)?;
            let segment: Segment =
                serde_json::from_slice(&bytes).map_err(|e| corrupt().with_source(e))?;
            if segment.number != number || segment.previous >= next {
                return Err(corrupt());
            }
            next = segment.previous;
            ledger.entries.extend(segment.entries.iter().cloned());
            ledger.chain.insert(0, segment);
        }
        Ok(ledger)
    }

    fn path(&self, number: i64) -> String {
        format!("{}/{number}.files", self.directory)
    }

    pub(super) fn head(&self) -> Option<i64> {
        self.chain.last().map(|segment| segment.number)
    }

    pub(super) fn contains(&self, entry: &str) -> bool {
        self.entries.contains(entry)
    }

    /// What follows the prefix in the greatest entry that has it. The prefix ends with a tab.
    pub(super) fn last_with_prefix(&self, prefix: &str) -> Option<&str> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let entries = self.entries.range::<str, _>(from);
        entries.map_while(|entry| entry.strip_prefix(prefix)).last()
    }

    /// Adds the entries of files that were skipped without a commit.
    pub(super) fn defer(&mut self, added: Vec<String>) {
        for entry in added.into_iter().map(Arc::<str>::from) {
            self.entries.insert(Arc::clone(&entry));
            self.deferred.push(entry);
        }
    }

    /// Writes the segment that adds these entries.
    pub(super) async fn stage(&self, added: Vec<String>, random: u64) -> Result<Segment> {
        let mut entries: Vec<Arc<str>> = added.into_iter().map(Arc::from).collect();
        entries.extend(self.deferred.iter().cloned());
        let mut chain = self.chain.iter().rev().peekable();
        while let Some(small) = chain.next_if(|segment| segment.entries.len() < 2 * entries.len()) {
            entries.extend(small.entries.iter().cloned());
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
    pub(super) fn accept(&mut self, segment: Segment) {
        self.chain
            .retain(|kept| Some(kept.number) <= segment.previous);
        self.entries.extend(segment.entries.iter().cloned());
        self.deferred
            .retain(|entry| !segment.entries.contains(entry));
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
}
