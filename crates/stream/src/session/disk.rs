//! Keeps a mirror from filling the disk of a local lake.
//!
//! While the lake has the warning `DISK_FILLING`, a mirror whose file sets no interval paces its commits. When only the
//! disk's reserve is left, each table with changes fails with `STORAGE_FULL` before it writes. The mirror then vacuums
//! its tables, and retries them once there is room. Like all failing tables, they release the database's log beyond a limit.

use std::time::Duration;

use tidegate_change::spec::MaintenanceMode;
use tidegate_change::{Code, Error, Result};

use super::Session;

/// The `trigger.max_interval` of a mirror whose disk is filling.
const FILLING_INTERVAL_MAX: Duration = Duration::from_secs(5 * 60);
/// The forecast reads a file for each table, and a busy table is measured no more often than this.
const FORECAST_INTERVAL: Duration = Duration::from_secs(60);
/// A vacuum lists the whole table, and frees only the files whose retention has ended since the last one.
const VACUUM_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// When a mirror next checks and cleans its disk, by the host's `elapsed` clock.
#[derive(Default)]
pub(super) struct DiskWatch {
    forecast_due: Duration,
    vacuum_due: Duration,
}

impl Session {
    /// Adapts a running mirror's pace to its disk, and postpones the retries that would still find no room.
    pub(super) async fn watch_disk(&mut self) -> Result<()> {
        if !self.spec.reads_database() || self.options.once || self.is_read_only {
            return Ok(());
        }
        let now = self.host.elapsed();
        if self.disk.forecast_due <= now {
            self.disk.forecast_due = now + FORECAST_INTERVAL;
            self.follow_forecast().await?;
        }

        // A retry would read the log or the source table again.
        if self.stops().is_retried_for(Code::StorageFull) && self.lack_of_room().await.is_some() {
            self.stops_mut().postpone(Code::StorageFull);
        }
        Ok(())
    }

    async fn follow_forecast(&mut self) -> Result<()> {
        if self.spec.sets_interval {
            return Ok(());
        }
        let is_filling = self.host.sink.tables().storage_meter().warning().is_some();
        if is_filling == self.spec.trigger.is_paced() {
            return Ok(());
        }
        if is_filling {
            self.announce(
                "the lake's disk is filling, so expensive commits are now up to 5 minutes apart",
            );
        } else {
            self.set_pacing(None).await?;
        }
        self.spec.trigger.max_interval = is_filling.then_some(FILLING_INTERVAL_MAX);
        self.restart_pacing();
        Ok(())
    }

    /// The error for a mirror's commit, if the disk has only its reserve left and a vacuum does not help.
    pub(super) async fn lack_of_room(&mut self) -> Option<Error> {
        if !self.spec.reads_database() {
            return None;
        }
        let reserve = self
            .host
            .sink
            .tables()
            .storage_meter()
            .exhausted_reserve()?;
        if self.disk.vacuum_due <= self.host.elapsed() {
            for table in self.tables() {
                if let Err(error) = Box::pin(self.vacuum(&table)).await {
                    tracing::warn!(table, %error, "failed to vacuum a table on a full disk");
                }
            }
            self.disk.vacuum_due = self.host.elapsed() + VACUUM_INTERVAL;
            self.host
                .sink
                .tables()
                .storage_meter()
                .exhausted_reserve()?;
        }

        let message = format!(
            "the lake's disk has less than {} MiB free",
            reserve.div_ceil(1 << 20)
        );
        Some(Error::new(Code::StorageFull, message).with_hint(
            "enlarge the disk, or shorten deleted_file_retention and run `tidegate vacuum`; the mirror then continues",
        ))
    }

    /// A table is otherwise vacuumed only after a commit.
    async fn vacuum(&self, table: &str) -> Result<()> {
        if self.stored(table).is_some()
            && self.host.sink.resolved(table).await?.spec.maintenance == MaintenanceMode::Auto
        {
            self.host.sink.tables().vacuum(table, false).await?;
        }
        Ok(())
    }
}
