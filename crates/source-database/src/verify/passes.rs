//! Passes over the tables of a running pipeline, one key range at a time, and checks the repairs of what it finds.

use std::time::Duration;

use tidegate_stream::host::sleep;
use tidegate_stream::run::Failure;

use super::budget::BURST;
use super::comparer::{Compared, Extent, RANGE_ROWS, STAGED_ROWS_MAX};
use super::exchange::is_comparable;
use super::repairs::{self, PassEffects};
use super::results::{PassStage, UpdateKind, add_range, is_finding};
use super::worker::{IDLE_INTERVAL, Worker};
use crate::progress::verification::Pass;
use crate::progress::{HasDatabaseTable, is_merged};

/// The search for due tables reads all of them, so its interval grows with their number.
const SEARCH_INTERVAL_PER_TABLE_MS: u64 = 2;
/// After this long, a large table lets the other tables that are due go first.
const TURN_MAX: Duration = Duration::from_secs(10 * 60);

pub(super) struct PassTask<'a> {
    worker: Worker<'a>,
    /// From this time on, a single run only confirms and repairs what it has found.
    deadline: Option<Duration>,
}

impl<'a> PassTask<'a> {
    pub(super) fn new(worker: Worker<'a>) -> Self {
        let running = worker.running;
        let deadline = running
            .policy
            .is_single_run
            .then(|| running.host.elapsed() + BURST);
        Self { worker, deadline }
    }

    /// Verifies the tables that are due, until the future is dropped.
    pub(super) async fn run(mut self) {
        let running = self.worker.running;
        loop {
            let search_interval = SEARCH_INTERVAL_PER_TABLE_MS * running.source_count() as u64;
            for table in running.due_tables() {
                if !self.worker.unconfirmed.contains_key(&table) {
                    self.take_turn(&table).await;
                }
                self.confirm_findings().await;
            }
            self.confirm_findings().await;
            self.worker.comparer.database.close().await;
            sleep(IDLE_INTERVAL + Duration::from_millis(search_interval)).await;
        }
    }

    /// Verifies the tables that are due in a single run, until its time is up.
    pub(super) async fn run_once(mut self) {
        let running = self.worker.running;
        for table in running.due_tables() {
            loop {
                if running.is_repairing(&table) {
                    running.run_mirror().await;
                }
                if !Box::pin(self.advance_pass(&table)).await
                    && !self.worker.unconfirmed.contains_key(&table)
                {
                    break;
                }
            }
        }
        self.worker.comparer.database.close().await;

        let needs_comparisons = running
            .exchange()
            .updates
            .iter()
            .any(|update| !update.pass.repairable.is_empty());
        if needs_comparisons {
            running.run_mirror().await;
        }
    }

    async fn confirm_findings(&mut self) {
        let due = Vec::from_iter(
            self.worker
                .unconfirmed
                .keys()
                .filter(|table| !self.worker.is_postponed(table))
                .cloned(),
        );
        for table in due {
            self.take_turn(&table).await;
        }
    }

    async fn take_turn(&mut self, table: &str) {
        let running = self.worker.running;
        let is_requested = running.read(|checkpoint| {
            checkpoint
                .tables
                .get(table)
                .is_some_and(|progress| progress.database().verify.is_requested)
        });

        let suspended = self
            .worker
            .comparer
            .database
            .pacing
            .take_if(|_| is_requested);
        let end = running.host.elapsed() + TURN_MAX;
        while running.host.elapsed() < end {
            self.worker.comparer.database.pause().await;
            if !Box::pin(self.advance_pass(table)).await {
                break;
            }
        }
        if suspended.is_some() {
            self.worker.comparer.database.pacing = suspended;
        }
    }

    /// Makes the next step of a table's pass: a range, a request for repairs, or the check of one. Returns whether
    /// another can follow.
    async fn advance_pass(&mut self, table: &str) -> bool {
        let running = self.worker.running;
        let is_second_check = self.worker.unconfirmed.remove(table).is_some();
        if running.is_repairing(table) {
            return false;
        }
        let earlier =
            running.read(|checkpoint| checkpoint.tables.get(table)?.database().verify.pass.clone());
        let mut pass = earlier.as_deref().cloned().unwrap_or_else(|| Pass {
            started_ms: running.host.now_ms(),
            ..Pass::default()
        });

        let is_late = self
            .deadline
            .is_some_and(|deadline| deadline <= running.host.elapsed());
        let effects =
            if let Some(position) = pass.repairs.iter().position(|repair| repair.is_requested) {
                Box::pin(self.check_repair(table, &mut pass, position)).await
            } else if pass.is_read || (is_late && !is_second_check) {
                Some(repairs::request(&mut pass)).filter(|effects| !effects.is_empty())
            } else {
                Box::pin(self.compare_range(table, &mut pass, is_second_check)).await
            };
        let Some(effects) = effects else {
            return false;
        };

        let begins_repairs = pass.is_read || pass.repairs.iter().any(|repair| repair.is_requested);
        let stage = if pass.is_read && pass.repairs.is_empty() {
            PassStage::Ends
        } else if begins_repairs && !std::mem::replace(&mut pass.is_reported, true) {
            PassStage::Repairs
        } else {
            PassStage::Continues
        };
        pass.advanced_ms = running.host.now_ms();
        running.publish(table, pass, UpdateKind::Range { earlier, stage }, effects);
        stage != PassStage::Ends
    }

    /// Compares a table's next range. None if the pass must wait.
    async fn compare_range(
        &mut self,
        table: &str,
        pass: &mut Pass,
        is_second_check: bool,
    ) -> Option<PassEffects> {
        let running = self.worker.running;
        let [source, next_source] = running.sources_from(table, &pass.source);
        let source = source?;
        let is_followed = is_comparable(running.state(table, &source));
        // One tenant does not stop the verification of the others, but a table's only source is waited for.
        if !is_followed && !running.read(|checkpoint| is_merged(checkpoint, table)) {
            return None;
        }
        pass.source.clone_from(&source);

        // A single run has small ranges, so that the last one ends soon after its deadline.
        let rows_max = if running.policy.is_single_run {
            RANGE_ROWS.min(running.spec.trigger.max_events.get() as u64)
        } else {
            STAGED_ROWS_MAX
        };
        let extent = Extent::Next {
            after: pass.range.clone(),
            rows_max,
        };
        let result = if !is_followed {
            Ok(Compared::skipped(format!("it is not following {source}")))
        } else if is_second_check {
            self.worker
                .compare_after(&mut None, table, &source, extent)
                .await
        } else {
            Box::pin(self.worker.comparer.compare(table, &source, extent)).await
        };
        pass.bytes += self.worker.record_transfer(table);
        // The table's state explains whatever a comparison found after the table stopped following.
        if is_followed && !is_comparable(running.state(table, &source)) {
            return None;
        }
        let rules = running.rules(table, &source);
        let is_first = pass.failure.is_none() && pass.counts().differences() == 0;
        if is_finding(&result)
            && !is_second_check
            && (is_first || repairs::may_halt(&result, rules))
        {
            self.worker.postpone(table);
            return None;
        }

        let effects = add_range(pass, result, rules);
        if pass.range.is_none() {
            match next_source {
                Some(next_source) => pass.source = next_source,
                None => pass.is_read = true,
            }
        }
        tracing::debug!(
            table,
            source,
            is_last = pass.is_read,
            "verified a key range"
        );
        Some(Vec::from_iter(
            effects.into_iter().map(|effect| (source.clone(), effect)),
        ))
    }

    /// Compares a range again after its repair. None if the pass must wait.
    async fn check_repair(
        &mut self,
        table: &str,
        pass: &mut Pass,
        position: usize,
    ) -> Option<PassEffects> {
        let running = self.worker.running;
        let repair = pass.repairs.get(position)?;
        let source = repair.source.clone();
        let extent = repair.range.clone().map_or(Extent::All, Extent::Again);
        let is_followed = is_comparable(running.state(table, &source));
        if !is_followed && !running.read(|checkpoint| is_merged(checkpoint, table)) {
            return None;
        }

        self.worker.comparer.database.cost_factor = 2;
        let result = if is_followed {
            Some(Box::pin(self.worker.comparer.compare(table, &source, extent)).await)
        } else {
            None
        };
        pass.bytes += self.worker.record_transfer(table);
        self.worker.comparer.database.cost_factor = 1;
        tracing::debug!(table, source, "checked a repair");

        // Without a result, the range still counts as different.
        let effect = match result.filter(|_| is_comparable(running.state(table, &source))) {
            Some(Ok(compared)) => repairs::check(pass, position, compared),
            unchecked => {
                pass.repairs.remove(position);
                if let Some(Err(error)) = unchecked {
                    pass.failure = Some(Failure::from(&error).to_string());
                }
                None
            }
        };
        Some(Vec::from_iter(effect.map(|effect| (source, effect))))
    }
}
