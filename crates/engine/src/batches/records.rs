//! The batches that run, and the newest that ended.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_change::{BatchId, Code, Error, Result};
use tidegate_cluster::metadata::TableId;

use super::BatchRecord;

/// Ended batches that are remembered.
const ENDED_MAX: usize = 1_024;

type Key = (TableId, BatchId);

/// What a node remembers of its batches, newest last.
#[derive(Debug, Default)]
pub struct Records(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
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
    /// A batch by its ids.
    pub fn get(&self, table: &TableId, batch: &BatchId) -> Option<Arc<BatchRecord>> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .by_key
            .get(&(table.clone(), batch.clone()))
            .map(Arc::clone)
    }

    /// Takes a new batch, or the same one that runs; says which.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH`, or `RESOURCE_EXHAUSTED` if `running_max` batches are running.
    pub fn take(&self, new: BatchRecord, running_max: usize) -> Result<Taken> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (new.table_id.clone(), new.batch_id.clone());
        if let Some(record) = known.by_key.get(&key)
            && !record.status().is_final()
        {
            record.check_content(new.input_digest)?;
            return Ok(Taken::Running(Arc::clone(record)));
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
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.running_count = known.running_count.saturating_sub(1);
        known.remove(record);
    }

    /// All batches that are remembered.
    pub fn all(&self) -> Vec<Arc<BatchRecord>> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.by_key.values().map(Arc::clone).collect()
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
