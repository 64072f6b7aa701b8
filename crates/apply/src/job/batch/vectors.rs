//! Gives each data file with dead rows to one task on its owner, which has the previous deletion vector in its cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;

use crate::compose::Composer;
use crate::job::pool::Peer;
use crate::job::scans;
use crate::job::scheduler::{Job, Owners, unexpected};
use crate::job::task::{Outcome, Task};
use crate::merge::writing::vectors::VectorsTask;
use crate::table::TableView;

/// The part of `bytes_per_worker` below which a table's vectors cost less than one more call and upload for each worker.
const LOCAL_PART: u64 = 8;
/// Bytes of vectors of one task, about. Its positions must fit in a message, and an owner's tasks upload concurrently.
const TASK_BYTES: u64 = 16 << 20;

/// Has the owners write the batch's deletion vectors. Those of a table with few dead rows are left to the composer.
///
/// # Errors
/// Failures of storage or of workers; `CORRUPT` if a row is deleted twice.
pub(super) async fn write(
    job: &Job,
    table: &TableView,
    owners: &Owners,
    composer: &mut Composer,
) -> Result<()> {
    let tasks = plan(job, table, owners, composer)?;
    for outcome in job.run_owned(tasks).await? {
        let Outcome::Vectors(vectors) = outcome else {
            return Err(unexpected());
        };
        composer.take_vectors(vectors);
    }
    Ok(())
}

fn plan(
    job: &Job,
    table: &TableView,
    owners: &Owners,
    composer: &mut Composer,
) -> Result<Vec<(Task, Option<Peer>)>> {
    let dead = composer.dead_rows();
    // Untouched files count too. Otherwise the writer of a vector would change from batch to batch, and miss its cache.
    let mut total: u64 = table.snapshot.files.iter().map(stored_bytes).sum();
    let mut by_owner = BTreeMap::<Peer, Vec<(Arc<str>, u64)>>::new();
    for path in dead.paths() {
        let file = table.file(&path)?;
        // A vector takes at most one bit for each row.
        let added = dead.bytes_of(&path).min(file.num_records()?.div_ceil(8));
        total += added;
        let files = by_owner.entry(owners.of_file(file)).or_default();
        files.push((path, stored_bytes(file) + added));
    }
    if job
        .width()?
        .is_none_or(|width| total < width.bytes_per_worker / LOCAL_PART)
    {
        return Ok(Vec::new());
    }
    let dead = Arc::new(dead.take());
    let mut tasks = Vec::new();
    for (owner, files) in by_owner {
        for files in scans::shares(files, |(_, bytes)| *bytes, TASK_BYTES) {
            let paths = files.into_iter().map(|(path, _)| path).collect();
            let task = VectorsTask::new(paths, Arc::clone(&dead));
            tasks.push((Task::Vectors(task), Some(owner.clone())));
        }
    }
    Ok(tasks)
}

fn stored_bytes(file: &Arc<AddFile>) -> u64 {
    let vector = file.deletion_vector.as_ref();
    vector.map_or(0, |vector| vector.size_in_bytes.unsigned_abs().into())
}
