//! Watermark and offsets fall only with a restore, and clean-up trusts the Delta log over the metadata.

use tidegate_change::{Code, TableVersion};
use tidegate_delta::actions::{Action, AddFile, CommitInfo, to_bytes};
use tidegate_delta::names::{self, FileLevel};

use super::races::{lake, put_commit};
use super::support::{TABLE, objects, request};
use crate::coordinator::commit::attempt::OpenTry;
use crate::metadata::{Abort, CommitKind, Entry, OffsetRange, Quarantine};

#[tokio::test]
async fn a_batch_that_lowers_the_watermark_is_rejected() {
    let lake = lake().await;
    for n in 0..10 {
        lake.submit(&n.to_string(), "x").await.unwrap();
    }
    // The fake worker's watermark is the number of files, so it goes from 10 to 9.
    let (node, log) = (&lake.coordinator, lake.log());
    let (id, table) = node.cluster.table_named(TABLE).await.unwrap();
    let snapshot = node.cluster.snapshot(TABLE).await.unwrap();
    let removals = snapshot
        .files
        .iter()
        .take(2)
        .map(|file| Action::Remove(file.to_remove(0, true)))
        .collect();
    let attempt = node
        .committer
        .open_plain(&id, &table, CommitKind::Maintenance)
        .await
        .unwrap();
    let open = OpenTry {
        id: &id,
        table: &table,
        log: &log,
        attempt,
    };
    let head = node
        .committer
        .try_plain(&open, (CommitKind::Maintenance, "DELETE"), removals)
        .await
        .unwrap();
    let error = lake.submit("lower", "x").await.unwrap_err();
    assert!(error.to_string().contains("lower the watermark"), "{error}");
    assert_eq!(log.latest_version().await.unwrap(), head);
}

#[tokio::test]
async fn a_restore_rewinds_offsets_in_the_metadata_and_in_the_log() {
    let lake = lake().await;
    let node = &lake.coordinator;
    let progress = async || {
        let (_, table) = node.cluster.table_named(TABLE).await.unwrap();
        (
            table.offsets.clone(),
            table.marks.clone(),
            table.watermark.clone(),
        )
    };
    lake.submit("b1", "x").await.unwrap();
    let before = progress().await;
    let mut second = request("b2", "x");
    second.offsets.insert(
        "new/0".into(),
        OffsetRange {
            from: Some(5),
            to: 9,
        },
    );
    node.submit(&second).await.unwrap();
    node.reconciler
        .restore(TABLE, TableVersion(1))
        .await
        .unwrap();
    assert_eq!(progress().await, before);
    node.definitions.drop_table(TABLE, true).await.unwrap();
    node.reconciler.adopt(TABLE, None).await.unwrap();
    assert_eq!(progress().await, before);
    assert_eq!(node.submit(&second).await.unwrap().version, TableVersion(4));
}

#[tokio::test]
async fn vacuum_does_not_run_during_a_restore() {
    let lake = lake().await;
    let (id, table) = lake.coordinator.cluster.table_named(TABLE).await.unwrap();
    lake.coordinator
        .committer
        .open_plain(&id, &table, CommitKind::Restore)
        .await
        .unwrap();
    let entry = Entry::Expire(crate::metadata::Expire {
        table: id,
        oldest_kept: TableVersion(1),
    });
    assert_eq!(
        lake.coordinator
            .cluster
            .require(TABLE, entry)
            .await
            .unwrap_err()
            .code(),
        Code::CommitConflict
    );
}

#[tokio::test]
async fn clean_up_spares_committed_files_and_quarantined_tables() {
    for (is_committed, is_quarantined, files_left) in
        [(true, false, 1), (false, true, 1), (false, false, 0)]
    {
        let lake = lake().await;
        let node = &lake.coordinator;
        let (id, table) = node.cluster.table_named(TABLE).await.unwrap();
        let attempt = node
            .committer
            .open_plain(&id, &table, CommitKind::Maintenance)
            .await
            .unwrap();
        let path = names::data_file(FileLevel::Fresh, node.cluster.attempt_id(attempt), 0);
        lake.log().root().write(&path, "rows").await.unwrap();
        node.cluster
            .require(
                TABLE,
                Entry::Abort(Abort {
                    table: id.clone(),
                    attempt,
                    evidence: None,
                }),
            )
            .await
            .unwrap();
        if is_committed {
            let info = CommitInfo {
                engine_info: Some("Tidegate/0".into()),
                txn_id: Some(node.cluster.attempt_id(attempt).to_string()),
                ..CommitInfo::default()
            };
            let bytes = to_bytes(&[
                Action::CommitInfo(info),
                Action::Add(AddFile {
                    path,
                    ..AddFile::default()
                }),
            ])
            .unwrap();
            put_commit(&lake.store, 1, std::str::from_utf8(&bytes).unwrap()).await;
        }
        if is_quarantined {
            let entry = Quarantine {
                table: id.clone(),
                expected: table.head,
                reason: "test".into(),
            };
            node.cluster
                .require(TABLE, Entry::Quarantine(entry))
                .await
                .unwrap();
        }
        node.collector.clean_up(&id).await.unwrap();
        assert_eq!(objects(&lake.store).await.len(), files_left);
    }
}
