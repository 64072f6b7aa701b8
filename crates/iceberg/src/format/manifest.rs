//! Manifests and manifest lists.

use apache_avro::types::Value;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tidegate_change::{Error, Result};

use super::avro::{
    self, extended, long, map, map_type, option, optional, record, record_type, required, some,
};
use super::bounds::ColumnStats;
use super::metadata::{Format, TableSchema};
use super::puffin::Blob;

/// What the files of a manifest hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    Data = 0,
    Deletes = 1,
}

/// What the manifest's snapshot did with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryStatus {
    Existing = 0,
    Added = 1,
    Deleted = 2,
}

/// The snapshot that added a file or manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) sequence: u64,
    pub(crate) snapshot_id: i64,
}

/// A file in a manifest.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) status: EntryStatus,
    pub(crate) origin: Origin,
    pub(crate) url: String,
    /// Deleted rows included.
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    pub(crate) columns: Vec<ColumnStats>,
    /// Of a data file in v3. Without one, it inherits the next id of its manifest.
    pub(crate) first_row_id: Option<u64>,
    /// Of a Puffin file: the URL of its data file, and the place of its vector.
    pub(crate) vector: Option<(String, Blob)>,
}

/// A manifest in a manifest list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) url: String,
    bytes: u64,
    content: Content,
    origin: Origin,
    min_sequence: u64,
    /// Files and rows that are existing, added and deleted.
    counts: [(u32, u64); 3],
    /// Set for the data manifests of v3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_row_id: Option<u64>,
}

impl Manifest {
    /// A manifest of the snapshot `origin`, and its bytes.
    pub(crate) fn encode(
        url: String,
        (format, content, origin): (Format, Content, Origin),
        schema: &TableSchema,
        entries: &[Entry],
    ) -> Result<(Self, Vec<u8>)> {
        let kind = match content {
            Content::Data => "data",
            Content::Deletes => "deletes",
        };
        let metadata = [
            ("schema", json!(schema).to_string()),
            ("schema-id", schema.schema_id.to_string()),
            ("partition-spec", "[]".into()),
            ("partition-spec-id", "0".into()),
            ("format-version", format.number().to_string()),
            ("content", kind.into()),
        ];
        let records = entries
            .iter()
            .map(|entry| entry.record(format, content, origin));
        let bytes = avro::encode(&entry_type(format), &metadata, records)?;
        let count = |status| {
            let own = entries.iter().filter(|entry| entry.status == status);
            own.fold((0, 0), |(files, rows), entry| {
                (files + 1, rows + entry.rows)
            })
        };
        let live = entries
            .iter()
            .filter(|own| own.status != EntryStatus::Deleted);
        let oldest = live.map(|entry| entry.origin.sequence).min();
        let manifest = Self {
            url,
            bytes: bytes.len() as u64,
            content,
            origin,
            min_sequence: oldest.unwrap_or(origin.sequence),
            counts: [
                EntryStatus::Existing,
                EntryStatus::Added,
                EntryStatus::Deleted,
            ]
            .map(count),
            first_row_id: None,
        };
        Ok((manifest, bytes))
    }

    fn record(&self, format: Format) -> Value {
        let [existing, added, deleted] = self.counts;
        let files = |(files, _): (u32, u64)| Value::Int(i32::try_from(files).unwrap_or(i32::MAX));
        let manifest = record([
            ("manifest_path", Value::String(self.url.clone())),
            ("manifest_length", long(self.bytes)),
            ("partition_spec_id", Value::Int(0)),
            ("content", Value::Int(self.content as i32)),
            ("sequence_number", long(self.origin.sequence)),
            ("min_sequence_number", long(self.min_sequence)),
            ("added_snapshot_id", Value::Long(self.origin.snapshot_id)),
            ("added_files_count", files(added)),
            ("existing_files_count", files(existing)),
            ("deleted_files_count", files(deleted)),
            ("added_rows_count", long(added.1)),
            ("existing_rows_count", long(existing.1)),
            ("deleted_rows_count", long(deleted.1)),
            ("partitions", some(Value::Array(Vec::new()))),
        ]);
        match format {
            Format::V2 => manifest,
            Format::V3 => extended(
                manifest,
                [("first_row_id", option(self.first_row_id.map(long)))],
            ),
        }
    }
}

impl Entry {
    fn record(&self, format: Format, content: Content, manifest: Origin) -> Value {
        let of_columns = |value: &dyn Fn(&ColumnStats) -> Option<Value>| {
            map(self
                .columns
                .iter()
                .filter_map(|own| Some((own.field_id, value(own)?))))
        };
        let file_format = self.vector.as_ref().map_or("PARQUET", |_| "PUFFIN");
        let mut file = record([
            ("content", Value::Int(content as i32)),
            ("file_path", Value::String(self.url.clone())),
            ("file_format", Value::String(file_format.into())),
            ("partition", record([])),
            ("record_count", long(self.rows)),
            ("file_size_in_bytes", long(self.bytes)),
            ("value_counts", of_columns(&|_| Some(long(self.rows)))),
            ("null_value_counts", of_columns(&|own| own.nulls.map(long))),
            (
                "lower_bounds",
                of_columns(&|own| own.lower.clone().map(Value::Bytes)),
            ),
            (
                "upper_bounds",
                of_columns(&|own| own.upper.clone().map(Value::Bytes)),
            ),
        ]);
        if format == Format::V3 {
            let (url, blob) = self.vector.clone().unzip();
            let fields = [
                ("first_row_id", option(self.first_row_id.map(long))),
                ("referenced_data_file", option(url.map(Value::String))),
                ("content_offset", option(blob.map(|own| long(own.offset)))),
                (
                    "content_size_in_bytes",
                    option(blob.map(|own| long(own.length))),
                ),
            ];
            file = extended(file, fields);
        }
        let snapshot_id = match self.status {
            EntryStatus::Deleted => manifest.snapshot_id,
            EntryStatus::Added | EntryStatus::Existing => self.origin.snapshot_id,
        };
        record([
            ("status", Value::Int(self.status as i32)),
            ("snapshot_id", some(Value::Long(snapshot_id))),
            ("sequence_number", some(long(self.origin.sequence))),
            ("file_sequence_number", some(long(self.origin.sequence))),
            ("data_file", file),
        ])
    }
}

fn entry_type(format: Format) -> Json {
    let mut file = vec![
        required("content", 134, "int"),
        required("file_path", 100, "string"),
        required("file_format", 101, "string"),
        required("partition", 102, record_type("r102", &[])),
        required("record_count", 103, "long"),
        required("file_size_in_bytes", 104, "long"),
        optional("value_counts", 109, map_type(119, "long")),
        optional("null_value_counts", 110, map_type(121, "long")),
        optional("lower_bounds", 125, map_type(126, "bytes")),
        optional("upper_bounds", 128, map_type(129, "bytes")),
    ];
    if format == Format::V3 {
        file.extend([
            optional("first_row_id", 142, "long"),
            optional("referenced_data_file", 143, "string"),
            optional("content_offset", 144, "long"),
            optional("content_size_in_bytes", 145, "long"),
        ]);
    }
    let entry = [
        required("status", 0, "int"),
        optional("snapshot_id", 1, "long"),
        optional("sequence_number", 3, "long"),
        optional("file_sequence_number", 4, "long"),
        required("data_file", 2, record_type("r2", &file)),
    ];
    record_type("manifest_entry", &entry)
}

fn manifest_type(format: Format) -> Json {
    let summary = [
        required("contains_null", 509, "boolean"),
        optional("contains_nan", 518, "boolean"),
        optional("lower_bound", 510, "bytes"),
        optional("upper_bound", 511, "bytes"),
    ];
    let summaries =
        json!({"type": "array", "element-id": 508, "items": record_type("r508", &summary)});
    let mut manifest = vec![
        required("manifest_path", 500, "string"),
        required("manifest_length", 501, "long"),
        required("partition_spec_id", 502, "int"),
        required("content", 517, "int"),
        required("sequence_number", 515, "long"),
        required("min_sequence_number", 516, "long"),
        required("added_snapshot_id", 503, "long"),
        required("added_files_count", 504, "int"),
        required("existing_files_count", 505, "int"),
        required("deleted_files_count", 506, "int"),
        required("added_rows_count", 512, "long"),
        required("existing_rows_count", 513, "long"),
        required("deleted_rows_count", 514, "long"),
        optional("partitions", 507, summaries),
    ];
    if format == Format::V3 {
        manifest.push(optional("first_row_id", 520, "long"));
    }
    record_type("manifest_file", &manifest)
}

/// The manifest list of a snapshot, which has a `first_row_id` exactly in v3.
pub(crate) fn encode_list<'a>(
    origin: Origin,
    parent_id: Option<i64>,
    first_row_id: Option<u64>,
    manifests: impl Iterator<Item = &'a Manifest>,
) -> Result<Vec<u8>> {
    let parent_id = parent_id.map_or_else(|| "null".into(), |id| id.to_string());
    let format = first_row_id.map_or(Format::V2, |_| Format::V3);
    let mut metadata = vec![
        ("snapshot-id", origin.snapshot_id.to_string()),
        ("parent-snapshot-id", parent_id),
        ("sequence-number", origin.sequence.to_string()),
        ("format-version", format.number().to_string()),
    ];
    metadata.extend(first_row_id.map(|id| ("first-row-id", id.to_string())));
    avro::encode(
        &manifest_type(format),
        &metadata,
        manifests.map(|own| own.record(format)),
    )
}

/// The URLs in a manifest list, each with whether it is a manifest of delete files.
pub(crate) fn decode_list(path: &str, bytes: &[u8]) -> Result<Vec<(String, bool)>> {
    let manifest = |record: &Value| {
        let has_deletes = avro::field(record, "content") != Some(&Value::Int(Content::Data as i32));
        Ok((
            url(path, avro::field(record, "manifest_path"))?,
            has_deletes,
        ))
    };
    avro::decode(path, bytes)?.iter().map(manifest).collect()
}

/// The URLs of the live files in a manifest.
pub(crate) fn decode_files(path: &str, bytes: &[u8]) -> Result<Vec<String>> {
    let deleted = Value::Int(EntryStatus::Deleted as i32);
    let records = avro::decode(path, bytes)?;
    let live = records
        .iter()
        .filter(|own| avro::field(own, "status") != Some(&deleted));
    let files = live.map(|entry| avro::field(entry, "data_file"));
    files
        .map(|file| url(path, file.and_then(|file| avro::field(file, "file_path"))))
        .collect()
}

fn url(path: &str, value: Option<&Value>) -> Result<String> {
    match value {
        Some(Value::String(url)) => Ok(url.clone()),
        _ => Err(Error::corrupt(format!("file {path}: an entry has no path"))),
    }
}
