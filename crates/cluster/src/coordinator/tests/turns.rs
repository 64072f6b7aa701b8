//! Coordinators that take turns to write a table.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use tidegate_change::{BatchResult, Code, Error, Result, TableVersion};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::races::lake;
use super::support::{Lake, TABLE, check, request};
use crate::coordinator::writers::writer::{NO_SHARE, Writer};
use crate::coordinator::{MemoryShare, Watch};
use crate::metadata::NodeId;

/// Starts a long batch on node 0, and returns when it executes. It continues once the sender is used or dropped.
async fn start_long_batch(lake: &Lake) -> (JoinHandle<Result<BatchResult>>, oneshot::Sender<()>) {
    let (started, has_started) = oneshot::channel();
    let (resume, resumed) = oneshot::channel();
    *lake.workers.during.lock().unwrap() = Some(Box::new(move || {
        Box::pin(async move {
            started.send(()).unwrap();
            resumed.await.unwrap_or_default();
        })
    }));
    let coordinator = Arc::clone(&lake.coordinator);
    let long = request("long", &"x".repeat(2 << 20));
    let running = tokio::spawn(async move { coordinator.submit(&long).await });
    has_started.await.unwrap();
    (running, resume)
}

async fn has_turns(lake: &Lake, count: usize) {
    lake.member
        .when(|state| (state.live_turns().count() == count).then_some(()))
        .await;
}

#[derive(Default)]
struct TrackedShare(AtomicBool);

impl MemoryShare for TrackedShare {
    fn acquire(&self) -> BoxFuture<'_, Result<u64>> {
        self.0.store(true, Ordering::SeqCst);
        Box::pin(async { Ok(1 << 20) })
    }

    fn release(&self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn a_short_batch_waits_without_memory_for_a_long_one_on_another_node() {
    let lake = lake().await;
    let other = lake.another(1).await;
    let (long, resume) = start_long_batch(&lake).await;
    let share = TrackedShare(AtomicBool::new(true));
    let short = request("short", "y");
    let resume_once_it_waits = async {
        while share.0.load(Ordering::SeqCst) {
            tokio::task::yield_now().await;
        }
        resume.send(()).unwrap();
    };
    let (short, ()) = tokio::join!(other.submit_within(&short, &share), resume_once_it_waits);

    assert_eq!(long.await.unwrap().unwrap().version, TableVersion(1));
    assert_eq!(short.unwrap().version, TableVersion(2));
    assert!(share.0.load(Ordering::SeqCst));
    assert_eq!(lake.member.state().live_turns().count(), 0);
}

#[tokio::test]
async fn a_refresh_that_conflicts_is_repeated_in_a_turn() {
    let lake = lake().await;
    lake.another(1).await;
    let (id, _) = lake.coordinator.cluster.table_named(TABLE).await.unwrap();
    let needs_turn = || async {
        match lake.member.state().first_turn(&id) {
            Some(_) => Ok(()),
            None => Err(Error::new(Code::CommitConflict, "the table changed")),
        }
    };
    let mut writer = Writer::new(&lake.coordinator.writers, NO_SHARE);
    writer.lock(&id).await.unwrap();
    writer.refresh(&id, needs_turn).await.unwrap();
    assert_eq!(lake.member.state().live_turns().count(), 0);
}

#[tokio::test]
async fn a_cancelled_batch_leaves_the_queue() {
    let lake = lake().await;
    let other = lake.another(1).await;
    let (long, resume) = start_long_batch(&lake).await;
    let short = request("short", "y");
    let cancel = async {
        has_turns(&lake, 2).await;
        short.cancellation.cancel();
    };
    let (cancelled, ()) = tokio::join!(other.submit(&short), cancel);
    assert_eq!(cancelled.unwrap_err().code(), Code::Cancelled);
    assert_eq!(lake.member.state().live_turns().count(), 1);
    drop(resume);
    long.await.unwrap().unwrap();
}

#[tokio::test]
async fn the_turn_of_a_coordinator_that_is_gone_passes_on() {
    let lake = lake().await;
    let other = lake.another(1).await;
    let (long, resume) = start_long_batch(&lake).await;
    let short = request("short", "y");
    let take_over = async {
        has_turns(&lake, 2).await;
        let is_gone = |node| node == NodeId(0);
        other
            .recovery
            .take_over(&mut Watch::default(), &is_gone)
            .await
    };
    let (short, taken_over) = tokio::join!(other.submit(&short), take_over);
    taken_over.unwrap();
    assert_eq!(short.unwrap().version, TableVersion(1));

    // The node was only paused, and runs its batch again.
    drop(resume);
    assert_eq!(long.await.unwrap().unwrap().version, TableVersion(2));
    assert_eq!(check(&lake.store).await.len(), 2);
}

#[tokio::test]
async fn the_turn_of_dropped_work_is_released_and_no_other() {
    let lake = lake().await;
    let other = lake.another(1).await;
    let (long, _resume) = start_long_batch(&lake).await;
    let short = request("short", "y");
    let mut short = pin!(other.submit(&short));
    tokio::select! {
        result = &mut short => panic!("{result:?}"),
        () = has_turns(&lake, 2) => {}
    }
    lake.coordinator.writers.release_abandoned_turns().await;
    other.writers.release_abandoned_turns().await;
    assert_eq!(lake.member.state().live_turns().count(), 2);

    long.abort();
    assert!(long.await.unwrap_err().is_cancelled());
    lake.coordinator.writers.release_abandoned_turns().await;
    assert_eq!(short.await.unwrap().version, TableVersion(1));
}
