//! The recent commits and the number of rejects of each table, cached so that refreshing a page reads only what is new.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use tidegate_change::{ExpectationCounts, ExpectationReport, Result, TableVersion};
use tidegate_cluster::metadata::{State, TableId};
use tidegate_delta::{DeltaLog, TableSnapshot};
use tidegate_query::RejectCounter;

/// Commits read for a table in one request.
const READ_MAX: usize = 60;
/// Commits cached for a table.
const CACHED_MAX: usize = 300;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Commit {
    version: u64,
    time_ms: i64,
    /// `None` if the commit is not a batch.
    events: Option<u64>,
    #[serde(skip)]
    expectations: Option<Arc<ExpectationReport>>,
}

/// The counts of each expectation, summed over the batches that tested any.
#[derive(Debug, Default, Serialize)]
pub(super) struct ExpectationTotals {
    batches: u64,
    rules: ExpectationReport,
}

impl ExpectationTotals {
    pub(super) fn of(commits: &[Commit]) -> Self {
        let mut totals = Self::default();
        for report in commits.iter().flat_map(|commit| &commit.expectations) {
            totals.batches += 1;
            ExpectationCounts::add_all(&mut totals.rules, report);
        }
        totals
    }
}

#[derive(Debug, Default)]
struct TableActivity {
    commits: Vec<Commit>,
    rejects: RejectCounter,
}

#[derive(Debug, Default)]
pub(super) struct Activity(Mutex<BTreeMap<TableId, TableActivity>>);

impl Activity {
    /// Consecutive commits up to `head`, latest first.
    pub(super) async fn recent(
        &self,
        id: &TableId,
        log: &DeltaLog,
        head: TableVersion,
    ) -> Result<Vec<Commit>> {
        let cached = self.tables().entry(id.clone()).or_default().commits.clone();
        let missing = head
            .next()
            .0
            .saturating_sub(cached.first().map_or(0, |latest| latest.version + 1));
        let missing = usize::try_from(missing).unwrap_or(usize::MAX);
        if missing == 0 {
            return Ok(cached);
        }
        let mut commits = Vec::new();
        for entry in log
            .history_below(Some(head.next()), Some(missing.min(READ_MAX)))
            .await?
        {
            let result = entry.info.batch_result()?;
            let counters = result.as_ref().map(|result| result.counters);
            let report = result.map(|result| result.expectations);
            commits.push(Commit {
                version: entry.version.0,
                time_ms: entry.timestamp_ms,
                events: counters.map(|counters| counters.events),
                expectations: report.filter(|report| !report.is_empty()).map(Arc::new),
            });
        }
        if commits.len() == missing {
            commits.extend(cached);
            commits.truncate(CACHED_MAX);
        }
        self.tables()
            .entry(id.clone())
            .or_default()
            .commits
            .clone_from(&commits);
        Ok(commits)
    }

    pub(super) async fn rejects(
        &self,
        id: &TableId,
        log: &DeltaLog,
        snapshot: &TableSnapshot,
    ) -> Result<u64> {
        let mut counter = self.tables().entry(id.clone()).or_default().rejects.clone();
        let count = counter.count(log, snapshot).await?;
        self.tables().entry(id.clone()).or_default().rejects = counter;
        Ok(count)
    }

    pub(super) fn forget_dropped(&self, state: &State) {
        self.tables().retain(|id, _| state.tables.contains_key(id));
    }

    fn tables(&self) -> MutexGuard<'_, BTreeMap<TableId, TableActivity>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
