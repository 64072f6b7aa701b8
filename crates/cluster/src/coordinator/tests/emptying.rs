//! A statement that empties a table forgets its batches of files, in the metadata and in the Delta log alike.

use std::sync::Arc;

use futures::future::{BoxFuture, ready};
use futures::{FutureExt, StreamExt, stream};
use tidegate_apply::edit::{RowEditor, RowEdits};
use tidegate_change::{BatchResult, Result, TableSpec};
use tidegate_delta::{TableRoot, TableSnapshot};

use super::races::lake;
use super::support::{Lake, TABLE, request};
use crate::coordinator::BatchRequest;
use crate::coordinator::reconcile::adopt::progress_of;
use crate::metadata::limits::BATCH_MARKS_MAX;
use crate::metadata::{LogProgress, ProducerSequence};

#[derive(Debug)]
struct TruncateEditor;

impl RowEditor for TruncateEditor {
    fn operation(&self) -> &'static str {
        "DELETE"
    }

    fn replacement(&self) -> Option<&TableSpec> {
        None
    }

    fn empties_table(&self) -> bool {
        true
    }

    fn edits<'a>(
        &'a self,
        _: &'a TableRoot,
        _: &'a Arc<TableSnapshot>,
    ) -> BoxFuture<'a, Result<RowEdits>> {
        ready(Ok(stream::empty().boxed())).boxed()
    }
}

async fn truncate(lake: &Lake, id: &str) -> BatchResult {
    let statement = BatchRequest {
        sources: Vec::new(),
        editor: Some(Arc::new(TruncateEditor)),
        ..request(id, "TRUNCATE")
    };
    lake.coordinator.submit(&statement).await.unwrap()
}

async fn is_repeated(lake: &Lake, id: &str) -> bool {
    lake.submit(id, "x").await.unwrap().repeated
}

/// Returns the table's progress, which must be the same in the metadata and in the Delta log.
async fn checked_progress(lake: &Lake) -> LogProgress {
    let (_, table) = lake.coordinator.cluster.table_named(TABLE).await.unwrap();
    let logged = progress_of(&lake.log().snapshot(None).await.unwrap()).unwrap();
    assert_eq!(LogProgress::without_sources(&table, &[]), logged);
    logged
}

#[tokio::test]
async fn only_the_ids_of_files_are_forgotten() {
    let lake = lake().await;
    let mut numbered = request("numbered", "x");
    numbered.key.sequence = Some(ProducerSequence {
        source: "orders".into(),
        producer_epoch: 0,
        number: 1,
    });
    lake.submit("day-1", "x").await.unwrap();
    lake.coordinator.submit(&numbered).await.unwrap();
    lake.submit("sql-server-1", "x").await.unwrap();
    let before = checked_progress(&lake).await;

    assert_eq!(truncate(&lake, "sql-a-0").await.counters.deleted, 3);

    let after = checked_progress(&lake).await;
    assert_eq!(
        (after.watermark.json.as_str(), after.offsets),
        ("", before.offsets)
    );
    assert!(!is_repeated(&lake, "day-1").await);
    assert!(!is_repeated(&lake, "sql-server-1").await);
    assert!(is_repeated(&lake, "day-1").await);
    assert!(lake.coordinator.submit(&numbered).await.unwrap().repeated);
    assert!(truncate(&lake, "sql-a-0").await.repeated);
    assert_eq!(lake.log().snapshot(None).await.unwrap().files.len(), 2);
}

#[tokio::test]
async fn archived_ids_of_files_are_forgotten_until_a_restore() {
    let lake = lake().await;
    truncate(&lake, "sql-a-0").await;
    for n in 0..BATCH_MARKS_MAX + 20 {
        lake.submit(&format!("b{n}"), "x").await.unwrap();
    }
    let last = lake.submit("last", "x").await.unwrap();
    let before = checked_progress(&lake).await;

    truncate(&lake, "sql-b-0").await;

    checked_progress(&lake).await;
    assert!(truncate(&lake, "sql-a-0").await.repeated);
    for id in ["b0", "b100", "b270"] {
        assert!(!is_repeated(&lake, id).await, "{id}");
    }
    // The reloaded ids move to the archive, which then has two versions of each.
    for n in 0..BATCH_MARKS_MAX {
        lake.submit(&format!("c{n}"), "x").await.unwrap();
    }
    checked_progress(&lake).await;
    let reloaded = lake.submit("b0", "x").await.unwrap();
    assert!(reloaded.repeated && reloaded.version > last.version);

    let reconciler = &lake.coordinator.reconciler;
    reconciler.restore(TABLE, last.version).await.unwrap();
    assert_eq!(checked_progress(&lake).await, before);
    assert!(is_repeated(&lake, "b1").await);
}
