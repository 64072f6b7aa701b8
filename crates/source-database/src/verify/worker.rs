//! Compares tables for one task in the background, and remembers the findings that it has yet to confirm.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tidegate_change::Result;

use super::budget::Budget;
use super::comparer::{Compared, Comparer, Extent};
use super::database::Database;
use super::exchange::Running;
use super::results::UpdateKind;
use crate::progress::verification::Pass;

/// How long a task sleeps before it looks for work again.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Worker<'a> {
    pub(super) running: &'a Running,
    pub(super) comparer: Comparer<'a>,
    /// The tables or samples with a finding that must show a second time, each with the time of that check.
    pub(super) unconfirmed: BTreeMap<String, Duration>,
}

impl<'a> Worker<'a> {
    pub(super) fn new(running: &'a Running, directory: &Path) -> Result<Self> {
        let mut database = Database::new(crate::spec::address(&running.spec)?);
        database.pacing = running
            .policy
            .budget()
            .map(|fraction| (running.host.clone(), Budget::new(fraction)));
        let comparer = Comparer {
            spec: &running.spec,
            mirrored: running,
            database,
            memory: running.host.sink.tables().memory().queries(),
            directory: directory.to_owned(),
        };
        Ok(Self {
            running,
            comparer,
            unconfirmed: BTreeMap::new(),
        })
    }

    pub(super) fn is_postponed(&self, name: &str) -> bool {
        self.unconfirmed
            .get(name)
            .is_some_and(|due| *due > self.running.host.elapsed())
    }

    pub(super) fn postpone(&mut self, name: &str) {
        let running = self.running;
        tracing::debug!(name, "a verification has a finding to confirm");
        let delay = running.policy.confirmation_delay(running.source_count());
        self.unconfirmed
            .insert(name.to_owned(), running.host.elapsed() + delay);
    }

    /// Charges a table with the bytes that were read since the last call, and returns them.
    pub(super) fn record_transfer(&self, table: &str) -> u64 {
        let bytes = self.comparer.database.take_received_bytes();
        self.running.publish(
            table,
            Pass::default(),
            UpdateKind::Transfer { bytes },
            Vec::new(),
        );
        bytes
    }

    /// Compares once a table has reached a position, and so has finished any change of its columns before that.
    /// `goal` is set to the current position if it is empty.
    pub(super) async fn compare_after(
        &mut self,
        goal: &mut Option<i64>,
        table: &str,
        source: &str,
        extent: Extent,
    ) -> Result<Compared> {
        let position = match *goal {
            Some(position) => position,
            None => *goal.insert(self.comparer.goal(table, source).await?),
        };
        self.comparer.catch_up(table, source, position).await?;
        Box::pin(self.comparer.compare(table, source, extent)).await
    }
}
