//! Reads an Iceberg table as the spec says, and compares it with the Delta versions.

use std::collections::BTreeSet;

use apache_avro::Reader;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::Value;

use crate::table::{LOCATION, Table};

async fn bytes(table: &Table, url: &Value) -> Bytes {
    let path = url.as_str().unwrap().strip_prefix(LOCATION).unwrap();
    let read = table.root.read(&path[1..]).await;
    read.unwrap_or_else(|_| panic!("a snapshot refers to the deleted file {url}"))
}

async fn records(table: &Table, url: &Value) -> Vec<Value> {
    let bytes = bytes(table, url).await;
    let records = Reader::new(bytes.as_ref()).unwrap();
    records
        .map(|record| record.unwrap().try_into().unwrap())
        .collect()
}

async fn batches(table: &Table, file: &Value) -> Vec<RecordBatch> {
    let bytes = bytes(table, &file["file_path"]).await;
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

/// Checks that a snapshot has the rows of its Delta version and no dangling deletes, and returns that version.
async fn check_snapshot(table: &Table, snapshot: &Value) -> usize {
    let mut entries = Vec::new();
    for manifest in records(table, &snapshot["manifest-list"]).await {
        entries.extend(records(table, &manifest["manifest_path"]).await);
    }
    entries.retain(|entry| entry["status"] != 2);
    let (data, deletes): (Vec<_>, Vec<_>) = entries
        .iter()
        .partition(|own| own["data_file"]["content"] == 0);
    let mut deleted = BTreeSet::new();
    for entry in deletes {
        for batch in batches(table, &entry["data_file"]).await {
            let urls = batch["file_path"].as_string::<i32>().iter().flatten();
            for (url, position) in urls.zip(longs(&batch, "pos")) {
                let target = data.iter().find(|own| own["data_file"]["file_path"] == url);
                assert!(
                    target.unwrap()["sequence_number"].as_u64()
                        <= entry["sequence_number"].as_u64()
                );
                assert!(
                    deleted.insert((url.to_owned(), position)),
                    "a row is deleted twice"
                );
            }
        }
    }
    let mut rows = Vec::new();
    for file in data.iter().map(|entry| &entry["data_file"]) {
        let url = file["file_path"].as_str().unwrap();
        let batches = batches(table, file).await;
        let all = (0..).zip(batches.iter().flat_map(|batch| longs(batch, "id")));
        rows.extend(
            all.filter(|(at, _)| !deleted.contains(&(url.to_owned(), *at)))
                .map(|(_, row)| row),
        );
    }
    rows.sort_unstable();
    let number =
        |name: &str| -> usize { snapshot["summary"][name].as_str().unwrap().parse().unwrap() };
    let version = number("tidegate.delta-version");
    assert_eq!(
        rows,
        Vec::from_iter(table.versions[version].1.iter().copied()),
        "version {version}"
    );
    assert_eq!(
        number("total-records") - number("total-position-deletes"),
        rows.len()
    );
    version
}

pub(crate) async fn metadata(table: &Table, number: u64) -> Option<Value> {
    let path = format!("metadata/v{number}.metadata.json");
    let bytes = table.root.read_if_there(&path).await.unwrap()?;
    Some(serde_json::from_slice(&bytes).unwrap())
}

/// Checks every snapshot of the latest metadata file, and returns the Delta version of the current one.
pub(crate) async fn check(table: &Table) -> Option<usize> {
    let paths = table.paths().await;
    let numbers = paths.iter().filter_map(|path| {
        path.strip_prefix("metadata/v")?
            .strip_suffix(".metadata.json")?
            .parse()
            .ok()
    });
    let latest = metadata(table, numbers.max()?).await.unwrap();
    let mut versions = Vec::new();
    for snapshot in latest["snapshots"].as_array().unwrap() {
        versions.push(check_snapshot(table, snapshot).await);
    }
    assert!(versions.is_sorted(), "{versions:?}");
    versions.pop()
}

/// Checks that readers who follow the hint see the latest version.
pub(crate) async fn check_current(table: &Table) {
    let head = table.versions.len() - 1;
    assert_eq!(check(table).await, Some(head));
    let hint = table.root.read("metadata/version-hint.text").await.unwrap();
    let hinted = metadata(table, str::from_utf8(&hint).unwrap().parse().unwrap())
        .await
        .unwrap();
    let snapshots = hinted["snapshots"].as_array().unwrap();
    let current = snapshots
        .iter()
        .find(|own| own["snapshot-id"] == hinted["current-snapshot-id"]);
    assert_eq!(check_snapshot(table, current.unwrap()).await, head);
}
