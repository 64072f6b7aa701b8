//! One decision for the batches of several tables.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use tidegate_change::{Code, Error, Result, TableVersion, WriterId};

use super::races::lake;
use super::support::{Lake, TABLE, parts, request, spec};
use crate::metadata::replicated::Member;
use crate::metadata::{Entry, OffsetRange, Outcome, PIPELINE_PREFIX, ProducerSequence, State};
use crate::{Applied, BatchRequest, Consensus, Coordinator, CoordinatorOptions};

/// Records how many tables each accepted `Prepare` had, and counts the attempts.
#[derive(Debug)]
struct Recording {
    member: Arc<Member>,
    decided: Mutex<Vec<usize>>,
    attempts: AtomicUsize,
    dies_after_prepare: bool,
}

#[async_trait]
impl Consensus for Recording {
    fn known_state(&self) -> Arc<State> {
        self.member.state()
    }

    fn writer(&self) -> WriterId {
        self.member.writer()
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        let applied = self.member.propose(entry).await?;
        if matches!(applied.outcome, Outcome::AttemptOpened(_)) {
            self.attempts.fetch_add(1, Ordering::Relaxed);
        }
        if let Outcome::Prepared(versions) = &applied.outcome {
            self.decided.lock().unwrap().push(versions.len());
            if self.dies_after_prepare {
                return Err(Error::new(Code::Io, "the node died"));
            }
        }
        Ok(applied)
    }

    async fn read(&self) -> Result<Arc<State>> {
        self.member.read().await
    }
}

async fn three_tables(dies_after_prepare: bool) -> (Lake, Arc<Recording>, Coordinator) {
    let lake = lake().await;
    for name in ["b", "c"] {
        let mut spec = spec();
        spec.name = name.into();
        lake.coordinator
            .definitions
            .create(spec, name)
            .await
            .unwrap();
    }
    let log = Arc::new(Recording {
        member: Arc::clone(&lake.member),
        decided: Mutex::default(),
        attempts: AtomicUsize::new(0),
        dies_after_prepare,
    });
    let mut parts = parts(&lake.member, &lake.store, &lake.workers, 1);
    parts.consensus = Arc::clone(&log) as _;
    (
        lake,
        log,
        Coordinator::new(parts, CoordinatorOptions::default()),
    )
}

fn batch(table: &str) -> BatchRequest {
    BatchRequest {
        table: table.into(),
        ..request("all", "x")
    }
}

async fn versions(node: &Coordinator, requests: &[BatchRequest]) -> Vec<Result<u64, Code>> {
    let results = futures::FutureExt::boxed(node.submit_all(requests))
        .await
        .into_iter();
    results
        .map(|result| result.map(|result| result.version.0).map_err(|e| e.code()))
        .collect()
}

#[tokio::test]
async fn a_failing_table_is_left_out_and_catches_up() {
    let (lake, log, node) = three_tables(false).await;
    lake.submit("first", "x").await.unwrap();
    let mut requests = ["b", TABLE, "missing", "c", "c"].map(batch);
    requests[1].offsets.insert(
        "topic/0".into(),
        OffsetRange {
            from: Some(77),
            to: 78,
        },
    );
    let invalid = Err(Code::InvalidArgument);
    assert_eq!(
        versions(&node, &requests).await,
        [Ok(1), invalid, Err(Code::TableNotFound), Ok(1), invalid]
    );
    assert_eq!(
        versions(&node, &["b", TABLE, "c"].map(batch)).await,
        [Ok(1), Ok(2), Ok(1)]
    );
    assert_eq!(*log.decided.lock().unwrap(), [2, 1]);
    assert!(
        lake.member
            .state()
            .tables
            .values()
            .all(|table| table.attempts.is_empty())
    );
}

#[tokio::test]
async fn another_node_publishes_all_tables_of_a_decision() {
    let (lake, log, node) = three_tables(true).await;
    assert_eq!(
        versions(&node, &["b", TABLE, "c"].map(batch)).await,
        [Err(Code::Io); 3]
    );
    assert_eq!(*log.decided.lock().unwrap(), [3]);
    lake.coordinator.recovery.recover().await.unwrap();
    assert!(
        lake.member
            .state()
            .tables
            .values()
            .all(|table| table.head == Some(TableVersion(1)))
    );
}

#[tokio::test]
async fn the_batches_of_a_fenced_pipeline_are_not_executed_again() {
    let (_lake, log, node) = three_tables(false).await;
    let mut requests = ["b", TABLE, "c"].map(batch);
    for request in &mut requests {
        request.key.sequence = Some(ProducerSequence {
            source: format!("{PIPELINE_PREFIX}dropped"),
            producer_epoch: 1,
            number: 1,
        });
    }
    assert_eq!(versions(&node, &requests).await, [Err(Code::Fenced); 3]);
    assert_eq!(log.attempts.load(Ordering::Relaxed), 3);
}
