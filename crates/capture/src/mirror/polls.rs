//! Polls tables in the background, in place of a log, and schedules the comparisons that find what polls cannot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Error, Result};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::batch::TableShare;
use super::driver::{Driver, Wakeup};
use super::polled::UNREAD;
use super::source::{Database, OnCommit, Poll, Poller};
use super::state::Mirror;
use super::target::{Checkpoint, News, Status, Target};
use crate::{CopyPlan, Lsn, sleep};

/// How long a finished poll waits for the others, to share their commit.
const LINGER_STEP: Duration = Duration::from_millis(10);
const LINGER_STEPS: usize = 20;
const TRIGGER_INTERVAL_MIN: Duration = Duration::from_millis(150);

struct Running {
    /// Its result, and the end of the pause after it.
    result: mpsc::Receiver<(Result<Poll>, Duration)>,
    start: Lsn,
    /// Dropping it stops the poll.
    _task: JoinSet<()>,
}

#[derive(Default)]
pub(super) struct Polls {
    running: BTreeMap<String, Running>,
    /// The results that the current batch commits, each with the start of its poll.
    finished: BTreeMap<String, (Lsn, Result<Poll>)>,
    /// A poll is followed by a pause as long as itself, so that a slow one does not occupy the database.
    pauses: BTreeMap<String, Duration>,
    /// None before the first turn.
    next_trigger: Option<Duration>,
    has_result: Arc<Notify>,
}

impl Polls {
    pub(super) fn cancel(&mut self, table: &str) {
        self.running.remove(table);
        self.finished.remove(table);
    }

    pub(super) fn is_running(&self, table: &str) -> bool {
        self.running.contains_key(table)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Takes the finished polls into the current batch. Returns the tables that have changes.
    pub(super) fn collect(&mut self) -> Vec<String> {
        let mut changed = Vec::new();
        let ended = self.running.extract_if(.., |_, poll| {
            !poll.result.is_empty() || poll.result.is_closed()
        });
        for (table, mut poll) in ended {
            let received = poll.result.try_recv();
            let (result, pause_end) = received
                .unwrap_or_else(|_| (Err(Error::internal("a poll panicked")), Duration::ZERO));
            if result.as_ref().is_ok_and(|poll| poll.changes.is_some()) {
                changed.push(table.clone());
            }
            self.pauses.insert(table.clone(), pause_end);
            self.finished.insert(table, (poll.start, result));
        }
        changed
    }

    /// Waits until a poll has finished.
    pub(super) async fn ready(&self) {
        while self.running.values().all(|poll| poll.result.is_empty()) {
            self.has_result.notified().await;
        }
        for _ in 0..LINGER_STEPS {
            if self.running.values().all(|poll| !poll.result.is_empty()) {
                break;
            }
            sleep(LINGER_STEP).await;
        }
    }
}

impl<D: Database> Driver<'_, D> {
    /// Whether a table has yet to receive all rows of its source for the first time.
    pub(super) fn is_unread(mirror: &Mirror<D::Tracking>) -> bool {
        mirror.is_copying() || (!D::HAS_LOG && mirror.next == UNREAD)
    }

    /// Adds the collected polls to a batch. Returns what follows the commit of each.
    pub(super) async fn take_polls(
        &mut self,
        shares: &mut BTreeMap<String, TableShare>,
    ) -> Result<BTreeMap<String, OnCommit>> {
        let mut on_commit = BTreeMap::new();
        for (table, (start, result)) in std::mem::take(&mut self.polls.finished) {
            match result {
                Ok(poll) => {
                    shares.insert(
                        table.clone(),
                        TableShare {
                            changes: poll.changes,
                            next: Some(start),
                            ..TableShare::default()
                        },
                    );
                    on_commit.insert(table, poll.on_commit);
                }
                Err(error) => self.fail(&table, error).await?,
            }
        }
        Ok(on_commit)
    }

    /// Acts on the result of [`Poll::on_commit`].
    pub(super) fn end_poll(&mut self, table: &str, needs_comparison: Result<bool>) {
        match (needs_comparison, self.mirror_mut(table)) {
            (Ok(true), Some(mirror)) => {
                tracing::debug!(table, "a poll requested a comparison");
                mirror.compared = None;
                mirror.queue_reconciliation(UNREAD);
            }
            (Err(error), _) => self
                .target
                .report(News::Notice(&format!("table {table}: {error}"))),
            (Ok(_), _) => {}
        }
    }
}

impl<'a, P: Poller> Driver<'a, P> {
    /// Reads the catalog at once, because that shows whether the pipeline needs the log.
    pub(super) async fn start_polling(
        target: &'a mut P::Target,
        address: P::Address,
    ) -> Result<Self> {
        let began = target.elapsed();
        let mut driver = Self::start(target, address).await?;
        driver.refresh_catalog(began).await?;
        // Opening the log saves the checkpoint, in which an unread table must not look current.
        let span = driver.database.cut().await?;
        driver.measure(span);
        P::store(driver.target);
        Ok(driver)
    }

    /// Commits the finished reads, and starts those that are due.
    pub(super) async fn follow_polls(&mut self) -> Result<Wakeup> {
        for table in P::load(self.target) {
            self.forget(&table);
        }
        let span = self.database.cut().await?;
        if self.polls.next_trigger.is_none() {
            // Saving applies the settings of an edited file, which a comparison needs before it starts.
            self.target.save().await?;
        }
        let began = self.target.elapsed();
        Box::pin(self.commit_batch(span, began)).await?;
        // ORDER: new reads must outrank those that were just committed.
        self.database.mark().await?;
        let options = self.target.options();
        let pending_trigger = self
            .polls
            .next_trigger
            .filter(|due| !options.once && began < *due);
        if pending_trigger.is_none() {
            self.schedule_reconciliations();
        }
        // ORDER: a comparison starts only between two polls of its table.
        self.start_reads().await?;
        if pending_trigger.is_none() {
            self.start_polls();
        }
        // A paced interval can shrink.
        let latest = began + options.interval.max(TRIGGER_INTERVAL_MIN);
        let next_trigger = pending_trigger.map_or(latest, |due| due.min(latest));
        self.polls.next_trigger = Some(next_trigger);
        self.measure(span);
        P::store(self.target);
        Ok(Wakeup {
            due: self.wakeup(began).due.min(next_trigger),
            awaited: None,
        })
    }

    /// A single run reads each table once.
    fn wants_changes(&self, mirror: &Mirror<P::Tracking>) -> bool {
        !self.target.options().once || mirror.next < self.goal
    }

    fn schedule_reconciliations(&mut self) {
        let now_ms = self.database.position().0 / 1000;
        let is_due = |(table, mirror): &(&String, &Mirror<P::Tracking>)| {
            let interval = self
                .sources
                .get(*table)
                .and_then(P::reconcile_interval)
                .unwrap_or_default();
            let is_overdue = mirror.compared.is_none_or(|compared| {
                self.wants_changes(mirror)
                    && Duration::from_millis(now_ms.abs_diff(compared.time_ms)) >= interval
            });
            is_overdue && !mirror.is_copying() && !mirror.is_in_doubt()
        };
        let due = self
            .mirrors()
            .iter()
            .filter(is_due)
            .map(|(table, _)| table.clone());
        for table in Vec::from_iter(due) {
            if let Some(mirror) = self.mirror_mut(&table) {
                mirror.queue_reconciliation(mirror.next);
            }
        }
    }

    fn start_polls(&mut self) {
        let now = self.target.elapsed();
        self.polls.pauses.retain(|_, end| *end > now);
        let start = self.database.position();
        for (table, mirror) in &P::capture(self.target).tables {
            let Some(source) = self
                .sources
                .get(table)
                .filter(|source| self.may_poll(table, source, mirror))
            else {
                continue;
            };
            // It outranks a comparison that began in the same turn.
            let plan = CopyPlan {
                start: Lsn(start.0 + 1),
                is_exact: true,
                ..self.plan(mirror)
            };
            let poll = self.database.poll(source, mirror, plan);
            let clock = self.target.clock();
            let has_result = Arc::clone(&self.polls.has_result);
            let (sender, result) = mpsc::channel(1);
            let mut task = JoinSet::new();
            task.spawn(
                async move {
                    let found = poll.await;
                    let ended = clock();
                    if sender
                        .send((found, ended + ended.saturating_sub(now)))
                        .await
                        .is_ok()
                    {
                        has_result.notify_one();
                    }
                }
                .in_current_span(),
            );
            tracing::debug!(table, start = start.0, "started a poll");
            self.polls.running.insert(
                table.clone(),
                Running {
                    result,
                    start,

                    _task: task,
                },
            );
        }
    }

    fn may_poll(&self, table: &str, source: &P::Table, mirror: &Mirror<P::Tracking>) -> bool {
        // A poll would clear the error of a failed comparison.
        let awaits_comparison = mirror.is_in_doubt() && self.target.has_failed(table);
        P::reconcile_interval(source).is_some()
            && !Self::is_unread(mirror)
            && !awaits_comparison
            && !self.polls.is_running(table)
            && !self.polls.pauses.contains_key(table)
            && self.wants_changes(mirror)
            && self.target.is_due(table)
    }
}
