//! Publication and expiry, killed or stalled at each of their requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use object_store::path::Path;
use tidegate_change::Code;
use tidegate_delta::TableRoot;

use crate::reader::{check, check_current};
use crate::store::{Fault, FaultyStore};
use crate::table::{Table, publish};

/// What is unpublished when the fault strikes.
#[derive(Clone, Copy, Debug)]
enum Change {
    Everything,
    Batch,
    Compaction,
    Restore,
}

const CHANGES: [Change; 4] = [
    Change::Everything,
    Change::Batch,
    Change::Compaction,
    Change::Restore,
];

async fn table_after(change: Change) -> Table {
    let mut table = Table::create().await;
    for (count, divisor) in [(40, 1), (8, 3), (6, 11)] {
        table.apply(count, |row| row % divisor == 0).await;
        if !matches!(change, Change::Everything) {
            table.publish().await;
        }
    }
    match change {
        Change::Everything => {}
        Change::Batch => table.apply(5, |row| row % 7 == 0).await,
        Change::Compaction => table.compact().await,
        Change::Restore => {
            table.compact().await;
            table.publish().await;
            table.restore(2).await;
        }
    }
    table
}

fn faulty(table: &Table, step: usize, fault: Fault) -> (FaultyStore, TableRoot) {
    let store = FaultyStore::new(table.root.store(), step, fault);
    (
        store.clone(),
        TableRoot::new(Arc::new(store), Path::default()),
    )
}

/// After a publication and a vacuum, nothing but the current snapshot may remain.
async fn recover(table: &mut Table) {
    table.apply(3, |row| row % 5 == 0).await;
    table.publish().await;
    check_current(table).await;
    table.vacuum(&table.root).await.unwrap();
    table.vacuum(&table.root).await.unwrap();
    check_current(table).await;
    let paths = table.paths().await;
    for suffix in ["metadata.json", "list.avro", "state.json"] {
        assert_eq!(
            paths.iter().filter(|path| path.ends_with(suffix)).count(),
            1,
            "{paths:?}"
        );
    }
}

#[tokio::test]
async fn a_killed_publication_leaves_a_whole_version() {
    for change in CHANGES {
        for fault in [Fault::KillBefore, Fault::KillAfter] {
            for step in 0.. {
                let mut table = table_after(change).await;
                let (_, root) = faulty(&table, step, fault);
                if publish(&root, table.head()).await.is_ok() {
                    assert!(step >= 10, "{change:?} made only {step} requests");
                    break;
                }
                check(&table).await;
                table.compact().await;
                table.vacuum(&table.root).await.unwrap();
                check(&table).await;
                recover(&mut table).await;
            }
        }
    }
}

#[tokio::test]
async fn a_killed_vacuum_leaves_every_listed_snapshot_whole() {
    for step in 0.. {
        let mut table = table_after(Change::Restore).await;
        table.publish().await;
        let (_, root) = faulty(&table, step, Fault::KillAfter);
        if table.vacuum(&root).await.is_ok() {
            assert!(step >= 20, "only {step} requests");
            break;
        }
        check_current(&table).await;
        recover(&mut table).await;
    }
}

#[tokio::test]
async fn a_stalled_publication_cannot_undo_what_happened_meanwhile() {
    for change in CHANGES {
        for others_publish in [false, true] {
            for step in 0.. {
                let mut table = table_after(change).await;
                let ((store, root), stale) =
                    (faulty(&table, step, Fault::Stall), table.head().clone());
                let mut stalled = Box::pin(publish(&root, &stale));
                tokio::select! {
                    _ = &mut stalled => break,
                    () = store.0.stalled.notified() => {}
                }
                for _ in 0..2 {
                    table.apply(4, |row| row % 4 == 1).await;
                    table.compact().await;
                    if others_publish {
                        table.publish().await;
                    }
                    table.vacuum(&table.root).await.unwrap();
                }
                store.0.resume.notify_one();
                // It may find that vacuum deleted what it was about to read.
                if let Err(error) = stalled.await {
                    assert!(
                        others_publish && error.code() == Code::NotFound,
                        "{change:?} {step}: {error}"
                    );
                }
                assert!(store.0.requests.load(Ordering::Relaxed) > step);
                let expected = if others_publish {
                    table.head().version
                } else {
                    stale.version
                };
                assert_eq!(
                    check(&table).await,
                    Some(expected.0 as usize),
                    "{change:?} {step}"
                );
                recover(&mut table).await;
            }
        }
    }
}
