//! Batches pause for a compaction only while their table has a backlog of dead rows.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tidegate_apply::{Manifest, Work};
use tidegate_change::{Clock, Result};
use tidegate_delta::actions::Action;
use tidegate_delta::dv::{self, DeletionVector};
use tokio::time::{Instant, sleep_until};

use super::races::lake;
use super::support::{FakeWorkers, TABLE, parts, request};
use crate::{Coordinator, CoordinatorOptions, Workers};

/// Follows tokio's time, which the test pauses.
#[derive(Debug)]
struct TokioClock(Instant);

impl Clock for TokioClock {
    fn now_ms(&self) -> i64 {
        1_000
    }

    fn monotonic_ns(&self) -> u64 {
        self.0.elapsed().as_nanos().try_into().unwrap()
    }
}

/// Adds a file that claims 100 million rows, of which this percentage is deleted.
#[derive(Debug)]
struct DeadRows(i64);

#[async_trait]
impl Workers for DeadRows {
    async fn execute(&self, work: Work) -> Result<Manifest> {
        let vectors = [DeletionVector::from_positions([0])];
        let mut written = dv::write_packed(&work.root, work.attempt, 0, &vectors).await?;
        written[0].cardinality = self.0 * 1_000_000;
        let mut manifest = FakeWorkers::default().execute(work).await?;
        if let Some(Action::Add(file)) = manifest.actions.last_mut() {
            file.stats = Some(r#"{"numRecords":100000000}"#.into());
            file.deletion_vector = written.pop();
        }
        Ok(manifest)
    }
}

#[tokio::test]
async fn a_backlog_pauses_the_next_batch_for_as_long_as_the_compaction_waited() {
    // The compaction first asks for the lock after five seconds, and holds it for at most a minute.
    for (dead_percent, batch_ms, expected_seconds) in
        [(10, 8_500, 0), (50, 8_500, 3), (50, 100_000, 60)]
    {
        let lake = lake().await;
        let mut parts = parts(&lake.member, &lake.store, &lake.workers, 1);
        parts.workers = Arc::new(DeadRows(dead_percent));
        parts.clock = Arc::new(TokioClock(Instant::now()));
        let coordinator = Coordinator::new(parts, CoordinatorOptions::default());
        coordinator.submit(&request("load", "")).await.unwrap();
        let (id, _) = coordinator.cluster.table_named(TABLE).await.unwrap();

        tokio::time::pause();
        for lock in [
            coordinator.writers.locks.of(&id),
            coordinator.writers.job_locks.of(&id),
        ] {
            let two_batches = async {
                let first = lock.lock().await;
                sleep_until(Instant::now() + Duration::from_millis(batch_ms)).await;
                drop(first);
                let arrival = Instant::now();
                let _second = lock.lock().await;
                arrival.elapsed()
            };
            let pause = coordinator
                .compactor
                .with_back_pressure(&id, two_batches)
                .await;
            assert_eq!(pause.as_secs(), expected_seconds);
        }
        tokio::time::resume();
    }
}
