//! A batch as a job: reads its sources until the columns are known, merges the events, and composes the commit.
//!
//! - `splitting` cuts large sources into parts, and `reading` runs and repeats the read tasks;
//! - `ranges` divides the keys among merge tasks, and `merging` runs those, in `rounds` if workers are lost or join;
//! - `shares` divides the keys among the owners of stored ranges instead, which also run `lookups` and write `vectors`;
//! - `aligned` finds the reads whose events can be merged on the worker that holds them;
//! - `sweeping` runs the tasks for rows without an event, and `feeds` has the change rows of both kinds written.

mod aligned;
mod feeds;
mod lookups;
mod merging;
mod ranges;
mod reading;
mod rounds;
mod shares;
mod splitting;
mod sweeping;
mod vectors;

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_decode::DecodePlan;

use self::lookups::Lookups;
use self::merging::Merging;
use self::reading::Reads;
use super::index;
use super::pool::{Pool, Routing, ScanPools};
use super::scheduler::{Job, log_phase};
use crate::compose::Composer;
use crate::merge::plan::{BatchTable, MergePlan};
use crate::passing;
use crate::read::known_rows::KnownRows;
use crate::read::privacy;
use crate::read::spec::ReadSpec;
use crate::table::context::COORDINATOR;
use crate::work::{BatchRole, Manifest, PhaseMeans, Work};

/// Applies one batch, on the workers of a pool or in this process, and returns what its commit must say. Nothing is
/// visible before that commit.
///
/// Cancel safe: files of a dropped call carry the attempt's name and are collected with it; what its tasks still write
/// then goes with the next vacuum.
///
/// # Errors
/// What the batch breaks (`NULL_KEY`, `INVALID_VALUE`, …), failures of storage; `STORAGE_FULL` or
/// `RESOURCE_EXHAUSTED` when it exceeds its limits; `UNAVAILABLE` if all workers are lost.
pub fn execute(work: &Work, pool: Option<Arc<dyn Pool>>) -> BoxFuture<'_, Result<Manifest>> {
    execute_with(work, pool, Routing::BySize, None)
}

/// Like [`execute`] with a choice of routing, and gives the sweep of a snapshot or a truncate to the workers of `scans`.
///
/// # Errors
/// As [`execute`].
pub fn execute_with<'a>(
    work: &'a Work,
    pool: Option<Arc<dyn Pool>>,
    routing: Routing,
    scans: Option<&'a dyn ScanPools>,
) -> BoxFuture<'a, Result<Manifest>> {
    Box::pin(run(work, pool, routing, scans))
}

async fn run(
    work: &Work,
    pool: Option<Arc<dyn Pool>>,
    routing: Routing,
    scans: Option<&dyn ScanPools>,
) -> Result<Manifest> {
    let context = work.table();
    let means = PhaseMeans {
        limits: work.limits.clone(),
        observer: work.observer.clone(),
    };
    let mut job = Job::new(
        pool,
        (work.attempt, means),
        &work.sources,
        work.source_bytes(),
    )
    .on(&context);
    job.set_ancestors(&work.ancestors);
    if let BatchRole::Replay { first_writer, .. } = work.role {
        job.continue_on_branch(first_writer);
    }
    if routing == Routing::ToOwners {
        job.route_to_owners();
    }
    let is_local = job.is_local();
    let mut spec = ReadSpec::of(work).await?;
    let mut known = None;
    if let Some(snapshot) = spec.snapshot.as_mut().filter(|_| is_local) {
        known = Box::pin(KnownRows::of_table(&context, &work.limits))
            .await?
            .map(Arc::new);
        snapshot.known.clone_from(&known);
    }
    let (mut reads, mut settled, rejects) = Box::pin(Reads::settle(&job, work, spec)).await?;
    if work.role != BatchRole::Ordinary && !passing::may_pass(&settled) {
        return Ok(Manifest {
            must_wait: true,
            ..Manifest::default()
        });
    }
    let numbered_by = settled.numbering.map(|numbering| numbering.order);
    let (shape, input_order) = (passing::shape(&settled), settled.ties.order.or(numbered_by));
    if let Some(manifest) = Manifest::of_reshape(work, &settled)? {
        return Ok(manifest);
    }
    let matches = Arc::new(known.map(|known| known.matches()).unwrap_or_default());
    reads.forget_known_rows();
    let rebuilt = match work.rebuild_index {
        true => Some(Box::pin(index::build(&job, &context)).await?),
        false => None,
    };
    let mut table = BatchTable::open(&context, &settled, rebuilt, COORDINATOR)?;
    if let BatchRole::Replay { first_file, .. } = work.role {
        Arc::get_mut(&mut table.view)
            .ok_or_else(|| Error::internal("a table is shared before its batch starts"))?
            .number_files_from(first_file);
    }
    let owners = if job.is_routed() {
        job.owners(&table.view)?
    } else {
        None
    };
    let owners = owners.as_ref();
    let lookups = Lookups {
        job: &job,
        table: &table.view,
        owners,
    };
    // A replay repeats batches that have been checked and committed.
    if !reads.versions.is_empty() && !matches!(work.role, BatchRole::Replay { .. }) {
        let mut sample = std::mem::take(&mut reads.versions);
        Box::pin(lookups.add_stored_rows(&settled, &mut sample)).await?;
        privacy::moves::check(&table.view, &sample, &mut settled)?;
    }
    let horizon = Box::pin(lookups.horizon(&settled)).await?;
    let plan = Arc::new(MergePlan::new(&table, settled, horizon)?);
    let mut composer = Composer::new(&table, &plan, &job.means)?;
    composer.take_stage(rejects).await?;
    let mut merging = Merging::new(&job, (&context, &table), plan, reads);
    Box::pin(merging.run(&mut composer, is_local.then_some(matches), owners)).await?;
    Box::pin(sweeping::sweep(&job, &context, scans, &mut composer)).await?;
    if let Some(owners) = owners {
        Box::pin(vectors::write(&job, &table.view, owners, &mut composer)).await?;
    }
    log_phase("compose", 1);
    let decision = Box::pin(merging.finish_feed(&mut composer)).await?;
    let mut manifest = composer.compose(decision).await?;
    (manifest.shape, manifest.input_order) = (Some(shape), input_order);
    manifest.next_file = table.view.next_file();
    manifest.next_writer = job.next_writer();
    Ok(manifest)
}

/// Refuses, before a table is made or altered, a spec that no batch could be applied to.
///
/// # Errors
/// `UNSUPPORTED` for a mode or a source format that this build does not have.
pub fn check_supported(spec: &TableSpec) -> Result<()> {
    tidegate_decode::check_options(&ResolvedSpec::declared(spec.clone()))?;
    match DecodePlan::new(&ResolvedSpec::declared(spec.clone())) {
        Err(e) if e.code() == Code::Unsupported => Err(e),
        // What else a plan may lack comes with the columns of the first batch.
        Ok(_) | Err(_) => Ok(()),
    }
}
