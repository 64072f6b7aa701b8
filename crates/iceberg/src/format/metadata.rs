//! The table metadata file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidegate_change::outcome::CommitOverhead;
use tidegate_change::{Error, Result, TableVersion};
use tidegate_delta::schema::FIELD_ID_MAX;

/// Key of the Delta version in a snapshot's summary.
pub(crate) const DELTA_VERSION: &str = "tidegate.delta-version";
/// Key of that version's commit time, which identifies the commit even if the Delta log was rolled back.
pub(crate) const DELTA_TIME: &str = "tidegate.delta-timestamp-ms";
/// Key of a snapshot without the delta-encoded integers of earlier releases.
pub(crate) const ORDINARY: &str = "tidegate.ordinary-files";
/// Key of a snapshot that is not the last of its publication.
pub(crate) const INTERMEDIATE: &str = "tidegate.intermediate";
/// Key of the bytes of the Puffin files and manifests that a v3 snapshot has written.
pub(crate) const WRITTEN_BYTES: &str = "tidegate.written-bytes";
/// Key of the number of its new Puffin files.
pub(crate) const ADDED_VECTORS: &str = "added-dvs";
/// Publications that a file lists at most. After an outage one has many snapshots, and streams need them all.
const PUBLICATIONS_MAX: usize = 100;
/// Snapshots that a file lists at most.
const SNAPSHOTS_MAX: usize = 1_000;

/// A version of the table spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    V2 = 2,
    V3 = 3,
}

impl Format {
    pub(crate) fn number(self) -> u8 {
        self as u8
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "struct", rename_all = "kebab-case")]
pub(crate) struct TableSchema {
    pub(crate) schema_id: u32,
    pub(crate) fields: Vec<Value>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Snapshot {
    pub(crate) snapshot_id: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parent_snapshot_id: Option<i64>,
    /// The number of the first metadata file that has the snapshot.
    pub(crate) sequence_number: u64,
    pub(crate) timestamp_ms: i64,
    pub(crate) manifest_list: String,
    pub(crate) schema_id: u32,
    /// In v3, the first row id that it has assigned, and their number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_row_id: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) added_rows: Option<u64>,
    /// A map of strings. It stays text, because a publication copies the summaries of all earlier snapshots.
    pub(crate) summary: Box<RawValue>,
}

impl Snapshot {
    pub(crate) fn delta_version(&self) -> Option<TableVersion> {
        Some(TableVersion(self.summarized(DELTA_VERSION)?.parse().ok()?))
    }

    pub(crate) fn delta_time_ms(&self) -> Option<i64> {
        self.summarized(DELTA_TIME)?.parse().ok()
    }

    fn count(&self, key: &str) -> Option<u64> {
        self.summarized(key)?.parse().ok()
    }

    fn is_intermediate(&self) -> bool {
        self.summary.get().contains(INTERMEDIATE)
    }

    fn summarized(&self, key: &str) -> Option<String> {
        let mut summary: BTreeMap<String, String> =
            serde_json::from_str(self.summary.get()).ok()?;
        summary.remove(key)
    }
}

/// The fields that vary; all others follow from them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct TableMetadata {
    pub(crate) table_uuid: String,
    pub(crate) location: String,
    pub(crate) schemas: Vec<TableSchema>,
    /// Oldest first. The last one is current.
    pub(crate) snapshots: Vec<Snapshot>,
    /// Set exactly in v3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_row_id: Option<u64>,
}

#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    derived: Value,
    #[serde(flatten)]
    stored: &'a TableMetadata,
}

impl TableMetadata {
    pub(crate) fn format(&self) -> Format {
        self.next_row_id.map_or(Format::V2, |_| Format::V3)
    }

    /// What the snapshots of the last publication have written. None in v2, whose deletes are written only once.
    pub(crate) fn last_overhead(&self) -> Option<CommitOverhead> {
        let (last, earlier) = self.snapshots.split_last()?;
        let stages = earlier.iter().rev().take_while(|own| own.is_intermediate());
        let total = |key| {
            stages
                .clone()
                .chain([last])
                .filter_map(|own| own.count(key))
                .sum()
        };
        self.next_row_id
            .map(|_| CommitOverhead::new(total(WRITTEN_BYTES), total(ADDED_VECTORS)))
    }

    /// The schema with these fields, under a new id unless a listed snapshot has it.
    pub(crate) fn schema_with(&self, fields: Vec<Value>) -> TableSchema {
        let known = self.schemas.iter().find(|own| own.fields == fields);
        let unused = self.schemas.iter().map(|own| own.schema_id + 1).max();
        let schema_id = known.map(|own| own.schema_id).or(unused).unwrap_or(0);
        TableSchema { schema_id, fields }
    }

    /// Makes a snapshot the current one.
    pub(crate) fn push(&mut self, snapshot: Snapshot, schema: TableSchema) {
        if !self.schemas.contains(&schema) {
            self.schemas.push(schema);
        }
        self.snapshots.push(snapshot);
        let latest = || self.snapshots.iter().rev();
        let mut publications = latest().filter(|own| !own.is_intermediate());
        let limits = [
            publications.nth(PUBLICATIONS_MAX - 1),
            latest().nth(SNAPSHOTS_MAX - 1),
        ];
        let oldest = limits
            .into_iter()
            .flatten()
            .map(|own| own.sequence_number)
            .max();
        self.expire_before(oldest.unwrap_or(0));
    }

    /// Removes the snapshots below a sequence number, and the schemas that only they had.
    pub(crate) fn expire_before(&mut self, sequence: u64) {
        self.snapshots.retain(|own| own.sequence_number >= sequence);
        let is_used = |id| self.snapshots.iter().any(|own| own.schema_id == id);
        self.schemas.retain(|schema| is_used(schema.schema_id));
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        let current = self.snapshots.last();
        let current = current.ok_or_else(|| Error::internal("Iceberg metadata has no snapshot"))?;
        let logged = |own: &Snapshot| json!({"snapshot-id": own.snapshot_id, "timestamp-ms": own.timestamp_ms});
        let mut derived = json!({
            "format-version": self.format().number(),
            "last-sequence-number": current.sequence_number,
            "last-updated-ms": current.timestamp_ms,
            // ClickHouse rejects files with greater ids, which hidden columns have.
            "last-column-id": FIELD_ID_MAX,
            "current-schema-id": current.schema_id,
            "partition-specs": [{"spec-id": 0, "fields": []}],
            "default-spec-id": 0,
            "last-partition-id": 999,
            "sort-orders": [{"order-id": 0, "fields": []}],
            "default-sort-order-id": 0,
            "properties": {
                // A catalog's purge must not delete the Delta table's files.
                "gc.enabled": "false",
            },
            "current-snapshot-id": current.snapshot_id,
            "refs": {"main": {"snapshot-id": current.snapshot_id, "type": "branch"}},
            "snapshot-log": self.snapshots.iter().map(logged).collect::<Vec<_>>(),
            "metadata-log": [],
        });
        // The vectorized reader of Iceberg 1.7 for Spark rejects delta-encoded integers.
        if self
            .snapshots
            .iter()
            .any(|snapshot| !snapshot.summary.get().contains(ORDINARY))
        {
            derived["properties"]["read.parquet.vectorization.enabled"] = "false".into();
        }
        let document = Document {
            derived,
            stored: self,
        };
        serde_json::to_vec(&document)
            .map_err(|e| Error::internal("failed to encode Iceberg metadata").with_source(e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The oldest listed snapshot after runs of final and of intermediate snapshots.
    fn oldest_after(runs: &[(usize, &str)]) -> u64 {
        let mut metadata = TableMetadata::default();
        let labels = runs
            .iter()
            .flat_map(|&(count, label)| std::iter::repeat_n(label, count));
        for (sequence_number, label) in (1..).zip(labels) {
            let snapshot = Snapshot {
                snapshot_id: 1,
                parent_snapshot_id: None,
                sequence_number,
                timestamp_ms: 0,
                manifest_list: String::new(),
                schema_id: 0,
                first_row_id: None,
                added_rows: None,
                summary: serde_json::value::to_raw_value(&json!({label: "true"})).unwrap(),
            };
            metadata.push(snapshot, metadata.schema_with(Vec::new()));
        }
        metadata.snapshots[0].sequence_number
    }

    #[test]
    fn a_long_catch_up_counts_as_one_publication() {
        assert_eq!(oldest_after(&[(101, ORDINARY)]), 2);
        assert_eq!(
            oldest_after(&[(100, ORDINARY), (300, INTERMEDIATE), (1, ORDINARY)]),
            2
        );
        assert_eq!(oldest_after(&[(1, ORDINARY), (1_001, INTERMEDIATE)]), 3);
    }
}
