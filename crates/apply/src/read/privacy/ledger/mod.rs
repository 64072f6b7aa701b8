//! The ledger of a table's erased keys, and how far its last erasure has come.
//!
//! An erasure writes all entries to one state file. Batches record the few that they change in a domain, which the next
//! erasure empties.

pub(crate) mod inherited;
pub(crate) mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch, StringArray};
use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Error, Result, Warning, WarningCode};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::data::{RowSelection, read_rows};
use tidegate_delta::{Domain, TableRoot, TableSnapshot};
use tidegate_privacy::hashes::{ErasedHash, KeyHasher};
use tidegate_privacy::ledger::Entry;

use crate::table::state_files::write_file;

/// The domain of [`Erasures`], and the prefix of the ledger's other domain.
pub const DOMAIN: Domain = Domain::Erasures;
const CHANGES_DOMAIN: Domain = Domain::ErasureChanges;

/// What a table records about its erasures.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Erasures {
    /// The ledger, below the table's root.
    pub file: Option<String>,
    /// The attempt that last rewrote files and the index. Older index runs may have erased keys.
    pub attempt: String,
    /// Where the table's history starts, unless an erasure has yet to decide that.
    pub start: Option<HistoryStart>,
    /// The start before that erasure.
    pub earlier_start: Option<HistoryStart>,
    /// What an erasure has done that has yet to finish.
    pub unfinished: Option<Rewritten>,
    /// What that erasure has not reached. Its repetition may no longer see the cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// The index runs from before `attempt` that have no erased key.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_runs: BTreeSet<String>,
    /// The lists of columns whose values the ledger has as aliases.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub alias_columns: BTreeSet<Vec<String>>,
    /// The id that keys the hashes, if the ledger comes from another table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_id: Option<String>,
    /// The ids that key the hashes from further tables.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub other_hash_ids: BTreeSet<String>,
}

/// The first version that an erasure keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryStart {
    /// It changes no row.
    pub version: u64,
    /// Neither do the versions from this one to it, so a reader of the feed loses nothing with them.
    pub unchanged_from: u64,
    /// The commit time of the version before it. Checkpoints omit the files that were removed until then.
    pub time_ms: i64,
}

impl HistoryStart {
    /// That of a table with erased keys that has lost no version.
    pub const COMPLETE: Self = Self {
        version: 0,
        unchanged_from: 1,
        time_ms: 0,
    };
}

/// Returns the hasher of a table's erased keys.
pub(crate) fn key_hasher(snapshot: &TableSnapshot) -> Result<KeyHasher> {
    let id = Erasures::of(snapshot)?.hash_id;
    Ok(KeyHasher::new(
        id.as_deref().unwrap_or(&snapshot.metadata.id),
    ))
}

/// What an erasure removed from the current version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewritten {
    /// Visible rows.
    pub rows_deleted: u64,
    /// Quarantined events.
    pub rejects_deleted: u64,
    /// The files that held the keys.
    pub files_rewritten: u64,
    /// Their size.
    pub bytes_rewritten: u64,
}

impl Erasures {
    /// Those of a version.
    ///
    /// # Errors
    /// `CORRUPT` if the domain is invalid.
    pub fn of(snapshot: &TableSnapshot) -> Result<Self> {
        snapshot.domain(DOMAIN)
    }

    /// The action that stores them.
    ///
    /// # Errors
    /// `INTERNAL`.
    pub fn action(&self) -> Result<Action> {
        DomainMetadata::of(DOMAIN, self).map(Action::Domain)
    }

    /// The same after an attempt that has rewritten files and the index, and whose history must now be deleted.
    #[must_use]
    pub fn restarted(self, attempt: AttemptId, rewritten: Rewritten) -> Self {
        Self {
            attempt: attempt.to_string(),
            start: None,
            earlier_start: self.last_start(),
            unfinished: Some(rewritten),
            kept_runs: BTreeSet::new(),
            ..self
        }
    }

    /// The start of the history after the last erasure that has one.
    #[must_use]
    pub fn last_start(&self) -> Option<HistoryStart> {
        self.start.or(self.earlier_start)
    }

    /// The next version for a reader of the feed that has come to `next`.
    #[must_use]
    pub fn resume_at(&self, next: u64) -> u64 {
        let skip = |next, start: HistoryStart| match (start.unchanged_from..=start.version)
            .contains(&next)
        {
            true => start.version + 1,
            false => next,
        };
        self.earlier_start
            .into_iter()
            .chain(self.start)
            .fold(next, skip)
    }
}

/// The erased keys of one version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub hasher: KeyHasher,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    other_hashers: Vec<KeyHasher>,
    #[serde(default)]
    pub alias_columns: BTreeSet<Vec<String>>,
    entries: BTreeMap<ErasedHash, Entry>,
    /// The entries that differ from the file.
    #[serde(skip)]
    changes: BTreeMap<ErasedHash, Entry>,
    #[serde(skip)]
    is_changed: bool,
    /// The keys that have returned since it was loaded.
    #[serde(skip)]
    returned: u64,
}

impl Ledger {
    pub(crate) async fn load(root: &TableRoot, snapshot: &TableSnapshot) -> Result<Self> {
        let erasures = Erasures::of(snapshot)?;
        let Some(path) = erasures.file else {
            return Ok(Self {
                hasher: key_hasher(snapshot)?,
                ..Self::default()
            });
        };
        let corrupt = || {
            Error::corrupt(format!(
                "state file {path}: expected the hashes of erased keys"
            ))
        };
        let mut entries = BTreeMap::new();
        for rows in read_rows(root, &path, None, RowSelection::All)
            .await?
            .collect()
            .await?
        {
            let hashes = rows
                .column_by_name("hash")
                .and_then(|own| own.as_binary_opt::<i32>());
            let texts = rows
                .column_by_name("entry")
                .and_then(|own| own.as_string_opt::<i32>());
            for (hash, text) in hashes
                .ok_or_else(corrupt)?
                .iter()
                .zip(texts.ok_or_else(corrupt)?)
            {
                let entry = serde_json::from_str(text.unwrap_or_default())
                    .map_err(|e| corrupt().with_source(e))?;
                entries.insert(
                    hash.and_then(ErasedHash::from_bytes).ok_or_else(corrupt)?,
                    entry,
                );
            }
        }
        let changes: BTreeMap<ErasedHash, Entry> = snapshot.domain(CHANGES_DOMAIN)?;
        entries.extend(changes.clone());
        Ok(Self {
            hasher: key_hasher(snapshot)?,
            other_hashers: erasures
                .other_hash_ids
                .iter()
                .map(|id| KeyHasher::new(id))
                .collect(),
            alias_columns: erasures.alias_columns,
            entries,
            changes,
            ..Self::default()
        })
    }

    /// None for a table without erasures, whose batches then do no more work.
    pub(crate) async fn load_if_any(
        root: &TableRoot,
        snapshot: &TableSnapshot,
    ) -> Result<Option<Self>> {
        match snapshot.domains.contains_key(DOMAIN) {
            true => Box::pin(Self::load(root, snapshot)).await.map(Some),
            false => Ok(None),
        }
    }

    /// Writes all entries. Returns the action that forgets the changes of batches.
    pub(crate) async fn write(&self, root: &TableRoot, path: &str) -> Result<DomainMetadata> {
        let hashes = BinaryArray::from_iter_values(self.entries.keys().map(|hash| hash.to_bytes()));
        let texts = self
            .entries
            .values()
            .map(|entry| serde_json::json!(entry).to_string());
        let columns: [(_, ArrayRef); 2] = [
            ("hash", Arc::new(hashes)),
            ("entry", Arc::new(StringArray::from_iter_values(texts))),
        ];
        let rows = RecordBatch::try_from_iter(columns);
        let rows =
            rows.map_err(|e| Error::internal("failed to encode the erased keys").with_source(e))?;
        write_file(root, path, &rows).await?;
        Ok(DomainMetadata::unset(CHANGES_DOMAIN))
    }

    /// The table's own hasher, and those of the keys that it has taken from further tables.
    pub(crate) fn hashers(&self) -> impl Iterator<Item = &KeyHasher> {
        std::iter::once(&self.hasher).chain(&self.other_hashers)
    }

    pub(crate) fn get(&self, hash: Option<ErasedHash>) -> Option<&Entry> {
        self.entries.get(&hash?)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (ErasedHash, &Entry)> {
        self.entries.iter().map(|(hash, entry)| (*hash, entry))
    }

    /// The entries without the aliases.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (ErasedHash, &Entry)> {
        self.entries().filter(|(_, entry)| !entry.is_alias)
    }

    /// Adds or changes an entry.
    pub(crate) fn change(&mut self, hash: ErasedHash, change: impl FnOnce(&mut Entry)) {
        let entry = self.entries.entry(hash).or_default();
        let had_returned = entry.has_returned;
        change(entry);
        self.returned += u64::from(entry.has_returned && !had_returned);
        self.changes.insert(hash, entry.clone());
        self.is_changed = true;
    }

    /// Whether a statement may insert a key.
    pub(crate) fn admit(&mut self, hash: Option<ErasedHash>) -> bool {
        let Some((hash, entry)) = hash
            .zip(self.get(hash))
            .filter(|(_, entry)| !entry.has_returned)
        else {
            return true;
        };
        let is_admitted = !entry.is_blocked && !entry.is_pending;
        if is_admitted {
            self.change(hash, |entry| entry.has_returned = true);
        }
        is_admitted
    }

    /// What a batch commits for its changes, and its warning.
    pub(crate) fn changes(&self) -> Result<(Option<DomainMetadata>, Option<Warning>)> {
        let domain = self
            .is_changed
            .then(|| DomainMetadata::of(CHANGES_DOMAIN, &self.changes));
        let message = "an erased key received a newer change, and is a new record now; to drop such changes, erase it \
             with --block";
        let warning = (self.returned > 0)
            .then(|| Warning::new(WarningCode::ErasedKeyReturned, message).times(self.returned));
        Ok((domain.transpose()?, warning))
    }
}

/// The warning for dropped rows that are not replays.
pub(crate) fn in_source(rows: u64) -> Warning {
    let message =
        "the source still has rows of erased keys, which were dropped; erase them there too";
    Warning::new(WarningCode::ErasedKeyInSource, message).times(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_of_the_feed_skips_only_versions_without_changes() {
        let erasures = Erasures {
            earlier_start: Some(HistoryStart {
                version: 4,
                unchanged_from: 3,
                time_ms: 0,
            }),
            start: Some(HistoryStart {
                version: 8,
                unchanged_from: 7,
                time_ms: 0,
            }),
            ..Erasures::default()
        };
        assert_eq!(
            [2, 3, 4, 5, 6, 7, 8, 9].map(|next| erasures.resume_at(next)),
            [2, 5, 5, 5, 6, 9, 9, 9]
        );
    }
}
