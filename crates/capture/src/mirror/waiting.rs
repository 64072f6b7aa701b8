//! What a paced mirror learns from its spool while it waits for the next commit.

use tidegate_change::Result;

use super::driver::Driver;
use super::source::{Database, SourceTable};
use super::target::{Checkpoint, Lag, Status};

/// A table without a key is copied again after a batch of 250,000 rows. This leaves room for those that arrive until the
/// next check, and for a low estimate.
const KEYLESS_ROWS_MAX: usize = 50_000;

impl<D: Database> Driver<'_, D> {
    /// Whether a table without a key has spooled as many rows as one batch should have.
    pub(super) fn has_keyless_burst(&self) -> bool {
        let spooled = self.database.spooled().into_iter();
        spooled
            .filter(|(_, changes)| changes.rows >= KEYLESS_ROWS_MAX)
            .flat_map(|(key, _)| self.lookup.tables_of(key))
            .filter_map(|table| self.sources.get(table))
            .any(|source| !source.layout().has_key)
    }

    /// Saves the lag of the tables that have received their first change since the last commit.
    pub(super) async fn report_spooled(&mut self) -> Result<()> {
        let start = self.database.position();
        let mut has_news = false;
        for (key, changes) in self.database.spooled() {
            for table in self.lookup.tables_of(key) {
                // An idle table has no lag of its own.
                let mirror = D::capture_mut(self.target).wake(table);
                let is_behind = mirror.is_some_and(|mirror| mirror.next <= changes.position);
                if is_behind && self.target.lag(table).since_ms.is_none() {
                    let lag = Lag {
                        pending: D::distance(start, changes.position).max(1),
                        events: None,
                        since_ms: Some(changes.since_ms),
                    };
                    self.target.set_lag(table, lag);
                    has_news = true;
                }
            }
        }
        if has_news {
            self.target.save().await?;
        }
        Ok(())
    }
}
