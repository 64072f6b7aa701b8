//! The steps of an erasure after its first commit: they delete earlier versions and other copies, and store the receipt.

use std::time::Duration;

use tidegate_apply::erasure::{Erasures, HistoryStart, add_warnings};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_cluster::metadata::{NodeId, Scrub};

use super::consumers::{self, Consumer, Consumers};
use super::report::Receipt;
use super::{Eraser, OrderTerms};
use crate::runtime::pause;

const POLL_PAUSE: Duration = Duration::from_millis(100);
/// How long a job waits for running pipelines to read the deletes, and for older commits and compactions to end.
const PATIENCE: Duration = Duration::from_secs(600);
/// How long an erasure waits for the other nodes.
const NODES_PATIENCE: Duration = Duration::from_secs(15);
/// How long it waits for a paced pipeline to commit a batch, which can have 1 GiB.
const SPOOL_PATIENCE: Duration = Duration::from_secs(120);

impl Eraser {
    /// Waits until a condition holds. Returns false if the time is over first.
    async fn wait_until<F: Future<Output = Result<bool>>>(
        &self,
        limit: Duration,
        holds: impl Fn() -> F,
    ) -> Result<bool> {
        let cancellation = self.tables.coordinator.context().cancellation();
        for _ in 0..limit.as_millis() / POLL_PAUSE.as_millis() {
            if holds().await? {
                return Ok(true);
            }
            cancellation.check()?;
            pause(POLL_PAUSE).await;
        }
        holds().await
    }

    /// Deletes all versions before the last removal, and searches the table for its erased keys.
    pub(super) async fn purge_history(
        &self,
        table: &str,
        terms: &OrderTerms,
        receipt: &mut Receipt,
    ) -> Result<HistoryStart> {
        let start = self.tables.coordinator.privacy.start_history(table).await?;
        self.tables.after_commit(table).await;
        receipt.oldest_version = start.version;
        receipt.note_consumers(Box::pin(self.await_consumers(table, start, terms.force)).await?);
        let erasures = Box::pin(self.delete_history(table, start, receipt)).await?;
        Box::pin(self.delete_copies(table, receipt)).await?;
        Box::pin(self.clean_staged_files(table, receipt)).await?;
        receipt.search = self.search(table).await?;
        receipt.search.is_unfinished = false;
        let work = self.latest(table).await?;
        receipt.note_rewritten(erasures.unfinished.unwrap_or_default(), &work.resolved.spec);
        add_warnings(&mut receipt.warnings, erasures.warnings);
        Ok(start)
    }

    /// Fails unless the receipt's search is clean. Otherwise it stores the receipt, and ends the erasure.
    pub(super) async fn conclude_erasure(
        &self,
        table: &str,
        start: HistoryStart,
        receipt: &mut Receipt,
    ) -> Result<()> {
        receipt.search.require_clean(table)?;
        self.store_receipt(table, start.version, receipt).await?;
        self.tables
            .coordinator
            .privacy
            .finish_erasure(table, start)
            .await?;
        self.tables.after_commit(table).await;
        Ok(())
    }

    pub(super) async fn store_receipt(
        &self,
        table: &str,
        version: u64,
        receipt: &mut Receipt,
    ) -> Result<()> {
        self.require_job_ownership().await?;
        let reader = self.tables.current_reader().await?;
        let location = self.tables.lake().shown(&reader.location(table)?);
        receipt.conclude(self.tables.options.clock.now_ms());
        receipt
            .store(&reader.root(table)?, &location, version)
            .await
    }

    /// Makes a table's paced pipelines commit what they have read. Returns those that have not done so in time.
    pub(super) async fn commit_spools(&self, table: &str, limit: Duration) -> Result<Vec<String>> {
        let mut late = Vec::new();
        let writers = self.pipelines()?.paced_writers(table)?;
        for pipeline in writers {
            let Some(number) = self.tables.request_commit(&pipeline).await? else {
                continue;
            };
            let is_answered = || {
                let requests = self.tables.commit_requests(&pipeline);
                std::future::ready(Ok(requests.is_none_or(|requests| !requests.is_open(number))))
            };
            if !self.wait_until(limit, is_answered).await? {
                late.push(pipeline);
            }
        }
        Ok(late)
    }

    /// Removes what the private state of views and the nodes' disks have of the table.
    pub(super) async fn delete_copies(&self, table: &str, receipt: &mut Receipt) -> Result<()> {
        for pipeline in Box::pin(self.commit_spools(table, SPOOL_PATIENCE)).await? {
            let message = format!(
                "pipeline {pipeline} has a batch from before the erasure on its node's disk until its next commit"
            );
            receipt
                .warnings
                .push(Warning::new(WarningCode::ErasureIncomplete, message));
        }
        Box::pin(self.erase_view_state(table)).await?;
        receipt.nodes_pending = Box::pin(self.scrub_nodes()).await?;
        receipt.workers_absent = self.tables.member().state().absent_workers();
        Ok(())
    }

    /// The consumers, once all of them have read the deletes.
    async fn await_consumers(
        &self,
        table: &str,
        start: HistoryStart,
        force: bool,
    ) -> Result<Consumers> {
        let is_settled = || async {
            let (id, _) = self.tables.cluster().table_named(table).await?;
            let consumers = self.pipelines()?.of_feed(&id, start.unchanged_from)?;
            let mut is_settled = true;
            for Consumer {
                pipeline,
                is_behind,
                is_running,
                ..
            } in consumers
            {
                if let Some(pipeline) = pipeline
                    && is_behind
                    && is_running
                {
                    self.tables.end_paced_wait(&pipeline).await?;
                    is_settled = false;
                }
            }
            Ok(is_settled)
        };
        // Only a node runs pipelines next to an erasure.
        if self.tables.coordinator.context().run().is_some() && !force {
            self.wait_until(PATIENCE, is_settled).await?;
        }
        let consumers = self.consumers(table, start.unchanged_from).await?;
        match force {
            true => Ok(consumers),
            false => consumers::require_current(table, &consumers.tables).map(|()| consumers),
        }
    }

    async fn delete_history(
        &self,
        table: &str,
        start: HistoryStart,
        receipt: &mut Receipt,
    ) -> Result<Erasures> {
        let erasures = Erasures::of(&*self.tables.cluster().snapshot(table).await?)?;
        let first_clean = self
            .tables
            .coordinator
            .privacy
            .first_clean_attempt(table, start)
            .await?;
        let have_ended = || async {
            let (_, state) = self.tables.cluster().table_named(table).await?;
            let attempts = state.oldest_alive().zip(first_clean);
            Ok(attempts.is_none_or(|(oldest, first_clean)| oldest >= first_clean))
        };
        if !self.wait_until(PATIENCE, have_ended).await? {
            let message = format!(
                "table {table}: a batch or compaction from before the erasure is still running"
            );
            return Err(Error::new(Code::TimedOut, message)
                .with_hint("repeat the erasure when it has ended"));
        }
        let unfinished = self
            .tables
            .lake()
            .remove_unfinished(&self.tables.reader().root(table)?, start.time_ms)?;
        self.tables.publications.check_and_publish(table).await;
        let deleted = self
            .tables
            .coordinator
            .privacy
            .delete_history(table, start)
            .await?;
        let entry_files = Box::pin(self.tables.entry_files.expire_entry_files(table)).await?;
        receipt.files_deleted += deleted.files + deleted.log_files + unfinished + entry_files;
        Ok(erasures)
    }

    /// Drops the private tables of views, which no user could erase. The table's history is deleted by now, so only a
    /// state table that is already being created can still receive its values.
    async fn erase_view_state(&self, table: &str) -> Result<()> {
        let started = self.tables.unfinished_state_tables();
        let have_finished = || {
            let unfinished = self.tables.unfinished_state_tables();
            std::future::ready(Ok(!started.iter().any(|name| unfinished.contains(name))))
        };
        if !self.wait_until(PATIENCE, have_finished).await? {
            let message =
                format!("table {table}: a view refresh from before the erasure is still running");
            return Err(Error::new(Code::TimedOut, message)
                .with_hint("repeat the erasure when it has ended"));
        }
        self.tables
            .drop_state_tables(&self.tables.state_tables_with_values_of(table).await?)
            .await
    }

    /// Asks all nodes to clean up. Returns those that have not done so in time.
    async fn scrub_nodes(&self) -> Result<Vec<NodeId>> {
        super::SealedValues::discard_all(&self.tables).await?;
        self.tables
            .coordinator
            .privacy
            .scrub(Scrub::Request)
            .await?;
        let is_done = || async {
            match self.tables.scrub_if_due().await {
                Err(error) if error.code() == Code::TimedOut => Ok(false),
                done => done.map(|()| self.pending_nodes().is_empty()),
            }
        };
        self.wait_until(NODES_PATIENCE, is_done).await?;
        Ok(self.pending_nodes())
    }

    /// A removed node never serves again.
    pub(super) fn pending_nodes(&self) -> Vec<NodeId> {
        self.tables.member().with_state(|state| {
            state
                .scrubbing
                .pending
                .difference(&state.removed)
                .copied()
                .collect()
        })
    }
}
