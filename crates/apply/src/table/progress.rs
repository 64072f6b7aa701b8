//! What a commit says about the table beside its files: watermark, horizons, truncates, and the pointers
//! to hidden state, index and rejects.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::sequence::{SequenceBytes, SequenceEncoder};
use tidegate_change::{Digest, Error, Result, TableVersion, json};
use tidegate_decode::SourceState;
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};
use tidegate_index::{IndexManifest, KeySpan};

/// Domain of [`Progress`].
pub const PROGRESS: Domain = Domain::Progress;
/// Domain of the truncates of single source tables (R-X7): lists like [`Progress::truncates`], by source. It is separate
/// because it grows with the sources, and rarely changes.
pub(crate) const SOURCE_TRUNCATES: Domain = Domain::SourceTruncates;
/// Domain of the hidden state files.
pub const STATE: Domain = Domain::State;
/// Domain of the index runs.
pub const INDEX: Domain = Domain::Index;
/// Versions whose rejects files one domain names, so that a commit rewrites a bounded part of the list.
const REJECTS_VERSIONS: u64 = 64;

/// Table-wide numbers of the merge rules. Sequences are stored as JSON of the sequence's type.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Greatest sequence of any accepted event (R-W1).
    pub watermark: Value,
    /// The watermark from before a statement emptied the table, until the current one reaches it.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub former_watermark: Value,
    /// Truncates: the greatest with hard deletes, all with soft deletes (R-X3); ascending.
    pub truncates: Vec<Value>,
    /// Greatest sequence of a purged delete (R-G4).
    pub horizon: Value,
    /// Event times or commit times, if the table keeps them.
    #[serde(skip_serializing_if = "crate::table::timing::SourceTimes::is_empty")]
    pub times: crate::table::timing::SourceTimes,
    /// Tombstones that arrived before this moment, ms, are purged (R-G2).
    pub purged_before_ms: Option<i64>,
    /// What is known about the source's log (R-T6).
    #[serde(skip_serializing_if = "SourceState::is_empty")]
    pub source: SourceState,
    /// Whether a batch has had the warning `MANY_PARTITIONS`. Partitions cannot be removed, so it is not repeated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_warned_of_partitions: bool,
}

impl Progress {
    /// Returns the greatest sequence that the table has accepted, even if it was emptied since. An erasure drops the
    /// events up to it, so that a reload cannot bring an erased key back.
    #[must_use]
    pub fn highest_watermark(&self) -> &Value {
        if self.former_watermark.is_null() {
            &self.watermark
        } else {
            &self.former_watermark
        }
    }
}

/// The hidden state files of a version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StateManifest {
    /// Files, oldest first.
    pub files: Vec<StateFile>,
}

/// One file of tombstones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StateFile {
    /// Path below the table's root.
    pub path: String,
    /// Rows.
    pub rows: u64,
    /// Bytes.
    pub bytes: u64,
    /// First arrival of a deciding delete, ms.
    pub arrived_min_ms: i64,
    /// Last arrival of a deciding delete, ms.
    pub arrived_max_ms: i64,
    /// Bytes in memory of SCD 2 records, which repeat values and so compress far better than tombstones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decoded_bytes: Option<u64>,
    /// Covers all its keys. Only tables with key ranges record it; a file without it may hold any key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeySpan>,
}

impl StateFile {
    /// The size by which merges, which hold their files in memory, are planned.
    pub(crate) fn planned_bytes(&self) -> u64 {
        self.bytes.max(self.decoded_bytes.unwrap_or(0) / 4)
    }
}

/// Rejects files of some versions, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RejectsManifest {
    /// Paths below the table's root, with their rows.
    pub files: Vec<RejectsFile>,
}

/// One file of quarantined events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RejectsFile {
    /// Path below the table's root.
    pub path: String,
    /// Rows.
    pub rows: u64,
    /// The version whose batch brought them.
    pub version: u64,
    /// The clock of that batch, ms.
    pub arrived_ms: i64,
    /// The batch, so that it is known when the version's commit is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<String>,
    /// Its size in memory; older files lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decoded_bytes: Option<u64>,
    /// How many rounds of merging it has passed. A merged file has the version and clock of its last batch.
    #[serde(default)]
    pub level: u8,
    /// Whether it has changes of a stopped mirror table, which do not expire until they are replayed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_parked: bool,
}

/// What a commit does to the list of reject files. Vacuum deletes those that leave it.
#[derive(Debug, Default)]
pub(crate) struct RejectsChange {
    pub added: Vec<RejectsFile>,
    /// Paths. A file that is also added stays.
    pub removed: BTreeSet<String>,
    /// Files that arrived earlier expire.
    pub begin_ms: Option<i64>,
    /// The first version whose rejects have not been replayed.
    pub unreplayed: u64,
}

impl RejectsChange {
    pub(crate) fn expires(&self, file: &RejectsFile) -> bool {
        let is_awaited = file.has_parked && file.version >= self.unreplayed;
        !is_awaited && self.begin_ms.is_some_and(|begin| file.arrived_ms < begin)
    }
}

/// Changes what a domain says of the rejects that come with a version; a domain of anything else stays as it is.
///
/// # Errors
/// `CORRUPT` when the domain is not what it should be.
pub fn edit_rejects(
    domain: &mut DomainMetadata,
    version: TableVersion,
    change: impl Fn(&mut RejectsFile),
) -> Result<()> {
    if domain.removed || !Domain::Rejects.includes(&domain.domain) {
        return Ok(());
    }
    let mut manifest: RejectsManifest = domain.value()?;
    let files = manifest.files.iter_mut();
    files
        .filter(|file| file.version == version.0)
        .for_each(change);
    *domain = DomainMetadata::of(domain.name(), &manifest)?;
    Ok(())
}

/// The rejects files of a table, oldest first.
pub(crate) fn rejects_files(snapshot: &TableSnapshot) -> Result<Vec<RejectsFile>> {
    let mut files = Vec::new();
    for (_, domain) in rejects_domains(snapshot) {
        files.extend(snapshot.domain::<RejectsManifest>(domain)?.files);
    }
    Ok(files)
}

/// The domains that name rejects files with the first of their versions, in units of [`REJECTS_VERSIONS`].
fn rejects_domains(snapshot: &TableSnapshot) -> BTreeMap<u64, &str> {
    let domains = snapshot.domains.keys();
    domains
        .filter_map(|domain| {
            let number = domain.strip_prefix(Domain::Rejects.name())?.parse().ok()?;
            Some((number, domain.as_str()))
        })
        .collect()
}

/// Whether the reject files of the next version are the first in their domain.
pub(crate) fn starts_rejects_domain(snapshot: &TableSnapshot) -> bool {
    let number = snapshot.version.next().0 / REJECTS_VERSIONS;
    !snapshot.domains.contains_key(Domain::Rejects.shard(number))
}

/// The actions that change a table's list of reject files.
///
/// # Errors
/// `CORRUPT` if a domain is invalid.
pub(crate) fn rejects_actions(
    snapshot: &TableSnapshot,
    change: RejectsChange,
) -> Result<Vec<Action>> {
    let mut changed: BTreeMap<u64, RejectsManifest> = BTreeMap::new();
    for (number, domain) in rejects_domains(snapshot) {
        let mut manifest: RejectsManifest = snapshot.domain(domain)?;
        let count = manifest.files.len();
        let stays =
            |file: &RejectsFile| !change.expires(file) && !change.removed.contains(&file.path);
        manifest.files.retain(stays);
        if manifest.files.len() < count {
            changed.insert(number, manifest);
        } else if change.removed.is_empty() {
            // Only the oldest files expire.
            break;
        }
    }
    for file in change.added {
        let number = file.version / REJECTS_VERSIONS;
        let manifest = match changed.entry(number) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(snapshot.domain(Domain::Rejects.shard(number))?),
        };
        let position = manifest
            .files
            .partition_point(|own| own.version <= file.version);
        manifest.files.insert(position, file);
    }
    let action = |(number, manifest): (u64, RejectsManifest)| {
        let domain = Domain::Rejects.shard(number);
        if manifest.files.is_empty() {
            return Ok(Action::Domain(DomainMetadata::unset(domain)));
        }
        DomainMetadata::of(domain, &manifest).map(Action::Domain)
    };
    changed.into_iter().map(action).collect()
}

/// How large the key index of a version is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexSize {
    /// Bytes of all runs.
    pub bytes: u64,
    /// Entries that point to remembered deletes; a newer run may know better of some.
    pub tombstones: u64,
}

impl IndexSize {
    /// The size of a version's index; nothing where it has none.
    #[must_use]
    pub fn of(snapshot: &TableSnapshot) -> Self {
        let manifest = index_of(snapshot);
        Self {
            bytes: manifest.bytes(),
            tombstones: manifest.runs.iter().map(|run| run.tombstones).sum(),
        }
    }
}

/// The index of a version. One that is missing or unreadable has the table's seed, with which it is rebuilt.
pub(crate) fn index_of(snapshot: &TableSnapshot) -> IndexManifest {
    let seed = index_seed(&snapshot.metadata.id);
    match snapshot.domains.get(INDEX) {
        Some(text) => IndexManifest::stored(text, seed),
        None => IndexManifest::with_seed(seed),
    }
}

/// Comparable bytes of a stored sequence; None for null.
///
/// # Errors
/// `CORRUPT` when the JSON is no sequence of the table.
pub fn sequence_from_json(
    encoder: &SequenceEncoder,
    value: &Value,
) -> Result<Option<SequenceBytes>> {
    if value.is_null() {
        return Ok(None);
    }
    let array = json::scalar(encoder.data_type(), value).map_err(|e| {
        Error::corrupt("a stored sequence does not match the table's sequence type").with_source(e)
    })?;
    let rows = encoder.encode(&array)?;
    Ok(Some(SequenceBytes::from_row(rows.row(0))))
}

/// The stored form of a sequence.
///
/// # Errors
/// `INTERNAL` when the bytes are of another type.
pub fn sequence_to_json(encoder: &SequenceEncoder, bytes: Option<&SequenceBytes>) -> Result<Value> {
    match bytes {
        None => Ok(Value::Null),
        Some(bytes) => json::value_at(&encoder.decode_bytes([Some(bytes)])?, 0),
    }
}

/// The seed of a table's index hashes: nobody who chooses keys knows the random table id in advance.
pub(crate) fn index_seed(table_id: &str) -> u64 {
    let digest = Digest::of(table_id.as_bytes());
    let mut seed = [0; 8];
    seed.copy_from_slice(digest.0.get(..8).unwrap_or(&[0; 8]));
    u64::from_le_bytes(seed)
}

#[cfg(test)]
mod tests {
    use tidegate_change::TableVersion;
    use tidegate_change::spec::{ResolvedSpec, TableSpec};
    use tidegate_delta::TableDefinition;

    use super::*;

    const DAY_MS: i64 = 24 * 3_600_000;

    fn table() -> TableSnapshot {
        let spec = "name: t\nkeys: [id]\nsequence_by: seq\nschema:\n  - {name: id, type: long}\n  - {name: seq, type: long}\n";
        let spec = ResolvedSpec::declared(TableSpec::from_yaml(spec).unwrap());
        let definition = TableDefinition::create(&spec, "t", 0).unwrap();
        TableSnapshot::first(&definition.actions()).unwrap()
    }

    /// The next version, which brings a file of rejects; and the bytes that its commit says of the list.
    fn quarantine(table: &TableSnapshot, now_ms: i64) -> (TableSnapshot, usize) {
        let version = table.version.next();
        let file = RejectsFile {
            path: format!("_tidegate/rejects/{version}.parquet"),
            rows: 1,
            version: version.0,
            arrived_ms: now_ms,
            ..RejectsFile::default()
        };
        let change = RejectsChange {
            added: vec![file],
            begin_ms: Some(now_ms - 30 * DAY_MS),
            ..RejectsChange::default()
        };
        let actions = rejects_actions(table, change).unwrap();
        let bytes = actions.iter().map(|action| match action {
            Action::Domain(domain) => domain.configuration.len(),
            _ => 0,
        });
        let bytes = bytes.sum();
        (table.advance(version, &actions).unwrap(), bytes)
    }

    #[test]
    fn a_long_list_of_rejects_is_not_written_again_and_old_ones_leave_it() {
        let mut table = table();
        let mut bytes_max = 0;
        for _ in 0..1_000 {
            let (next, bytes) = quarantine(&table, DAY_MS);
            (table, bytes_max) = (next, bytes_max.max(bytes));
        }
        assert!(bytes_max < 8_192, "{bytes_max}");
        let versions = |table: &TableSnapshot| -> Vec<u64> {
            let files = rejects_files(table).unwrap();
            files.iter().map(|file| file.version).collect()
        };
        assert_eq!(versions(&table), (1..=1_000).collect::<Vec<_>>());
        let (table, _) = quarantine(&table, 29 * DAY_MS);
        assert_eq!(versions(&table).len(), 1_001);
        let (table, _) = quarantine(&table, 32 * DAY_MS);
        assert_eq!(table.version, TableVersion(1_002));
        assert_eq!(versions(&table), [1_001, 1_002]);
    }
}
