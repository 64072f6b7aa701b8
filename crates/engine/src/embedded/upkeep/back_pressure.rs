//! Delays batches whose small files arrive faster than compaction merges them.
//!
//! A batch waits only while its table has such a backlog and a short job is at work on it. So it never waits for files
//! that no job would merge, nor for a compaction that keeps failing. A process without background maintenance compacts
//! after each batch instead.

use std::time::Duration;

use tidegate_apply::compaction::has_small_file_backlog;
use tidegate_apply::job::{Activity, WaitCause};
use tidegate_change::Result;
use tidegate_cluster::BatchRequest;

use crate::embedded::TableEngine;
use crate::runtime::{pause, within};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The longest delay of a batch, so that a hanging job cannot stop the stream.
const DELAY_MAX: Duration = Duration::from_secs(60);

impl TableEngine {
    /// Waits until compaction has caught up with the tables of a batch.
    pub(crate) async fn wait_for_compaction(&self, requests: &[BatchRequest]) {
        let Some(background) = self.scheduling.background().upgrade() else {
            return;
        };
        let caught_up = async {
            for BatchRequest { table, .. } in requests {
                while background.has_short_job(table) && self.is_behind(table).await {
                    Activity::wait_for(WaitCause::Compaction, pause(CHECK_INTERVAL)).await;
                }
            }
        };
        if within(DELAY_MAX, caught_up).await.is_none() {
            tracing::warn!("compaction is still behind after a minute; applying the batch anyway");
        }
    }

    /// Whether automatic compaction has far more small files to merge than usual.
    pub(super) async fn is_behind(&self, table: &str) -> bool {
        let has_backlog = async || -> Result<bool> {
            let snapshot = self.cluster().known_snapshot(table).await?;
            Ok(has_small_file_backlog(&snapshot, self.compaction_bounds())
                && self.merges_by_itself(table).await?)
        };
        has_backlog().await.unwrap_or_else(|error| {
            tracing::warn!(table, %error, "failed to measure the compaction backlog");
            false
        })
    }
}
