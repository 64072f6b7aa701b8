//! What a worker holds, and for how long.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidegate_apply::Limits;
use tidegate_change::clock::Clock;
use tidegate_change::{AttemptId, Code, Error, Result, WriterId};
use tidegate_delta::TableRoot;
use tidegate_rpc::internal;
use tidegate_rpc::internal::work_service_server::WorkService;
use tidegate_rpc::status::error_of;
use tokio::runtime::Handle;
use tonic::Request;

use super::grpc::{SourceGate, WorkEndpoint};
use super::{
    CallError, Called, IDLE_NS_MAX, KEEP_EVERY, WorkToken, Worker, WorkerLink, WorkerLinks,
    WorkerParts,
};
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
    attempt: AttemptId {
        writer: WriterId(1),
        index: 1,
    },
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

fn worker(clock: Arc<dyn Clock>) -> Worker {
    Worker::new(WorkerParts {
        stores: Arc::new(Nothing),
        links: Arc::new(Nothing),
        clock,
        limits: Limits::default(),
        run_entries_min: 0,
        node: NodeId(1),
        incarnation: 1,
    })
}

#[tokio::test]
async fn only_what_the_node_is_configured_for_is_opened_for_others() {
    let gate: SourceGate = Arc::new(|path| match path.starts_with("/in") {
        true => Ok(path.to_owned()),
        false => Err(Error::new(Code::PermissionDenied, "outside")),
    });
    let worker = Arc::new(worker(Arc::new(HandClock::default())));
    let endpoint = WorkEndpoint::new(
        worker,
        Handle::current(),
        (
            gate,
            Arc::new(|_| Err(Error::new(Code::PermissionDenied, "outside"))),
        ),
    );
    let refusal = async |path: &str| {
        let request = internal::ReadSourcesRequest {
            seat: Some(internal::Seat {
                node_id: 1,
                incarnation: 1,
                ..internal::Seat::default()
            }),
            sources: vec![internal::SharedSource {
                path: path.into(),
                ..internal::SharedSource::default()
            }],
            ..internal::ReadSourcesRequest::default()
        };
        let answer = endpoint.read_sources(Request::new(request)).await;
        error_of(&answer.err().unwrap()).code()
    };
    assert_eq!(refusal("/etc/passwd").await, Code::PermissionDenied);
    // The request says nothing of how to read.
    assert_eq!(refusal("/in/a.jsonl").await, Code::InvalidArgument);
}

#[test]
fn what_is_held_for_a_coordinator_that_is_gone_goes_without_further_work() {
    let clock = Arc::new(HandClock::default());
    let worker = worker(Arc::clone(&clock) as Arc<dyn Clock>);
    drop(worker.enter(&TOKEN).unwrap());
    worker.learn_epoch(1);
    assert_eq!(worker.sessions_count(), 1);
    clock.0.store(IDLE_NS_MAX + 1, Ordering::SeqCst);
    worker.learn_epoch(1);
    assert_eq!(worker.sessions_count(), 0);
}

#[tokio::test]
async fn what_a_coordinator_still_works_on_stays() {
    let clock = Arc::new(HandClock::default());
    let worker = worker(Arc::clone(&clock) as Arc<dyn Clock>);
    drop(worker.enter(&TOKEN).unwrap());
    for n in 1..=10 {
        let kept_every = u64::try_from(KEEP_EVERY.as_nanos()).unwrap();
        clock.0.store(n * kept_every, Ordering::SeqCst);
        worker.keep(TOKEN).await.unwrap();
        worker.learn_epoch(1);
    }
    assert!(clock.monotonic_ns() > IDLE_NS_MAX);
    assert_eq!(worker.sessions_count(), 1);
}
