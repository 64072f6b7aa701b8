//! Compactions that overlap each other, a restore or an erasure, with real workers.

use std::sync::Arc;

use tidegate_apply::compaction::{CompactionBounds, CompactionScope};
use tidegate_apply::erasure::{Estimate, Selection};
use tidegate_apply::job::Removal;
use tidegate_apply::progress::{STATE, StateManifest};
use tidegate_apply::{Limits, VerifyWork, verify};
use tidegate_change::TableVersion;
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::names;

use super::races::lake;
use super::support::{Lake, TABLE, parts, request, spec};
use crate::coordinator::commit::attempt::OpenTry;
use crate::coordinator::log::resolved_spec;
use crate::metadata::CommitKind;
use crate::{CompactionJob, Coordinator, CoordinatorOptions, LocalWorkers};

/// Two coordinators of a table with two data files and two state files.
async fn nodes() -> (Lake, [Coordinator; 2]) {
    let lake = lake().await;
    let nodes = [1, 2].map(|node| {
        let mut parts = parts(&lake.member, &lake.store, &lake.workers, node);
        parts.workers = Arc::new(LocalWorkers);
        Coordinator::new(parts, CoordinatorOptions::default())
    });
    let mut spec = spec();
    spec.apply_as_deletes = Some("id < 0".into());
    nodes[0].definitions.drop_table(TABLE, false).await.unwrap();
    nodes[0].definitions.create(spec, TABLE).await.unwrap();
    for key in [1, 2] {
        insert_and_delete(&nodes[0], key).await;
    }
    (lake, nodes)
}

async fn insert_and_delete(node: &Coordinator, key: i64) {
    let events = format!("{{\"id\":{key},\"seq\":1}}\n{{\"id\":-{key},\"seq\":1}}\n");
    node.submit(&request(&key.to_string(), &events))
        .await
        .unwrap();
}

async fn begin(node: &Coordinator, scope: CompactionScope) -> CompactionJob {
    let job = node
        .compactor
        .begin_compaction(TABLE, scope, CompactionBounds::of_memory(1 << 28));
    Box::pin(job).await.unwrap().unwrap()
}

/// Rows, stored tombstones, and differences between files and index.
pub(super) async fn counts(lake: &Lake) -> (u64, u64, u64) {
    let snapshot = Arc::new(lake.log().snapshot(None).await.unwrap());
    let states: StateManifest = snapshot.domain(STATE).unwrap();
    let work = VerifyWork {
        root: lake.log().root().clone(),
        resolved: resolved_spec(TABLE, &snapshot).unwrap(),
        snapshot,
        with_index: true,
        limits: Limits::default(),
    };
    let check = verify(&work).await.unwrap();
    (
        check.rows.unwrap(),
        states.files.iter().map(|file| file.rows).sum(),
        check.differences_count,
    )
}

#[tokio::test]
async fn overlapping_compactions_store_each_tombstone_once() {
    let (lake, [a, b]) = nodes().await;
    let first = begin(&a, CompactionScope::Asked).await;
    insert_and_delete(&b, 3).await;
    let second = begin(&b, CompactionScope::Asked).await;
    a.compactor.finish_compaction(first).await.unwrap().unwrap();
    b.compactor
        .finish_compaction(second)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(counts(&lake).await, (3, 3, 0));
}

#[tokio::test]
async fn a_compaction_does_not_commit_across_a_restore() {
    let (lake, [a, b]) = nodes().await;
    let job = begin(&a, CompactionScope::Asked).await;
    b.reconciler.restore(TABLE, TableVersion(1)).await.unwrap();
    assert_eq!(a.compactor.finish_compaction(job).await.unwrap(), None);
    assert_eq!(counts(&lake).await, (1, 1, 0));
}

#[tokio::test]
async fn an_erasure_awaits_and_discards_the_compaction_of_another_node() {
    let (lake, [a, b]) = nodes().await;
    let job = begin(&a, CompactionScope::Asked).await;
    let removal = Removal {
        selection: &Selection::default(),
        estimate: &Estimate {
            has_match: true,
            ..Estimate::default()
        },
        rebuilds_index: false,
    };
    b.privacy.remove_keys(TABLE, removal).await.unwrap();
    assert_eq!(a.compactor.finish_compaction(job).await.unwrap(), None);

    // Its attempt is later than the removal's, as is that of a compaction that starts during the removal.
    let later_job = begin(&a, CompactionScope::Asked).await;
    let start = b.privacy.start_history(TABLE).await.unwrap();
    let first_clean = b
        .privacy
        .first_clean_attempt(TABLE, start)
        .await
        .unwrap()
        .unwrap();
    let compacted = a
        .compactor
        .finish_compaction(later_job)
        .await
        .unwrap()
        .unwrap();
    assert!(compacted.attempt.index < first_clean);
    assert_eq!(counts(&lake).await, (2, 2, 0));
}

#[tokio::test]
async fn a_full_compaction_removes_duplicate_tombstones() {
    let (lake, [node, _]) = nodes().await;
    let ((id, table), log) = (node.cluster.table_named(TABLE).await.unwrap(), lake.log());
    let attempt = node
        .committer
        .open_plain(&id, &table, CommitKind::Maintenance)
        .await
        .unwrap();
    let mut states: StateManifest = node
        .cluster
        .snapshot(TABLE)
        .await
        .unwrap()
        .domain(STATE)
        .unwrap();
    let mut copy = states.files[0].clone();
    let bytes = log.root().read(&copy.path).await.unwrap();
    copy.path = names::state_file(node.cluster.attempt_id(attempt), 0);
    log.root().write(&copy.path, bytes).await.unwrap();
    states.files.push(copy);
    let actions = vec![Action::Domain(DomainMetadata::of(STATE, &states).unwrap())];
    let open = OpenTry {
        id: &id,
        table: &table,
        log: &log,
        attempt,
    };
    node.committer
        .try_plain(&open, (CommitKind::Maintenance, "OPTIMIZE"), actions)
        .await
        .unwrap();
    assert_eq!(counts(&lake).await, (2, 3, 1));

    let job = begin(&node, CompactionScope::All { since: None }).await;
    node.compactor.finish_compaction(job).await.unwrap();
    assert_eq!(counts(&lake).await, (2, 2, 0));
}

#[tokio::test]
async fn only_one_node_compacts_a_table_by_itself() {
    let (lake, [a, b]) = nodes().await;
    let bounds = CompactionBounds {
        files_due: 2,
        ..CompactionBounds::of_memory(1 << 28)
    };
    let begin_due = async |node: &Coordinator| {
        let job = node
            .compactor
            .begin_compaction(TABLE, CompactionScope::Due, bounds);
        job.await.unwrap()
    };
    let job = begin_due(&a).await.unwrap();
    assert!(begin_due(&b).await.is_none());
    a.compactor.finish_compaction(job).await.unwrap().unwrap();

    for key in [3, 4] {
        insert_and_delete(&b, key).await;
    }
    let job = begin_due(&b).await.unwrap();
    b.compactor.finish_compaction(job).await.unwrap().unwrap();
    assert_eq!(counts(&lake).await, (4, 4, 0));
}
