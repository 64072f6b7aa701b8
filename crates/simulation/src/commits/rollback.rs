//! Metadata directories restored from a backup that was taken at any point of a commit.
//!
//! After the backup the node finishes its work and commits more batches. The restored cluster must keep every
//! committed file, apply no batch twice, and never repeat an attempt id, even if its clock went back too.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use object_store::path::Path;
use tidegate_change::Error;
use tidegate_cluster::{Coordinator, CoordinatorOptions, CoordinatorParts};
use tidegate_delta::{DeltaLog, TableRoot};

use super::check::{self, Leftovers};
use super::every_point::{points, work, world};
use super::ledger::{Raise, TABLE};
use super::world::{drive, parts_of, poll_boxed, told};

/// What is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// The directory of one member.
    One,
    /// All directories.
    All,
    /// All directories, after the commits that follow the backup have expired from the Delta log.
    AllAfterExpiry,
}

/// Restores a backup from one point in `stride`, and returns the number of all points.
///
/// # Errors
/// The first run that breaks an invariant.
pub fn run_all(
    inline_bytes_max: usize,
    rollback: Rollback,
    stride: usize,
) -> Result<usize, String> {
    let labels = points(inline_bytes_max)?;
    for (at, label) in labels.iter().enumerate().step_by(stride) {
        run_one(inline_bytes_max, at, rollback)
            .map_err(|what| format!("{rollback:?} to point {at}, {label}: {what}"))?;
    }
    Ok(labels.len())
}

fn run_one(inline_bytes_max: usize, at: usize, rollback: Rollback) -> Result<(), String> {
    let mut world = world(inline_bytes_max)?;
    // With the clock before 1970, attempt numbers are the log indexes, which a rollback repeats.
    world.clock().jump(-2_000_000_000_000);
    world.points.arm(Some(at), None);
    let first = world.coordinator(0)?;
    let mut running: Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> =
        Box::pin(work(Arc::clone(&first)));
    while !world.points.is_reached() {
        if poll_boxed(&mut running).is_ready() {
            return Err("the work ends before the point".into());
        }
    }
    world.points.disarm();
    let backup = world.log.state();
    drive(running)?.map_err(told)?;
    drive(submit_more(&first, 2))?.map_err(told)?;
    if rollback == Rollback::AllAfterExpiry {
        world.clean_up_log(0)?;
    }
    let member = match rollback {
        Rollback::One => world.log.roll_back_one(&backup),
        Rollback::All | Rollback::AllAfterExpiry => {
            world.log.roll_back_all(&backup);
            world.log.member()
        }
    };
    for count in [4, 5] {
        drive(restart(
            parts_of(&world, Arc::new(member.clone()), 0),
            count,
        ))?
        .map_err(told)?;
    }
    if !world.restore_log()?.is_empty() {
        return Err("an expired commit was published again".into());
    }
    let log = DeltaLog::new(TableRoot::new(world.store.inner(), Path::from(TABLE)));
    let history = drive(log.history(None))?.map_err(told)?;
    let attempts: BTreeSet<_> = history.iter().map(|entry| &entry.info.txn_id).collect();
    if attempts.len() < history.len() {
        return Err("two commits have the same attempt id".into());
    }
    check::check_table(&world, &world.log, Leftovers::None)
}

/// Starts a node, retries every batch, and submits new ones.
async fn restart(parts: CoordinatorParts, count: u64) -> Result<(), Error> {
    let coordinator = Arc::new(Coordinator::start(parts, CoordinatorOptions::default()).await?);
    coordinator.recovery.recover().await?;
    if coordinator.cluster.state().await?.tables.is_empty() {
        coordinator.reconciler.adopt(TABLE, None).await?;
    }
    work(Arc::clone(&coordinator)).await?;
    submit_more(&coordinator, count).await
}

async fn submit_more(coordinator: &Coordinator, count: u64) -> Result<(), Error> {
    for n in 0..count {
        let name = format!("more-{n}");
        coordinator
            .submit(&Raise::new(name.clone(), n).request(&name, Some(0))?)
            .await?;
    }
    Ok(())
}
