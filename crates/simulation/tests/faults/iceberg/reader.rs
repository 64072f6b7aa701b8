//! Reads an Iceberg table as the spec says, and compares it with the Delta versions.

use std::collections::BTreeSet;
use std::fs;

use apache_avro::Reader;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;
use tidegate_change::TableVersion;
use tidegate_delta::TableSnapshot;
use tidegate_delta::dv::DeletionVector;
use tidegate_query::ReadOptions;
use tidegate_simulation::drivers::embedded::runtime;

use super::table::Table;

/// The ids of a Delta version, in ascending order.
pub(super) fn delta_rows(table: &Table, snapshot: &TableSnapshot) -> Vec<i64> {
    runtime().block_on(async {
        let mut rows =
            tidegate_query::read(&table.root, snapshot, &ReadOptions::default()).unwrap();
        let mut ids = Vec::new();
        while let Some(batch) = rows.next_batch().await.unwrap() {
            ids.extend(longs(&batch, "id"));
        }
        ids.sort_unstable();
        ids
    })
}

fn bytes(table: &Table, url: &Value) -> Bytes {
    let path = url.as_str().unwrap().strip_prefix(&table.location).unwrap();
    let read = fs::read(table.file(&path[1..])).map(Bytes::from);
    read.unwrap_or_else(|_| panic!("a snapshot refers to the deleted file {url}"))
}

fn records(table: &Table, url: &Value) -> Vec<Value> {
    let bytes = bytes(table, url);
    let records = Reader::new(bytes.as_ref()).unwrap();
    records
        .map(|record| record.unwrap().try_into().unwrap())
        .collect()
}

fn batches(table: &Table, file: &Value) -> Vec<RecordBatch> {
    let bytes = bytes(table, &file["file_path"]);
    assert_eq!(file["file_size_in_bytes"], bytes.len());
    let reader = ParquetRecordBatchReaderBuilder::try_new(bytes)
        .unwrap()
        .build()
        .unwrap();
    let batches: Vec<_> = reader.map(Result::unwrap).collect();
    assert_eq!(
        file["record_count"],
        batches.iter().map(RecordBatch::num_rows).sum::<usize>()
    );
    batches
}

fn longs(batch: &RecordBatch, name: &str) -> Vec<i64> {
    batch[name].as_primitive::<Int64Type>().values().to_vec()
}

/// The data file and the position of each row in a file of position deletes, or in a Puffin file.
fn deleted_rows(table: &Table, file: &Value) -> Vec<(String, i64)> {
    let mut rows = Vec::new();
    if file["file_format"] == "PUFFIN" {
        let number = |name: &str| usize::try_from(file[name].as_u64().unwrap()).unwrap();
        let bytes = bytes(table, &file["file_path"]);
        assert_eq!(file["file_size_in_bytes"], bytes.len());
        let frame = &bytes[number("content_offset")..][..number("content_size_in_bytes")];
        let vector = DeletionVector::from_bytes("", &frame[4..frame.len() - 4]).unwrap();
        assert_eq!(file["record_count"], vector.len());
        let url = file["referenced_data_file"].as_str().unwrap();
        rows.extend(vector.iter().map(|at| (url.to_owned(), at.cast_signed())));
        return rows;
    }
    for batch in batches(table, file) {
        let urls = batch["file_path"].as_string::<i32>().iter().flatten();
        rows.extend(urls.map(str::to_owned).zip(longs(&batch, "pos")));
    }
    rows
}

/// Checks that a snapshot has the rows of its Delta version and no dangling deletes, and returns that version.
fn check_snapshot(table: &Table, snapshot: &Value) -> TableVersion {
    let mut entries = Vec::new();
    for manifest in records(table, &snapshot["manifest-list"]) {
        entries.extend(records(table, &manifest["manifest_path"]));
    }
    entries.retain(|entry| entry["status"] != 2);
    let (data, deletes): (Vec<_>, Vec<_>) = entries
        .iter()
        .partition(|own| own["data_file"]["content"] == 0);
    let mut deleted = BTreeSet::new();
    for entry in deletes {
        for (url, position) in deleted_rows(table, &entry["data_file"]) {
            let target = data.iter().find(|own| own["data_file"]["file_path"] == url);
            assert!(
                target.unwrap()["sequence_number"].as_u64() <= entry["sequence_number"].as_u64()
            );
            assert!(deleted.insert((url, position)), "a row is deleted twice");
        }
    }
    let mut rows = Vec::new();
    for file in data.iter().map(|entry| &entry["data_file"]) {
        let url = file["file_path"].as_str().unwrap();
        let batches = batches(table, file);
        let all = (0..).zip(batches.iter().flat_map(|batch| longs(batch, "id")));
        rows.extend(
            all.filter(|(at, _)| !deleted.contains(&(url.to_owned(), *at)))
                .map(|(_, row)| row),
        );
    }
    rows.sort_unstable();
    let number =
        |name: &str| -> usize { snapshot["summary"][name].as_str().unwrap().parse().unwrap() };
    let version = TableVersion(number("tidegate.delta-version") as u64);
    let expected = delta_rows(table, &table.snapshot(Some(version)));
    assert_eq!(rows, expected, "version {version}");
    assert_eq!(
        number("total-records") - number("total-position-deletes"),
        rows.len()
    );
    version
}

/// Checks every snapshot of the latest metadata file and of the hinted one. Returns the current Delta version.
pub(super) fn check(table: &Table) -> Option<TableVersion> {
    let paths = table.paths("metadata/v");
    let numbers = paths.iter().filter_map(|path| {
        path.strip_prefix("metadata/v")?
            .strip_suffix(".metadata.json")?
            .parse()
            .ok()
    });
    let latest = numbers.max()?;
    if let Some(hinted) = hint(table).filter(|number| *number != latest) {
        check_snapshot(table, &current_snapshot(table, hinted));
    }
    let metadata = table.metadata(latest).unwrap();
    let snapshots = metadata["snapshots"].as_array().unwrap().iter();
    let mut versions: Vec<_> = snapshots.map(|own| check_snapshot(table, own)).collect();
    assert!(versions.is_sorted(), "{versions:?}");
    versions.pop()
}

/// Checks that readers who follow the hint see the latest version.
pub(super) fn check_current(table: &Table) {
    let head = table.head().version;
    assert_eq!(check(table), Some(head));
    let current = current_snapshot(table, hint(table).unwrap());
    assert_eq!(check_snapshot(table, &current), head);
}

fn hint(table: &Table) -> Option<u64> {
    let text = fs::read_to_string(table.file("metadata/version-hint.text")).ok()?;
    Some(text.parse().unwrap())
}

fn current_snapshot(table: &Table, number: u64) -> Value {
    let metadata = table.metadata(number);
    let metadata = metadata.unwrap_or_else(|| panic!("the hint names the deleted file {number}"));
    let mut snapshots = metadata["snapshots"].as_array().unwrap().iter();
    let current = snapshots.find(|own| own["snapshot-id"] == metadata["current-snapshot-id"]);
    current.unwrap().clone()
}
