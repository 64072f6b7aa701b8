//! The loop: commit a batch of each lane, start reads, save, confirm, wait.

use std::time::Duration;

use tidegate_change::Result;

use super::driver::{Driver, MirrorLane, Wakeup};
use super::source::{Database, Poller};
use super::target::{Checkpoint, Routing, Target};
use crate::sleep;

/// How often a paced mirror checks whether its wait must end.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// It reports lag at most as often as an unpaced mirror saves by default, because each save writes a backup.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Mirrors the database until the run is stopped or, in a single run, has caught up and verified what is due.
///
/// Tables are polled only if there is a `poll_address`. The log is opened once a table needs it.
///
/// # Errors
/// Whatever concerns all tables. The failure of a single table is recorded.
pub async fn run<D: Database, P: Poller<Target = D::Target>>(
    target: &mut D::Target,
    log_address: D::Address,
    poll_address: Option<P::Address>,
) -> Result<()> {
    let mut lanes = Lanes::<D, P> {
        logged: None,
        polled: None,
    };
    if let Some(address) = poll_address {
        lanes.polled = Some(
            Box::pin(Driver::<P>::start_polling(target, address))
                .await?
                .park(),
        );
    }
    let mut log_address = Some(log_address);
    loop {
        if let Some(address) = log_address.take_if(|_| target.needs_log()) {
            lanes.logged = Some(
                Box::pin(Driver::<D>::start_streaming(target, address))
                    .await?
                    .park(),
            );
        }
        if Box::pin(lanes.step(target)).await? && !lanes.verify(target).await? {
            break;
        }
    }
    if let Some(lane) = lanes.polled {
        lane.close().await?;
    }
    if let Some(lane) = lanes.logged {
        lane.close().await?;
    }
    Ok(())
}

/// The lanes of a pipeline, which take turns with its target.
struct Lanes<D: Database, P: Database> {
    logged: Option<MirrorLane<D>>,
    polled: Option<MirrorLane<P>>,
}

impl<D: Database, P: Poller<Target = D::Target>> Lanes<D, P> {
    /// Commits one batch of each lane, and waits for the next. Returns whether a single run is complete.
    async fn step(&mut self, target: &mut D::Target) -> Result<bool> {
        let began = target.elapsed();
        let mut has_caught_up = target.options().once;
        let mut has_news = self.polled.is_some();
        let mut logged = None;
        if let Some(lane) = self.logged.take() {
            let mut driver = lane.with_target(&mut *target);
            let batch = Box::pin(driver.follow_log()).await?;
            logged = Some((driver.park(), batch));
        } else {
            target.refresh().await?;
        }
        let mut poll_wakeup = None;
        if let Some(lane) = self.polled.take() {
            let mut driver = lane.with_target(&mut *target);
            poll_wakeup = Some(Box::pin(driver.follow_polls()).await?);
            has_caught_up = has_caught_up && driver.has_caught_up();
            self.polled = Some(driver.park());
        }
        has_news |= target.after_batch();
        let mut log_wakeup = None;
        if let Some((lane, mut batch)) = logged {
            let mut driver = lane.with_target(&mut *target);
            has_caught_up = has_caught_up && driver.has_caught_up();
            batch.has_news |= has_news || has_caught_up;
            Box::pin(driver.end_batch(batch, has_caught_up)).await?;
            log_wakeup = Some(driver.wakeup(batch.began));
            self.logged = Some(driver.park());
            if has_caught_up {
                return Ok(batch.knows_ddl);
            }
        } else {
            target.save().await?;
            if has_caught_up || target.needs_log() {
                return Ok(!target.needs_log());
            }
        }
        Box::pin(self.wait(target, began, log_wakeup, poll_wakeup)).await?;
        Ok(false)
    }

    /// Verifies at the end of a single run. Returns whether the run continues, to the current end of the log.
    async fn verify(&mut self, target: &mut D::Target) -> Result<bool> {
        let Some(lane) = &mut self.logged else {
            return Ok(false);
        };
        let stopped = target.stopped();
        let continues = tokio::select! {
            biased;
            continues = target.verify_single_run() => continues?,
            error = stopped => return Err(error),
        };
        if continues {
            lane.start = lane.database.mark().await?;
            lane.goal = lane.goal.max(lane.start);
        }
        Ok(continues)
    }

    /// Waits until a lane is ready. A paced wait also ends if the interval shrinks, or a table without a key has a burst.
    async fn wait(
        &mut self,
        target: &mut D::Target,
        began: Duration,
        log_wakeup: Option<Wakeup>,
        poll_wakeup: Option<Wakeup>,
    ) -> Result<()> {
        let is_paced = target.options().is_paced && !target.options().once;
        if is_paced {
            if let Some(lane) = &mut self.logged {
                lane.database.discard_spool();
            }
            target.answer_requests().await?;
        }
        let mut reported = target.elapsed();
        loop {
            let now = target.elapsed();
            tokio::select! {
                biased;
                error = target.stopped() => return Err(error),
                () = ready(self.logged.as_mut().zip(log_wakeup), now) => return Ok(()),
                () = ready(self.polled.as_mut().zip(poll_wakeup), now) => return Ok(()),
                () = sleep(CHECK_INTERVAL), if is_paced => {}
            }
            let now = target.elapsed();
            let mut is_due = began + target.options().interval <= now;
            if let Some(lane) = self.logged.take() {
                let mut driver = lane.with_target(&mut *target);
                is_due |= driver.has_keyless_burst();
                if !is_due && reported + REPORT_INTERVAL <= now {
                    reported = now;
                    driver.report_spooled().await?;
                }
                self.logged = Some(driver.park());
            }
            if is_due {
                return Ok(());
            }
        }
    }
}

/// Waits for a lane's trigger, a full spool, the result of a read, or a position that something waits for.
async fn ready<D: Database>(lane: Option<(&mut MirrorLane<D>, Wakeup)>, now: Duration) {
    let Some((lane, wakeup)) = lane else {
        return std::future::pending().await;
    };
    tokio::select! {
        () = sleep(wakeup.due.saturating_sub(now)) => {}
        () = lane.database.ready(wakeup.awaited) => {}
        () = lane.reads.ready() => {}
        () = lane.polls.ready() => {}
    }
}
