//! What `list`, `describe` and `history` show.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;
use tidegate_apply::progress::IndexSize;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::stop::{StopRecord, TableStop};
use tidegate_change::usage::StorageUsage;
use tidegate_change::view::ViewStatus;
use tidegate_change::{BatchId, Error, LastingWarning, LastingWarnings, Result, TableVersion};
use tidegate_cluster::coordinator::RefreshMetrics;
use tidegate_cluster::coordinator::answer::files_of;
use tidegate_cluster::coordinator::stop_record;
use tidegate_cluster::format::PROTOCOL;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::log::HistoryEntry;
use tidegate_delta::names::FileLevel;

use super::key_ranges::KeyRangeInfo;
use crate::lineage::LineageEdge;

/// Domain whose field `watermark` holds the table's.
const PROGRESS_DOMAIN: &str = "tidegate.progress";

/// A table in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TableListing {
    /// The name.
    pub name: String,
    /// Where it lies.
    pub location: String,
    /// The newest version.
    pub version: TableVersion,
}

/// A table in full.
#[derive(Clone, Debug, Serialize)]
pub struct TableDescription {
    /// The name.
    pub name: String,
    /// The id.
    pub id: String,
    /// Where it lies.
    pub location: String,
    /// The newest version.
    pub version: TableVersion,
    /// Greatest sequence of any accepted event.
    pub watermark: Value,
    /// The next offset by `topic/partition`.
    pub offsets: BTreeMap<String, i64>,
    /// Visible rows.
    pub rows: u64,
    /// Live data files.
    pub files: u64,
    /// Bytes of the live data files.
    pub bytes: u64,
    /// What upkeep has to do with.
    #[serde(flatten)]
    pub condition: TableCondition,
    /// The space that it takes. It needs a listing, so a `StorageMeter` provides it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageUsage>,
    /// The Iceberg publication of a table with `iceberg: true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iceberg: Option<tidegate_iceberg::Status>,
    /// Its entries in catalogs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub catalogs: Vec<tidegate_iceberg::CatalogStatus>,
    /// The state of a materialized view. It depends on other tables, so a `ViewSurvey` provides it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub view: Option<ViewStatus>,
    /// The tables that it is derived from. They depend on the caller, so `Reader::upstream` provides them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lineage: Vec<LineageEdge>,
    /// The ranges of a divided table. They depend on the caller, so only `Reader::describe_for` provides them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_ranges: Vec<KeyRangeInfo>,
    /// What keeps batches from committing. [`Self::add_pipeline_stops`] adds the errors of pipelines.
    pub stops: Vec<TableStop>,
    /// The table's own record of its stops, which also tells whether those errors have been accepted.
    #[serde(skip)]
    pub stop_record: StopRecord,
    /// Warnings that have not been acknowledged, oldest first.
    pub warnings: Vec<LastingWarning>,
    /// The spec with everything that the first batches fixed.
    pub spec: ResolvedSpec,
}

/// What reading and writing a table costs more than it must.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TableCondition {
    /// Deleted rows among all that the live data files hold, from 0 to 1.
    pub dead_fraction: f64,
    /// Live data files by level: `l0` as batches wrote them, `l1` merged once, `l2` of one range of keys, and
    /// `other` of other engines.
    pub files_by_level: BTreeMap<String, u64>,
    /// Bytes of the key index.
    pub index_bytes: u64,
    /// Bytes of the key index for each row and remembered delete.
    pub index_bytes_per_key: f64,
    /// Remembered deletes.
    pub tombstones: u64,
    /// Remembered deletes for each row.
    pub tombstones_per_row: f64,
    /// Bytes of the log behind its newest checkpoint.
    pub log_bytes: u64,
}

impl TableCondition {
    fn of(snapshot: &TableSnapshot, (rows, dead): (u64, u64), log_bytes: u64) -> Result<Self> {
        let index = IndexSize::of(snapshot);
        let mut files_by_level = BTreeMap::new();
        for file in snapshot.files.iter() {
            let level = FileLevel::of(&file.relative_path()?).map_or("other", FileLevel::as_str);
            *files_by_level.entry(level.to_owned()).or_default() += 1;
        }
        Ok(Self {
            dead_fraction: ratio(dead, rows + dead),
            files_by_level,
            index_bytes: index.bytes,
            index_bytes_per_key: ratio(index.bytes, rows + index.tombstones),
            tombstones: index.tombstones,
            tombstones_per_row: ratio(index.tombstones, rows),
            log_bytes,
        })
    }
}

/// A quotient for people, in thousandths; 0 where there is nothing to divide by.
fn ratio(part: u64, whole: u64) -> f64 {
    match whole {
        0 => 0.0,
        _ => (part as f64 / whole as f64 * 1_000.0).round() / 1_000.0,
    }
}

/// A version in a history.
#[derive(Clone, Debug, Serialize)]
pub struct HistoryLine {
    /// The version.
    pub version: TableVersion,
    /// Commit time, milliseconds.
    pub timestamp_ms: i64,
    /// What was done.
    pub operation: String,
    /// The batch, for a version that holds one.
    pub batch_id: Option<BatchId>,
    /// Watermark after the batch.
    pub watermark: Value,
    /// Rows that appeared.
    pub inserted: Option<u64>,
    /// Rows whose visible values changed.
    pub updated: Option<u64>,
    /// Rows that disappeared.
    pub deleted: Option<u64>,
    /// Data files that the version added.
    pub files_added: Option<u64>,
    /// Data files that the version removed.
    pub files_removed: Option<u64>,
    /// Bytes written.
    pub bytes_written: Option<u64>,
    /// Set for the refresh of a materialized view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refresh: Option<RefreshMetrics>,
}

impl HistoryLine {
    /// The line of a version.
    ///
    /// # Errors
    /// `CORRUPT` when the result that it stores cannot be read.
    pub fn of(entry: HistoryEntry) -> Result<Self> {
        let result = entry.info.batch_result();
        let result = result.map_err(|e| e.context(format!("version {}", entry.version)))?;
        let files = files_of(&entry.info);
        let counters = result.as_ref().map(|result| result.counters);
        Ok(Self {
            refresh: RefreshMetrics::of(&entry.info),
            version: entry.version,
            timestamp_ms: entry.timestamp_ms,
            operation: entry.info.operation.unwrap_or_default(),
            watermark: result
                .as_ref()
                .map(|result| result.watermark.clone())
                .unwrap_or_default(),
            batch_id: result.map(|result| result.batch_id),
            inserted: counters.map(|counters| counters.inserted),
            updated: counters.map(|counters| counters.updated),
            deleted: counters.map(|counters| counters.deleted),
            files_added: files.map(|files| files.0),
            files_removed: files.map(|files| files.1),
            bytes_written: counters.map(|counters| counters.bytes_written),
        })
    }
}

impl TableDescription {
    /// The description of a snapshot; `log_bytes` lie behind the newest checkpoint.
    ///
    /// # Errors
    /// `CORRUPT` when the table's own state or statistics cannot be read.
    pub fn of(
        name: &str,
        location: String,
        snapshot: &TableSnapshot,
        log_bytes: u64,
    ) -> Result<Self> {
        let (mut rows, mut dead, mut bytes) = (0_u64, 0_u64, 0_u64);
        for file in snapshot.files.iter() {
            rows += file.num_records()?.saturating_sub(file.deleted_count());
            dead += file.deleted_count();
            bytes += u64::try_from(file.size).unwrap_or_default();
        }
        let stop_record = stop_record(snapshot, PROTOCOL)?;
        Ok(Self {
            stops: stop_record.shown(Vec::new()),
            stop_record,
            name: name.to_owned(),
            id: snapshot.metadata.id.clone(),
            location,
            version: snapshot.version,
            watermark: watermark_of(snapshot)?,
            offsets: offsets_of(snapshot),
            rows,
            files: snapshot.files.len() as u64,
            bytes,
            condition: TableCondition::of(snapshot, (rows, dead), log_bytes)?,
            iceberg: None,
            catalogs: Vec::new(),
            view: None,
            storage: None,
            lineage: Vec::new(),
            key_ranges: Vec::new(),
            warnings: snapshot
                .domain::<LastingWarnings>(LastingWarnings::DOMAIN)?
                .into_vec(),
            spec: resolved_spec(name, snapshot)?,
        })
    }

    /// Adds the errors that keep pipelines from writing the table.
    pub fn add_pipeline_stops(&mut self, stops: Vec<TableStop>) {
        self.stops = self.stop_record.shown(stops);
    }
}

/// Source offsets, without pipelines' internal positions and those that a restore removed.
fn offsets_of(snapshot: &TableSnapshot) -> BTreeMap<String, i64> {
    let prefix = format!("{}/", snapshot.metadata.id);
    snapshot
        .transactions
        .iter()
        .filter_map(|(app, txn)| Some((app.strip_prefix(&prefix)?.to_owned(), txn.version)))
        .filter(|(name, next)| {
            *next >= 0 && !name.starts_with(tidegate_cluster::metadata::PIPELINE_PREFIX)
        })
        .collect()
}

/// The spec that a version of a table stores.
///
/// # Errors
/// If the version has no valid spec.
pub fn resolved_spec(name: &str, snapshot: &TableSnapshot) -> Result<ResolvedSpec> {
    let text = snapshot.domains.get(SPEC_DOMAIN).ok_or_else(|| {
        Error::corrupt(format!(
            "table {name}: version {} has no spec",
            snapshot.version
        ))
    })?;
    serde_json::from_str(text)
        .map_err(|e| Error::corrupt(format!("table {name}: invalid stored spec")).with_source(e))
}

fn watermark_of(snapshot: &TableSnapshot) -> Result<Value> {
    let Some(text) = snapshot.domains.get(PROGRESS_DOMAIN) else {
        return Ok(Value::Null);
    };
    let progress: Value = serde_json::from_str(text).map_err(|e| {
        Error::corrupt(format!("failed to parse domain {PROGRESS_DOMAIN}")).with_source(e)
    })?;
    Ok(progress.get("watermark").cloned().unwrap_or_default())
}
