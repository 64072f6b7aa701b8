//! Slows a vacuum down while its table takes commits. On a file system, each commit's sync waits for the deletes before it.

use std::time::Duration;

use tidegate_change::{Result, TableVersion};

use crate::coordinator::ClusterAccess;
use crate::metadata::TableId;

/// A table is busy for so long after a commit.
const BUSY_NS: u64 = 5_000_000_000;
/// The least work that is followed by a pause.
const WORK_NS_MIN: u64 = 1_000_000;
/// A pause is so many times as long as the work before it, up to a limit.
const PAUSE: (u64, u64) = (9, 1_000_000_000);

/// The pauses of one vacuum. Pure, apart from [`Self::pause`].
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The table's head at the last step.
    head: Option<TableVersion>,
    busy_until_ns: u64,
    working_since_ns: u64,
}

impl Pace {
    /// Waits after a step if the table is busy.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    #[expect(
        clippy::disallowed_methods,
        reason = "pacing decides nothing about what is deleted"
    )]
    pub(super) async fn pause(&mut self, cluster: &ClusterAccess, id: &TableId) -> Result<()> {
        if cluster.options.paces_vacuum {
            let (clock, head) = (&cluster.clock, cluster.known_table(id).await?.head);
            if let Some(pause) = self.after_step(head, clock.monotonic_ns()) {
                tokio::time::sleep(pause).await;
                self.working_since_ns = clock.monotonic_ns();
            }
        }
        Ok(())
    }

    fn after_step(&mut self, head: Option<TableVersion>, now_ns: u64) -> Option<Duration> {
        if std::mem::replace(&mut self.head, head).is_some_and(|known| Some(known) != head) {
            self.busy_until_ns = now_ns.saturating_add(BUSY_NS);
        }
        if now_ns >= self.busy_until_ns {
            self.working_since_ns = now_ns;
        }
        let worked_ns = now_ns.saturating_sub(self.working_since_ns);
        (worked_ns >= WORK_NS_MIN)
            .then(|| Duration::from_nanos(worked_ns.saturating_mul(PAUSE.0).min(PAUSE.1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_table_slows_a_vacuum_down() {
        let mut pace = Pace::default();
        let mut step = |head, ms: u64| pace.after_step(Some(TableVersion(head)), ms * 1_000_000);
        assert_eq!(step(7, 100), None);
        assert_eq!(step(7, 200), None);
        assert_eq!(step(8, 203), Some(Duration::from_millis(27)));
        assert_eq!(step(8, 3_000), Some(Duration::from_secs(1)));
        assert_eq!(step(8, 5_203), None);
    }
}
