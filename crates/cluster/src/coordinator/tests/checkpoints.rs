//! A checkpoint whose writer is paused while the table is dropped and created again.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use async_trait::async_trait;
use tidegate_change::{Result, TableVersion, WriterId};
use tidegate_delta::store::LocalStore;

use super::support::{Lake, TABLE, objects, parts, spec};
use crate::metadata::{Entry, State};
use crate::{Applied, Consensus, Coordinator, CoordinatorOptions};

/// Lets another node recreate the table just after one read.
#[derive(Debug)]
struct Paused {
    other: Arc<Coordinator>,
    reads_left: AtomicI32,
}

#[async_trait]
impl Consensus for Paused {
    fn known_state(&self) -> Arc<State> {
        self.other.cluster.known_state()
    }

    fn writer(&self) -> WriterId {
        self.other.cluster.consensus.writer()
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        self.other.cluster.propose(entry).await
    }

    async fn read(&self) -> Result<Arc<State>> {
        let state = self.other.cluster.state().await;
        if self.reads_left.fetch_sub(1, Ordering::SeqCst) == 0 {
            self.other.definitions.drop_table(TABLE, false).await?;
            self.other.definitions.create(spec(), TABLE).await?;
        }
        state
    }
}

#[tokio::test]
async fn a_checkpoint_never_enters_the_log_of_a_recreated_table() {
    for reads in 0.. {
        let directory = tempfile::tempdir().unwrap();
        let lake = Lake::new(
            Arc::new(LocalStore::new(directory.path())),
            CoordinatorOptions::default(),
        )
        .await;
        lake.submit("b1", "x").await.unwrap();
        let paused = Arc::new(Paused {
            other: Arc::clone(&lake.coordinator),
            reads_left: AtomicI32::new(reads),
        });
        let mut parts = parts(&lake.member, &lake.store, &lake.workers, 1);
        parts.consensus = Arc::clone(&paused) as _;
        let written = Coordinator::new(parts, CoordinatorOptions::default())
            .retention
            .checkpoint(TABLE)
            .await;
        if paused.reads_left.load(Ordering::SeqCst) >= 0 {
            assert_eq!(
                lake.log().last_checkpoint().await.unwrap(),
                Some(written.unwrap().version)
            );
            break;
        }
        assert_eq!(
            lake.log().latest_version().await.unwrap(),
            Some(TableVersion(0)),
            "read {reads}"
        );
        assert!(objects(&lake.store).await.is_empty(), "read {reads}");
    }
}
