//! What a worker holds, and for how long.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidegate_apply::Limits;
use tidegate_apply::job::{CallError, Called, Order};
use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableRoot;

use super::jobs::IDLE_NS_MAX;
use super::{Gates, KEEP_EVERY, WorkToken, Worker, WorkerLink, WorkerLinks, WorkerParts};
use crate::metadata::NodeId;
use crate::placement::Seat;
use crate::workers::Stores;

/// A clock that a test moves, nanoseconds.
#[derive(Debug, Default)]
struct HandClock(AtomicU64);

impl Clock for HandClock {
    fn now_ms(&self) -> i64 {
        0
    }

    fn monotonic_ns(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

const TOKEN: WorkToken = WorkToken {
    secret: 7,
    epoch: 1,
};

/// No tables and no other workers.
#[derive(Debug)]
struct Nothing;

impl Stores for Nothing {
    fn open(&self, location: &str) -> Result<TableRoot> {
        Err(Error::new(Code::InvalidLocation, location))
    }
}

impl WorkerLinks for Nothing {
    fn link(&self, _: &Seat) -> Called<Arc<dyn WorkerLink>> {
        Err(CallError::not_held("nothing"))
    }
}

fn worker(clock: Arc<dyn Clock>) -> Arc<Worker> {
    let outside = || Error::new(Code::PermissionDenied, "outside");
    Worker::new(WorkerParts {
        gates: Gates {
            copies: None,
            exports: None,
            files: Arc::new(move |path| {
                path.starts_with("/in")
                    .then(|| path.to_owned())
                    .ok_or_else(outside)
            }),
            objects: Arc::new(move |_| Err(outside())),
        },
        stores: Arc::new(Nothing),
        links: Arc::new(Nothing),
        clock,
        limits: Limits::default(),
        run_entries_min: 0,
        node: NodeId(1),
        incarnation: 1,
    })
}

/// A task that hashes a file.
fn hashing(path: &str) -> Order {
    let source = serde_json::json!({"number": 0, "name": "a", "bytes": 1, "path": path, "access": {"shared": null}});
    let segment = serde_json::json!({"source": [0, {"start": 0, "end": 1}]});
    let task = serde_json::json!({"hash": {"context": "", "offset": 0, "segments": [segment], "sources": [source]}});
    let attempt = tidegate_change::AttemptId {
        writer: tidegate_change::WriterId(1),
        index: 1,
    };
    let order = serde_json::json!({"number": 0, "writer": 0, "attempt": attempt, "task": task});
    serde_json::from_str(&order.to_string()).unwrap()
}

#[tokio::test]
async fn only_what_the_node_is_configured_for_is_opened_for_others() {
    let worker = worker(Arc::new(HandClock::default()));
    for (path, code) in [
        ("/out/a.jsonl", Code::PermissionDenied),
        ("/in/a.jsonl", Code::NotFound),
    ] {
        let failed = worker.run(TOKEN, &hashing(path), false, None).await;
        assert_eq!(failed.unwrap_err().into_error().code(), code);
    }
}

#[tokio::test]
async fn a_task_of_an_older_placement_is_rejected() {
    let worker = worker(Arc::new(HandClock::default()));
    worker.learn_epoch(TOKEN.epoch + 1);
    let rejected = worker
        .run(TOKEN, &hashing("/in/a.jsonl"), false, None)
        .await;
    assert!(matches!(rejected, Err(CallError::Stale(error)) if error.code() == Code::Fenced));
    assert_eq!(worker.jobs_count(), 0);
}

#[test]
fn what_is_held_for_a_coordinator_that_is_gone_goes_without_further_work() {
    let clock = Arc::new(HandClock::default());
    let worker = worker(Arc::clone(&clock) as Arc<dyn Clock>);
    drop(worker.enter(TOKEN).unwrap());
    worker.learn_epoch(1);
    assert_eq!(worker.jobs_count(), 1);
    clock.0.store(IDLE_NS_MAX + 1, Ordering::SeqCst);
    worker.learn_epoch(1);
    assert_eq!(worker.jobs_count(), 0);
}

#[tokio::test]
async fn what_a_coordinator_still_works_on_stays() {
    let clock = Arc::new(HandClock::default());
    let worker = worker(Arc::clone(&clock) as Arc<dyn Clock>);
    drop(worker.enter(TOKEN).unwrap());
    for n in 1..=10 {
        let kept_every = u64::try_from(KEEP_EVERY.as_nanos()).unwrap();
        clock.0.store(n * kept_every, Ordering::SeqCst);
        worker.keep(TOKEN).await.unwrap();
        worker.learn_epoch(1);
    }
    assert!(clock.monotonic_ns() > IDLE_NS_MAX);
    assert_eq!(worker.jobs_count(), 1);
}
