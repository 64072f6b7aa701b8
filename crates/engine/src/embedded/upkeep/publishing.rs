//! Iceberg publication in the background of a process that keeps running.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::optimize::BackgroundUpkeep;
use crate::runtime::{pause, within};

/// The time between two searches for versions that no node is about to publish.
const SWEEP_PAUSE: Duration = Duration::from_secs(15);
/// The time before the first, in which a restarted node usually learns that it leads.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The time between two tables of a search, so that thousands are not loaded at once.
const TABLE_PAUSE: Duration = Duration::from_millis(50);

impl BackgroundUpkeep {
    /// Publishes a table once its interval has passed, or at once when the node stops.
    pub(crate) fn publish(&self, table: &str) {
        let (embedded, table) = (Arc::clone(&self.embedded), table.to_owned());
        let behind = Arc::clone(&self.behind);
        drop(self.threads.spawn(async move {
            let Some(wait) = embedded.publications.schedule_publication(&table).await else {
                return Ok(());
            };
            within(wait, embedded.entrance.closed()).await;
            let work = async move {
                embedded.publications.publish_metadata(&table).await;
                embedded
                    .publications
                    .update_entries_unless_queued(&table)
                    .await;
                Ok(())
            };
            if let Err(error) = behind.run(work).await {
                tracing::warn!(%error, "an Iceberg publication was interrupted; retrying later");
            }
            Ok(())
        }));
    }

    /// Brings a table's catalog entries up to its last publication.
    pub(super) fn update_entries(&self, table: &str) {
        let embedded = Arc::clone(&self.embedded);
        let table = table.to_owned();
        drop(self.threads.spawn(async move {
            embedded
                .publications
                .update_entries_unless_queued(&table)
                .await;
            Ok(())
        }));
    }

    /// On the leader, publishes what a failure or a lost node left unpublished. A table whose version keeps changing
    /// is left to the node that commits to it.
    pub(crate) async fn sweep(upkeep: Weak<Self>) {
        pause(FIRST_PAUSE).await;
        let mut before: Option<BTreeMap<_, _>> = None;
        // The strong references are brief, because they keep the data directory locked.
        while let Some(tables) = upkeep
            .upgrade()
            .map(|own| own.embedded.publications.unpublished())
        {
            for (table, head) in &tables {
                let is_idle = before
                    .as_ref()
                    .is_none_or(|before| before.get(table) == Some(head));
                if is_idle
                    && upkeep
                        .upgrade()
                        .is_some_and(|own| own.publish_if_leader(table))
                {
                    pause(TABLE_PAUSE).await;
                }
            }
            before = Some(tables);
            pause(SWEEP_PAUSE).await;
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.embedded.member().status().leads() && self.embedded.lake().is_confirmed()
    }

    fn publish_if_leader(&self, table: &str) -> bool {
        let is_leader = self.is_leader();
        if is_leader {
            self.publish(table);
        }
        is_leader
    }
}
