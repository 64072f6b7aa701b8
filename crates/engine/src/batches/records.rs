//! The registry of running work. It never decides what may run: a table can have any number of entries.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::{BatchId, Code, Error, Result};
use tidegate_cluster::JobRun;
use tidegate_cluster::metadata::{Job, JobNumber, TableId};
use tokio::sync::Notify;

use super::{BatchRecord, Run};

/// Ended batches that are remembered.
const ENDED_MAX: usize = 1_024;

type Key = (TableId, BatchId);

/// The jobs and batches of a process, and the latest batches that ended.
#[derive(Debug, Default)]
pub struct Records {
    known: Mutex<Known>,
    run_ended: Notify,
}

#[derive(Debug, Default)]
struct Known {
    runs: BTreeMap<JobNumber, Arc<Run>>,
    by_key: BTreeMap<Key, Arc<BatchRecord>>,
    /// Ended ones, oldest first.
    ended: VecDeque<Arc<BatchRecord>>,
    running_count: usize,
}

impl Known {
    /// Removes a record, unless a later run of the batch has replaced it.
    fn remove(&mut self, record: &Arc<BatchRecord>) {
        let key = (record.table_id.clone(), record.batch_id.clone());
        let current = self.by_key.get(&key);
        if current.is_some_and(|current| Arc::ptr_eq(current, record)) {
            self.by_key.remove(&key);
        }
    }
}

impl Records {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a job's run; None if it has one.
    pub fn begin_run(&self, job: Arc<Job>, claim: JobRun) -> Option<Arc<Run>> {
        match self.known().runs.entry(job.number) {
            Entry::Vacant(entry) => Some(Arc::clone(entry.insert(Arc::new(Run::new(job, claim))))),
            Entry::Occupied(_) => None,
        }
    }

    /// Removes a run. Its job may be unfinished.
    pub fn end_run(&self, run: &Run) {
        self.known().runs.remove(&run.job.number);
        run.is_done.send_replace(true);
        self.run_ended.notify_one();
    }

    /// Completes when a run has ended since it last did. Only one task may wait.
    pub async fn run_ended(&self) {
        self.run_ended.notified().await;
    }

    /// The run of a job.
    pub fn run(&self, job: JobNumber) -> Option<Arc<Run>> {
        self.known().runs.get(&job).cloned()
    }

    /// All runs, oldest job first.
    pub fn runs(&self) -> Vec<Arc<Run>> {
        self.known().runs.values().cloned().collect()
    }

    /// Stops all work that is not prepared yet. Jobs stay unfinished.
    pub fn interrupt(&self) {
        // Runs come first, because one whose batch is cancelled would try again.
        for run in self.runs() {
            run.claim.cancellation.cancel();
        }
        for record in self.all() {
            if !record.status().is_final() {
                record.cancellation.cancel();
            }
        }
    }

    /// A batch that is not durable, such as an upload. The try of a job does not determine the status of its batch.
    pub fn without_job(&self, table: &TableId, batch: &BatchId) -> Option<Arc<BatchRecord>> {
        let key = (table.clone(), batch.clone());
        let record = self.known().by_key.get(&key).cloned();
        record.filter(|record| record.job.is_none())
    }

    /// Takes a new batch, or the same one that runs; says which.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH`, or `RESOURCE_EXHAUSTED` if `running_max` batches are running.
    pub fn take(&self, new: BatchRecord, running_max: usize) -> Result<Taken> {
        let mut known = self.known();
        let key = (new.table_id.clone(), new.batch_id.clone());
        if let Some(record) = known.by_key.get(&key)
            && !record.status().is_final()
        {
            record.check_content(new.input_digest)?;
            // A job must not wait for an upload of the same batch, which may be waiting for the job.
            if new.job.is_none() || record.job.is_some() {
                return Ok(Taken::Running(Arc::clone(record)));
            }
        }
        require_room(known.running_count, running_max)?;
        let record = Arc::new(new);
        if let Some(earlier) = known.by_key.insert(key, Arc::clone(&record)) {
            // A batch that keeps failing must not displace the records of others.
            known.ended.retain(|ended| !Arc::ptr_eq(ended, &earlier));
        }
        known.running_count += 1;
        Ok(Taken::New(record))
    }

    /// Notes that a batch ended.
    pub fn end(&self, record: &Arc<BatchRecord>) {
        let mut known = self.known();
        known.running_count = known.running_count.saturating_sub(1);
        known.ended.push_back(Arc::clone(record));
        while known.ended.len() > ENDED_MAX {
            let Some(oldest) = known.ended.pop_front() else {
                return;
            };
            known.remove(&oldest);
        }
    }

    /// Notes that a batch ended, and keeps no record of it.
    pub(crate) fn forget(&self, record: &Arc<BatchRecord>) {
        let mut known = self.known();
        known.running_count = known.running_count.saturating_sub(1);
        known.remove(record);
    }

    /// All batches that are remembered.
    pub fn all(&self) -> Vec<Arc<BatchRecord>> {
        self.known().by_key.values().map(Arc::clone).collect()
    }
}

/// Rejects a batch if the queue is full.
///
/// # Errors
/// `RESOURCE_EXHAUSTED`.
pub fn require_room(queued: usize, queued_max: usize) -> Result<()> {
    match queued < queued_max {
        true => Ok(()),
        false => Err(Error::new(
            Code::ResourceExhausted,
            format!("the queue is full ({queued} batches)"),
        )),
    }
}

/// What taking a batch came to.
#[derive(Debug)]
pub enum Taken {
    /// It is to be run.
    New(Arc<BatchRecord>),
    /// The same one runs.
    Running(Arc<BatchRecord>),
}
