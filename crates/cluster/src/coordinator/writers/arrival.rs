//! A writer's place in the order of submission, and work of several steps that keeps one place.

use futures::future::BoxFuture;
use tidegate_change::Result;

use super::WriterQueue;
use super::writer::{NO_SHARE, Writer};
use crate::coordinator::WriterContext;
use crate::metadata::{Arrival, Passage, TableId, WriterPlace};

impl WriterQueue {
    /// The arrival of this writer: that of its job or its first step, or else at this log index or now.
    pub(crate) fn arrival(&self, index: Option<u64>) -> Arrival {
        self.context.arrival().unwrap_or_else(|| Arrival {
            index: index.unwrap_or_else(|| self.cluster.known_state().last_applied),
            serial: self.tickets.next_number(),
        })
    }

    /// Runs work after the jobs and the waiting writers that were submitted before it, and keeps later ones behind all its
    /// steps. `local_queue` completes when the batches that this node has queued have committed or have their own place.
    ///
    /// The work must write with the context that it receives. Otherwise it waits behind its own reservation.
    ///
    /// # Errors
    /// Those of the work, or of the log.
    pub async fn in_order<'w, T>(
        &self,
        table: &TableId,
        passage: Passage,
        local_queue: BoxFuture<'_, ()>,
        work: impl FnOnce(WriterContext) -> BoxFuture<'w, Result<T>>,
    ) -> Result<T> {
        let arrival = self.arrival(None);
        if !self.cluster.known_state().has_order(table, arrival) {
            return work(self.context.clone()).await;
        }
        let place = WriterPlace {
            passage,
            ..WriterPlace::of_edit(table, arrival, self.context.job())
        };
        let mut writer = Writer::new(self, NO_SHARE);
        writer.add_table(table);
        let ordered = Box::pin(async {
            writer.reserve(&place).await?;
            local_queue.await;
            writer.wait_for_jobs(&place).await?;
            work(self.context.with_arrival(arrival)).await
        });
        let result = ordered.await;
        writer.finish().await;
        result
    }

    /// Waits until no job works on a branch of the table, whose commit would undo a compaction.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `CANCELLED`, or a failure of the log.
    pub fn wait_for_branch<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, _) = self.cluster.known_table_named(table).await?;
            let place = WriterPlace::of_compaction(&id);
            if !self.cluster.known_state().must_wait(&place) {
                return Ok(());
            }
            Writer::new(self, NO_SHARE).wait_for_jobs(&place).await
        })
    }
}
