//! Stores the ledger of `apply` with its table, so that commits, restores and clones include it.
//!
//! A commit adds its entries as a domain. When there are many such domains, it moves them into a run instead, together with
//! the runs that are not much larger. A batch thus reads a bounded number of recent entries, and a few slots of each run.

use std::collections::BTreeSet;

use futures::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Code, Error, Result, StopRemedy, TableVersion};
use tidegate_cluster::coordinator::{CommitExtension, RowRemovals};
use tidegate_delta::actions::DomainMetadata;
use tidegate_delta::{Domain, SidePath, TableRoot, TableSnapshot};

use super::runs::{KeyedEntry, LedgerRun};
use super::{FileEntry, FileSighting, LedgerKeys};

/// The most entries that stay in the log.
const RECENT_MAX: usize = 64;
/// Runs are not merged beyond this many entries, which bounds the memory and the time of one commit.
const RUN_ENTRIES_MAX: u64 = 1 << 19;

/// The content of [`Domain::Ledger`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredLedger {
    /// The version of its first entry.
    since: Option<TableVersion>,
    /// The latest version at which a file replaced another.
    replaced: TableVersion,
    /// The latest version at which entries moved into a run.
    moved: TableVersion,
    /// The number of domains with recent entries.
    recent: u64,
    /// Oldest first.
    runs: Vec<LedgerRun>,
}

/// The keys under which an entry is found.
fn keys_of(entry: &FileEntry) -> impl Iterator<Item = u64> + use<> {
    [entry.place, entry.batch, entry.trace.birth]
        .into_iter()
        .filter(|key| *key != 0)
}

impl StoredLedger {
    /// That of a version.
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn of(snapshot: &TableSnapshot) -> Result<Self> {
        snapshot.domain(Domain::Ledger)
    }

    /// Whether a batch was committed before the table had a ledger.
    #[must_use]
    pub fn is_later_than(&self, version: TableVersion) -> bool {
        self.since.is_none_or(|since| version < since)
    }

    /// Whether the files of the batch with this version would still all be skipped without a stop.
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn still_skips(snapshot: &TableSnapshot, version: TableVersion) -> Result<bool> {
        Ok(Self::of(snapshot)?
            .replaced
            .max(RowRemovals::of(snapshot)?.deleted)
            <= version)
    }

    fn recent(&self, snapshot: &TableSnapshot) -> Result<Vec<FileEntry>> {
        let mut entries = Vec::new();
        for number in 0..self.recent {
            for text in snapshot.domain::<Vec<String>>(Domain::LedgerEntries.shard(number))? {
                entries.push(FileEntry::from_text(&text)?);
            }
        }
        Ok(entries)
    }

    /// The entries that may concern some files, and those of the batch id with this hash.
    ///
    /// # Errors
    /// `CORRUPT`, and storage failures.
    pub async fn find(
        &self,
        (root, snapshot): (&TableRoot, &TableSnapshot),
        files: &[FileSighting],
        batch: u64,
    ) -> Result<Vec<FileEntry>> {
        let keys = files.iter().flat_map(|file| [file.place, file.trace.birth]);
        let wanted: BTreeSet<u64> = keys.chain([batch]).filter(|key| *key != 0).collect();
        let sorted = Vec::from_iter(wanted.iter().copied());
        let found = try_join_all(self.runs.iter().map(|run| run.find(root, &sorted))).await?;

        let mut entries = self.recent(snapshot)?;
        entries.retain(|entry| keys_of(entry).any(|key| wanted.contains(&key)));
        entries.extend(found.into_iter().flatten());
        Ok(entries)
    }

    /// Whether a commit after the version `seen` has applied a version of one of these files.
    async fn has_rival(
        &self,
        (root, snapshot): (&TableRoot, &TableSnapshot),
        entries: &[FileEntry],
        seen: TableVersion,
    ) -> Result<bool> {
        // Files of one name in two directories are no rivals.
        let identities = |entry: &FileEntry| {
            [
                (entry.place, entry.trace.path),
                (0, entry.trace.birth),
                (1, entry.tag),
            ]
        };
        let own = BTreeSet::from_iter(
            entries
                .iter()
                .flat_map(identities)
                .filter(|own| *own != (0, 0)),
        );
        let mut known = self.recent(snapshot)?;
        if self.moved > seen {
            let keys = entries
                .iter()
                .flat_map(|entry| [entry.place, entry.trace.birth]);
            let keys = Vec::from_iter(BTreeSet::from_iter(keys.filter(|key| *key != 0)));
            known.extend(
                try_join_all(self.runs.iter().map(|run| run.find(root, &keys)))
                    .await?
                    .concat(),
            );
        }
        let later = known.iter().filter(|entry| entry.order > seen.0);
        Ok(later
            .flat_map(identities)
            .any(|identity| own.contains(&identity)))
    }

    /// A sentence for each run that is missing, or has another size.
    ///
    /// # Errors
    /// Storage failures.
    pub async fn faults(&self, root: &TableRoot) -> Result<Vec<String>> {
        let faults = try_join_all(self.runs.iter().map(|run| run.fault(root))).await?;
        Ok(faults.into_iter().flatten().collect())
    }

    /// Moves entries into a run, and returns the ledger with that run instead of its recent entries.
    async fn with_run(
        mut self,
        root: &TableRoot,
        attempt: AttemptId,
        entries: &[FileEntry],
    ) -> Result<Self> {
        let keyed = entries
            .iter()
            .flat_map(|entry| keys_of(entry).map(|key| (key, *entry)));
        let mut all: Vec<KeyedEntry> = keyed.collect();
        let is_small = |run: &LedgerRun, count: u64| {
            run.entries < 2 * count && run.entries + count <= RUN_ENTRIES_MAX
        };
        while let Some(run) = self.runs.pop_if(|run| is_small(run, all.len() as u64)) {
            all.extend(run.read(root).await?);
        }
        let path = format!("{}/{attempt}-0.run", SidePath::Ledger);
        self.runs.push(LedgerRun::write(root, path, all).await?);
        Ok(Self { recent: 0, ..self })
    }
}

/// What a commit adds to its table for a ledger.
#[derive(Debug)]
pub struct LedgerAddition {
    pub keys: LedgerKeys,
    /// The entries for the ledger of `apply`. They get the commit's version as their order.
    pub entries: Vec<FileEntry>,
    /// The version whose ledger has decided. The commit fails if a later one has applied one of the files.
    pub seen: TableVersion,
    /// Set if records were left out because the table had them then. The commit fails if they may be gone.
    pub relies_on: Option<RowRemovals>,
}

fn outdated() -> Error {
    let message = "during the batch, the table was emptied or restored, or another batch applied one of its files";
    Error::new(Code::BatchContentMismatch, message)
        .with_hint("submit the batch again")
        .with_remedy(StopRemedy::RETRY)
}

/// Keeps a batch from committing files that were compared with no ledger.
#[derive(Debug)]
pub struct UnreadLedger;

impl CommitExtension for UnreadLedger {
    fn domains<'a>(
        &'a self,
        _: &'a TableRoot,
        _: &'a TableSnapshot,
        _: AttemptId,
    ) -> BoxFuture<'a, Result<Vec<DomainMetadata>>> {
        Box::pin(async { Err(outdated()) })
    }
}

impl LedgerAddition {
    /// Whether a batch has failed because its ledger has changed, so that its files must be compared again.
    #[must_use]
    pub fn is_outdated(error: &Error) -> bool {
        error.code() == Code::BatchContentMismatch && error.remedy() == Some(&StopRemedy::RETRY)
    }

    async fn store(
        &self,
        root: &TableRoot,
        base: &TableSnapshot,
        attempt: AttemptId,
    ) -> Result<Vec<DomainMetadata>> {
        let (now, mut ledger) = (RowRemovals::of(base)?, StoredLedger::of(base)?);
        let has_lost_rows = self
            .relies_on
            .is_some_and(|seen| (seen.emptied, seen.restored) != (now.emptied, now.restored));
        if has_lost_rows
            || (base.version > self.seen
                && ledger
                    .has_rival((root, base), &self.entries, self.seen)
                    .await?)
        {
            return Err(outdated());
        }
        let mut domains = Vec::from_iter(self.keys.domain(base)?);
        if self.entries.is_empty() {
            return Ok(domains);
        }

        let version = base.version.next();
        let added = self.entries.iter().map(|entry| FileEntry {
            order: version.0,
            ..*entry
        });
        ledger.since.get_or_insert(version);
        if self.entries.iter().any(|entry| entry.replaces) {
            ledger.replaced = version;
        }
        let mut recent = ledger.recent(base)?;
        if recent.len() + self.entries.len() <= RECENT_MAX {
            let texts = Vec::from_iter(added.map(|entry| entry.to_text()));
            domains.push(DomainMetadata::of(
                Domain::LedgerEntries.shard(ledger.recent),
                &texts,
            )?);
            ledger.recent += 1;
        } else {
            let names = (0..ledger.recent).map(|number| Domain::LedgerEntries.shard(number));
            domains.extend(names.map(DomainMetadata::unset));
            recent.extend(added);
            ledger.moved = version;
            ledger = ledger.with_run(root, attempt, &recent).await?;
        }
        domains.push(DomainMetadata::of(Domain::Ledger, &ledger)?);
        Ok(domains)
    }
}

impl CommitExtension for LedgerAddition {
    fn domains<'a>(
        &'a self,
        root: &'a TableRoot,
        base: &'a TableSnapshot,
        attempt: AttemptId,
    ) -> BoxFuture<'a, Result<Vec<DomainMetadata>>> {
        Box::pin(self.store(root, base, attempt))
    }
}
