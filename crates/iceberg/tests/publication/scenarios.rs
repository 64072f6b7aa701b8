//! Long histories, and damage that publication repairs.

use tidegate_change::{Code, TableVersion};
use tidegate_delta::names;
use tidegate_iceberg::{Expiry, GlueTable, Publisher, Status, withdraw};

use crate::reader::{check, check_current, metadata};
use crate::table::{Table, publish, publisher};

async fn published_twice() -> Table {
    let mut table = Table::create().await;
    for divisor in [1, 3] {
        table.apply(20, |row| row % divisor == 0).await;
        table.publish().await;
    }
    table
}

#[tokio::test]
async fn files_and_metadata_do_not_grow_with_age() {
    let mut table = Table::create().await;
    table.apply(1_000, |_| false).await;
    for round in 0..130 {
        table
            .apply(2, |row| row == round || row == 1_000 + round)
            .await;
        if round % 8 == 7 {
            table.compact().await;
        }
        table.publish().await;
    }
    let latest = metadata(&table, 130).await.unwrap();
    assert_eq!(latest["snapshots"].as_array().unwrap().len(), 100);
    let delete_files = latest["snapshots"][99]["summary"]["total-delete-files"].as_str();
    assert!(delete_files.unwrap().parse::<u32>().unwrap() <= 8);
    table.vacuum(&table.root).await.unwrap();
    check_current(&table).await;
    let paths = table.paths().await;
    assert!(
        paths
            .iter()
            .filter(|path| path.starts_with("_tidegate"))
            .count()
            <= 16,
        "{paths:?}"
    );
}

#[tokio::test]
async fn lost_and_corrupt_files_are_rebuilt() {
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
            let mut table = published_twice().await;
            let paths = table.paths().await;
            table.apply(5, |row| row % 2 == 0).await;
            for path in paths.iter().filter(|path| path.contains(part)) {
                match is_deleted {
                    true => table.root.delete(path).await.unwrap(),
                    false => table.root.write(path, vec![b'?'; 200]).await.unwrap(),
                }
            }
            table.publish().await;
            table.vacuum(&table.root).await.unwrap();
            check_current(&table).await;
        }
    }
}

#[tokio::test]
async fn a_rolled_back_log_is_published_again() {
    let mut table = published_twice().await;
    table.versions.pop();
    table
        .root
        .delete(&names::commit(TableVersion(2)))
        .await
        .unwrap();
    table.publish().await;
    check_current(&table).await;
}

#[tokio::test]
async fn a_dropped_table_gets_no_metadata() {
    let mut table = Table::create().await;
    table.apply(5, |_| false).await;
    table
        .root
        .delete(&names::commit(TableVersion(1)))
        .await
        .unwrap();
    let error = publish(&table.root, table.head()).await.unwrap_err();
    assert_eq!(
        (error.code(), check(&table).await),
        (Code::TableNotFound, None)
    );
    assert!(
        !table
            .paths()
            .await
            .iter()
            .any(|path| path.contains("iceberg"))
    );
}

#[tokio::test]
async fn vacuum_keeps_the_version_in_glue_and_those_within_retention() {
    let table = published_twice().await;
    let entry = r#"{"table": {"database": "d", "name": "t"}, "number": 1, "version": 1}"#;
    table
        .root
        .write("_tidegate/iceberg/glue.json", entry)
        .await
        .unwrap();
    for (since_ms, has_glue, oldest) in [(i64::MAX, false, 2), (i64::MAX, true, 1), (0, false, 1)] {
        let expiry = Expiry::plan(&table.root, since_ms, has_glue)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(expiry.oldest_version(), TableVersion(oldest));
    }
    let glue = GlueTable::new("d", "t");
    let status = Status::read(&table.root, table.head(), Some(&glue), 9_000)
        .await
        .unwrap();
    assert_eq!((status.lag_versions, status.lag_seconds), (1, 7.0));
}

#[tokio::test]
async fn a_failure_is_reported_until_its_version_is_published() {
    let mut table = published_twice().await;
    table.apply(1, |_| false).await;
    let message = "STORAGE_FULL: no space left".to_owned();
    Status::record_failure(&table.root, table.head().version, message)
        .await
        .unwrap();
    let status = Status::read(&table.root, table.head(), None, 5_000)
        .await
        .unwrap();
    assert_eq!(status.error.as_deref(), Some("STORAGE_FULL: no space left"));
    table.publish().await;
    table.apply(1, |_| false).await;
    let status = Status::read(&table.root, table.head(), None, 5_000)
        .await
        .unwrap();
    assert_eq!(
        (status.lag_versions, status.lag_seconds, status.error),
        (1, 1.0, None)
    );
}

#[tokio::test]
async fn only_a_later_version_withdraws_a_publication() {
    let table = published_twice().await;
    withdraw(&table.root, TableVersion(1)).await.unwrap();
    check_current(&table).await;
    withdraw(&table.root, TableVersion(3)).await.unwrap();
    let paths = table.paths().await;
    assert!(
        !paths
            .iter()
            .any(|path| path.contains("iceberg") || path.contains("metadata")),
        "{paths:?}"
    );
}

#[tokio::test]
async fn a_check_replaces_a_snapshot_that_has_lost_files() {
    for part in [
        "_tidegate/",
        "list.avro",
        "manifest.avro",
        "deletes.parquet",
        "no file",
    ] {
        let table = published_twice().await;
        for path in table.paths().await.iter().filter(|own| own.contains(part)) {
            table.root.delete(path).await.unwrap();
        }
        let checking = Publisher {
            checks_files: true,
            ..publisher(&table.root)
        };
        Box::pin(checking.publish(table.head())).await.unwrap();
        check_current(&table).await;
        assert_eq!(metadata(&table, 3).await.is_some(), part != "no file");
    }
}
