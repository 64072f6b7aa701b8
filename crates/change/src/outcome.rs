//! Ids, versions and the result of a batch.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Error, Result, Warning};

/// A version of a table: the number of its commit in the Delta log.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default,
)]
#[serde(transparent)]
pub struct TableVersion(pub u64);

impl TableVersion {
    /// The version after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for TableVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Random id of a metadata directory; its attempts never meet those of another directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WriterId(pub u32);

impl fmt::Display for WriterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// One try to apply a batch: the writer and the log index of its `OpenAttempt`.
///
/// It is part of the name of every file that the try writes: `<writer>-<attempt>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    /// The metadata directory.
    pub writer: WriterId,
    /// The log index.
    pub index: u64,
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.writer, self.index)
    }
}

/// The id of a batch, chosen by the submitter or derived from the content.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BatchId(pub String);

impl fmt::Display for BatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A BLAKE3 digest, as hex in text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// The digest of some bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// The digest as 64 hex digits.
    #[must_use]
    pub fn to_hex(self) -> String {
        blake3::Hash::from_bytes(self.0).to_hex().to_string()
    }

    /// The digest that these 64 hex digits write.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        blake3::Hash::from_hex(text)
            .ok()
            .map(|hash| Self(*hash.as_bytes()))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_hex())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_hex())
    }
}

impl Serialize for Digest {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_hex())
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::from_hex(&text).ok_or_else(|| serde::de::Error::custom("not a BLAKE3 digest"))
    }
}

/// What a batch did, counted. The comments are the definitions in `docs/reference/commands.md`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Counters {
    /// Upserts, deletes and truncates read for this table, including quarantined ones.
    pub events: u64,
    /// Rows inserted, by net change.
    pub inserted: u64,
    /// Rows updated, by net change. With `change_data_feed: inferred`, it can include rows replaced by equal values.
    pub updated: u64,
    /// Rows deleted, by net change.
    pub deleted: u64,
    /// Rows that had events, but no net change.
    pub unchanged: u64,
    /// Events older than their key's state before the batch.
    pub late: u64,
    /// Events identical to another event or to the stored state.
    pub duplicates: u64,
    /// Events that lost to a different event with the same key and sequence.
    pub ties: u64,
    /// Truncates skipped under `on_truncate: ignore`, and deletes under `mode: insert_only`.
    pub ignored: u64,
    /// Unavailable values of key changes that cannot be determined.
    pub unresolved: u64,
    /// Declared fields missing from JSON events.
    pub absent: u64,
    /// Values that Delta cannot represent.
    pub unrepresentable: u64,
    /// Events written to the rejects.
    pub quarantined: u64,
    /// Data files added.
    pub files_written: u64,
    /// Data files that lost rows.
    pub files_touched: u64,
    /// Bytes of all files written.
    pub bytes_written: u64,
}

impl Counters {
    /// Adds another part's counts.
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.inserted += other.inserted;
        self.updated += other.updated;
        self.deleted += other.deleted;
        self.unchanged += other.unchanged;
        self.late += other.late;
        self.duplicates += other.duplicates;
        self.ties += other.ties;
        self.ignored += other.ignored;
        self.unresolved += other.unresolved;
        self.absent += other.absent;
        self.unrepresentable += other.unrepresentable;
        self.quarantined += other.quarantined;
        self.files_written += other.files_written;
        self.files_touched += other.files_touched;
        self.bytes_written += other.bytes_written;
    }
}

/// The rows that one expectation tested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExpectationCounts {
    /// Rows that satisfied it.
    pub passed: u64,
    /// Rows that violated it.
    pub failed: u64,
}

impl ExpectationCounts {
    /// Adds another part's counts.
    pub fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
    }

    /// Adds the counts of `other` to those of the same rules in `report`.
    pub fn add_all(report: &mut ExpectationReport, other: &ExpectationReport) {
        for (rule, counts) in other {
            report.entry(rule.clone()).or_default().add(*counts);
        }
    }
}

/// Counts by the name of the expectation.
pub type ExpectationReport = BTreeMap<String, ExpectationCounts>;

/// The answer to a batch. Apart from `repeated`, it is the same for every retry of the same batch id.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct BatchResult {
    /// The table's name.
    pub table: String,
    /// The batch's id.
    #[schemars(with = "String")]
    pub batch_id: BatchId,
    /// The version that holds the batch.
    #[schemars(with = "u64")]
    pub version: TableVersion,
    /// Whether an earlier submission committed the batch. This one then changed nothing, and the other fields describe that commit.
    pub repeated: bool,
    /// The highest sequence that the table has accepted (R-W1); null before the first event.
    pub watermark: Value,
    /// Next offset by `topic/partition`, as found in records or sent by the submitter.
    pub offsets: BTreeMap<String, i64>,
    /// The counts.
    #[serde(flatten)]
    pub counters: Counters,
    /// Records other than row events, such as heartbeats, by class.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other: BTreeMap<String, u64>,
    /// Rows that `passed` and `failed` each expectation, if the table has any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub expectations: ExpectationReport,
    /// The duration of the batch.
    pub seconds: f64,
    /// Warnings, which the command line also prints on stderr.
    #[schemars(with = "Vec<Value>")]
    pub warnings: Vec<Warning>,
    /// Known only to the process that wrote the commit, and zero elsewhere.
    #[serde(skip)]
    pub overhead: CommitOverhead,
}

/// Two results are equal if they describe the same commit, so a retry's result equals the original one.
impl PartialEq for BatchResult {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            table,
            batch_id,
            version,
            repeated: _,
            watermark,
            offsets,
            counters,
            other: other_records,
            expectations,
            seconds,
            warnings,
            overhead: _,
        } = self;
        *table == other.table
            && *batch_id == other.batch_id
            && *version == other.version
            && *watermark == other.watermark
            && *offsets == other.offsets
            && *counters == other.counters
            && *other_records == other.other
            && *expectations == other.expectations
            && *seconds == other.seconds
            && *warnings == other.warnings
    }
}

/// The part of a commit's cost that fewer, larger commits would save.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct CommitOverhead {
    /// The size of its deletion vectors and its log entry.
    pub bytes: u64,
    /// The objects that it wrote.
    pub objects: u64,
    /// An estimate of the bytes that it downloaded to read the rows that it replaced.
    pub downloaded_bytes: u64,
}

impl CommitOverhead {
    /// A PUT costs as much as retaining this many bytes.
    pub const BYTES_PER_OBJECT: u64 = 1_000_000;
    /// On S3, with seven days of retention, 4 MB a second cost about $56 a month.
    const BYTES_PER_MS: u64 = 4_000;
    /// Downloads are not retained, so they cost only their requests and bandwidth.
    const DOWNLOADED_BYTES_PER_MS: u64 = 40_000;

    /// The interval at which such commits have an acceptable cost.
    #[must_use]
    pub fn paced_interval(self) -> std::time::Duration {
        let written = self.bytes + self.objects * Self::BYTES_PER_OBJECT;
        std::time::Duration::from_millis(
            written / Self::BYTES_PER_MS + self.downloaded_bytes / Self::DOWNLOADED_BYTES_PER_MS,
        )
    }

    /// The overhead of a commit with these measurements.
    #[must_use]
    pub fn new(bytes: u64, objects: u64) -> Self {
        Self {
            bytes,
            objects,
            downloaded_bytes: 0,
        }
    }
}

/// The members of a stored result that stand beside its counters.
#[derive(Deserialize)]
struct StoredResult {
    table: String,
    batch_id: BatchId,
    version: TableVersion,
    #[serde(default)]
    repeated: bool,
    #[serde(default)]
    watermark: Value,
    #[serde(default)]
    offsets: BTreeMap<String, i64>,
    #[serde(default)]
    other: BTreeMap<String, u64>,
    #[serde(default)]
    expectations: ExpectationReport,
    #[serde(default)]
    seconds: f64,
    #[serde(default)]
    warnings: Vec<Warning>,
}

impl BatchResult {
    /// Returns this result as the response to a later submission of its batch.
    #[must_use]
    pub fn into_repeated(self) -> Self {
        Self {
            repeated: true,
            ..self
        }
    }

    /// The result that this JSON holds. Counters that it lacks are 0: an older writer did not know them.
    ///
    /// # Errors
    /// `CORRUPT` when it is no result.
    pub fn from_json(json: &Value) -> Result<Self> {
        // Apart: numbers of any precision do not pass through a flattened struct.
        let damaged = |e| Error::corrupt("the stored result of a batch").with_source(e);
        let stored = StoredResult::deserialize(json).map_err(damaged)?;
        let counters = Counters::deserialize(json).map_err(damaged)?;
        Ok(Self {
            table: stored.table,
            batch_id: stored.batch_id,
            version: stored.version,
            repeated: stored.repeated,
            watermark: stored.watermark,
            offsets: stored.offsets,
            counters,
            other: stored.other,
            expectations: stored.expectations,
            seconds: stored.seconds,
            warnings: stored.warnings,
            overhead: CommitOverhead::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WarningCode;

    #[test]
    fn a_result_comes_back_from_its_json() {
        let result = BatchResult {
            table: "t".into(),
            batch_id: BatchId("b".into()),
            version: TableVersion(7),
            repeated: true,
            watermark: serde_json::json!({"lsn": 9_007_199_254_740_993_i64}),
            offsets: BTreeMap::from([("orders/0".into(), 12)]),
            counters: Counters {
                events: 3,
                bytes_written: u64::MAX,
                ..Counters::default()
            },
            other: BTreeMap::from([("heartbeat".into(), 1)]),
            expectations: [(
                "positive".into(),
                ExpectationCounts {
                    passed: 2,
                    failed: 1,
                },
            )]
            .into(),
            seconds: 0.25,
            overhead: CommitOverhead::new(900, 4),
            warnings: vec![Warning::new(WarningCode::Ties, "text").at("a.csv line 2")],
        };
        let text = serde_json::to_string(&result).unwrap();
        let json: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(BatchResult::from_json(&json).unwrap(), result);
        assert!(BatchResult::from_json(&json).unwrap().repeated);
        let damaged = serde_json::json!({"table": "t", "batch_id": "b", "version": "seven"});
        assert_eq!(
            BatchResult::from_json(&damaged).unwrap_err().code(),
            crate::Code::Corrupt
        );
    }
}
