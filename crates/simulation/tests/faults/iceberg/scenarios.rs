//! Long histories, and corruption that publication repairs.

use std::fs;

use tempfile::TempDir;
use tidegate_change::{Code, TableVersion};
use tidegate_delta::names;
use tidegate_iceberg::{CatalogKind, Entry, Expiry, Publisher, Status, withdraw};
use tidegate_simulation::drivers::embedded::{runtime, scratch};

use super::reader::{check, check_current};
use super::table::Table;

fn created() -> (TempDir, Table) {
    let directory = scratch().unwrap();
    let table = Table::create(directory.path());
    (directory, table)
}

fn published_twice() -> (TempDir, Table) {
    let (directory, table) = created();
    for _ in 0..2 {
        table.apply(20, |id| id % 3 == 0);
        table.publish();
    }
    (directory, table)
}

fn delete_commit(table: &Table, version: u64) {
    fs::remove_file(table.file(&names::commit(TableVersion(version)))).unwrap();
}

/// The status seven seconds after the latest commit.
fn status(table: &Table, entries: &[Entry]) -> Status {
    let head = table.head();
    let now_ms = head.in_commit_timestamp_ms.unwrap() + 7_000;
    let status = Status::read(&table.root, &head, entries, now_ms);
    runtime().block_on(status).unwrap()
}

#[test]
fn files_and_metadata_do_not_grow_with_age() {
    let (_directory, table) = created();
    table.set_outage(false);
    table.apply(1_000, |_| false);
    for round in 1..110 {
        table.apply_at(round, 2, &[round, (round - 1) * 1_000]);
    }
    let latest = table.metadata(110).unwrap();
    assert_eq!(latest["snapshots"].as_array().unwrap().len(), 100);
    let delete_files = latest["snapshots"][99]["summary"]["total-delete-files"].as_str();
    assert!(delete_files.unwrap().parse::<u32>().unwrap() <= 8);
    table.vacuum();
    check_current(&table);
    let paths = table.paths("_tidegate/iceberg");
    assert!(paths.len() <= 16, "{paths:?}");
}

#[test]
fn lost_and_corrupt_files_are_rebuilt() {
    let parts = [
        "metadata/",
        "v2.meta",
        "hint",
        "state.json",
        "deletes.parquet",
        "deletion_vector",
    ];
    for part in parts {
        for is_deleted in [true, false] {
            let (_directory, table) = published_twice();
            let paths = table.paths(part);
            assert!(!paths.is_empty(), "{part}");
            table.apply(5, |id| id % 2 == 0);
            for file in paths.iter().map(|path| table.file(path)) {
                match is_deleted {
                    true => fs::remove_file(file).unwrap(),
                    false => fs::write(file, [b'?'; 200]).unwrap(),
                }
            }
            table.publish();
            table.vacuum();
            check_current(&table);
        }
    }
}

#[test]
fn a_rolled_back_log_is_published_again() {
    let (_directory, table) = published_twice();
    delete_commit(&table, 2);
    table.publish();
    check_current(&table);
}

#[test]
fn a_dropped_table_gets_no_metadata() {
    let (_directory, table) = created();
    table.apply(5, |_| false);
    let head = table.head();
    delete_commit(&table, 1);
    let error = table.try_publish(&head).unwrap_err();
    assert_eq!((error.code(), check(&table)), (Code::TableNotFound, None));
    assert_eq!(table.paths("iceberg"), Vec::<String>::new());
}

#[test]
fn vacuum_keeps_the_version_in_glue_and_those_within_retention() {
    let (_directory, table) = published_twice();
    let entry = r#"{"table": {"database": "d", "name": "t"}, "number": 1, "version": 1}"#;
    for (since_ms, has_glue, oldest) in [(i64::MAX, false, 2), (0, false, 1), (i64::MAX, true, 1)] {
        if has_glue {
            fs::write(table.file("_tidegate/iceberg/glue.json"), entry).unwrap();
        }
        let expiry = runtime().block_on(Expiry::plan(&table.root, since_ms));
        let kept = expiry.unwrap().unwrap().oldest_version();
        assert_eq!(kept, TableVersion(oldest));
    }
    let status = status(&table, &[Entry::new(CatalogKind::Glue, "d", "t")]);
    assert_eq!((status.lag_versions, status.lag_seconds), (1, 7.0));
}

#[test]
fn a_failure_is_reported_until_its_version_is_published() {
    let (_directory, table) = published_twice();
    table.apply(1, |_| false);
    let message = "STORAGE_FULL: no space left";
    let recorded = Status::record_failure(&table.root, table.head().version, message.to_owned());
    runtime().block_on(recorded).unwrap();
    assert_eq!(status(&table, &[]).error.as_deref(), Some(message));
    table.publish();
    table.apply(1, |_| false);
    let status = status(&table, &[]);
    assert_eq!(
        (status.lag_versions, status.lag_seconds, status.error),
        (1, 7.0, None)
    );
}

#[test]
fn only_a_later_version_withdraws_a_publication() {
    let (_directory, table) = published_twice();
    let withdraw = |version| runtime().block_on(withdraw(&table.root, TableVersion(version)));
    withdraw(1).unwrap();
    check_current(&table);
    withdraw(3).unwrap();
    for part in ["iceberg", "metadata"] {
        assert_eq!(table.paths(part), Vec::<String>::new());
    }
}

#[test]
fn a_check_replaces_a_snapshot_that_has_lost_files() {
    let parts = [
        "_tidegate/iceberg",
        "list.avro",
        "manifest.avro",
        "deletes.parquet",
        "no file",
    ];
    for part in parts {
        let (_directory, table) = published_twice();
        for path in table.paths(part) {
            fs::remove_file(table.file(&path)).unwrap();
        }
        let checking = Publisher {
            checks_files: true,
            ..table.publisher()
        };
        runtime().block_on(checking.publish(&table.head())).unwrap();
        check_current(&table);
        assert_eq!(table.metadata(3).is_some(), part != "no file");
    }
}
