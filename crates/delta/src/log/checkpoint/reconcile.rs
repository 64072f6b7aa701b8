//! Chooses the `remove` actions of a new checkpoint in one pass over the log, within a memory budget.
//!
//! Only the latest action on a file and deletion vector counts, so actions are visited latest first: the live files,
//! the commits, and then the previous checkpoint. A Bloom filter proves for nearly every `remove` that no later action
//! names its file. The others are deferred, and compared exactly at the end. A full filter costs time, never actions.
//! Source: Delta protocol, "Action Reconciliation".

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, UInt64Array};
use arrow::datatypes::UInt64Type;
use tidegate_change::Result;
use xxhash_rust::xxh3::xxh3_128;

use super::removes::{RemoveRow, RemoveRows, VectorId};
use super::spool::{self, Spool};
use super::{BATCH_ROWS, CheckpointBudget, Writer};
use crate::log::TableSnapshot;

/// A `remove` takes over 100 bytes of log, so it gets at least 25 bits of filter if the budget allows.
const LOG_BYTES_PER_FILTER_BYTE: u64 = 32;
/// The best number for 6 bits per action. With 25 bits, one action in 2,000 is deferred.
const FILTER_PROBES: u64 = 4;

/// A 128-bit hash of a file's path and deletion vector.
type FileId = [u64; 2];

pub(super) struct Reconciler<'a> {
    budget: &'a CheckpointBudget,
    keep_after_ms: i64,
    /// The ids of the files whose latest action is known, and their filter.
    decided: Spool,
    filter: BloomFilter,
    /// The actions that matched the filter, latest first.
    deferred: Spool,
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(
        snapshot: &TableSnapshot,
        tail_bytes: u64,
        keep_after_ms: i64,
        budget: &'a CheckpointBudget,
    ) -> Result<Self> {
        let wanted = usize::try_from(tail_bytes / LOG_BYTES_PER_FILTER_BYTE).unwrap_or(usize::MAX);
        let wanted = wanted.saturating_add(snapshot.files.len() * size_of::<u64>());
        let mut filter = BloomFilter::new(wanted.min(budget.memory_bytes / 2));
        let mut buffer = Vec::new();
        let mut live = Vec::new();
        for file in snapshot.files.iter() {
            let vector = file.deletion_vector.as_ref().map(VectorId::from);
            let id = file_id(&file.path, vector, &mut buffer);
            filter.insert(id);
            live.push(id);
        }
        let mut decided = Spool::new(budget);
        decided.push(id_array(&live))?;
        Ok(Self {
            budget,
            keep_after_ms,
            decided,
            filter,
            deferred: Spool::new(budget),
        })
    }

    /// Takes actions of commits, latest first, and returns those that can be written at once.
    pub(super) fn add_committed(&mut self, rows: &RemoveRows) -> Result<RemoveRows> {
        let mut buffer = Vec::new();
        let mut ids = Vec::new();
        let (latest, uncertain) = rows.partition(|row| {
            let id = file_id(row.path, row.vector, &mut buffer);
            let is_latest = !self.filter.may_contain(id);
            if is_latest {
                self.filter.insert(id);
                ids.push(id);
            }
            is_latest
        })?;
        self.decided.push(id_array(&ids))?;
        self.deferred.push(uncertain.0)?;
        latest.select(|row| is_retained(row, self.keep_after_ms))
    }

    /// Takes actions of the previous checkpoint in the same way. They are distinct, so they need not be remembered.
    pub(super) fn add_checkpointed(&mut self, rows: &RemoveRows) -> Result<RemoveRows> {
        let mut buffer = Vec::new();
        let retained = rows.select(|row| is_retained(row, self.keep_after_ms))?;
        let (uncertain, latest) = retained.partition(|row| {
            let id = file_id(row.path, row.vector, &mut buffer);
            self.filter.may_contain(id)
        })?;
        self.deferred.push(uncertain.0)?;
        Ok(latest)
    }

    /// Writes the deferred actions that count. Each group that fits in memory takes one pass over the decided ids.
    pub(super) async fn finish(self, writer: &mut Writer<'_>) -> Result<()> {
        drop(self.filter);
        let mut decided = self.decided;
        let mut deferred = self.deferred.into_arrays()?;
        let mut buffer = Vec::new();
        loop {
            let group = next_group(&mut deferred, self.budget.memory_bytes / 2)?;
            if group.is_empty() {
                return Ok(());
            }
            let mut undecided = HashSet::new();
            for row in group.iter().flat_map(RemoveRows::iter) {
                undecided.insert(file_id(row.path, row.vector, &mut buffer));
            }
            for ids in std::mem::replace(&mut decided, Spool::new(self.budget)).into_arrays()? {
                let ids = ids?;
                for id in ids.as_primitive::<UInt64Type>().values().as_chunks::<2>().0 {
                    undecided.remove(id);
                }
                // Reading a temporary file never suspends.
                if ids.len() >= BATCH_ROWS {
                    tokio::task::yield_now().await;
                }
                decided.push(ids)?;
            }
            decided.push(id_array(&undecided))?;
            for rows in group {
                let kept = rows.select(|row| {
                    undecided.remove(&file_id(row.path, row.vector, &mut buffer))
                        && is_retained(row, self.keep_after_ms)
                })?;
                writer.write_removes(&kept).await?;
            }
        }
    }
}

fn next_group(arrays: &mut spool::Arrays, bytes_max: usize) -> Result<Vec<RemoveRows>> {
    let mut group = Vec::new();
    let mut bytes = 0;
    while bytes <= bytes_max
        && let Some(rows) = arrays.next().transpose()?
    {
        bytes += spool::memory_bytes(&rows)?;
        group.push(RemoveRows(rows));
    }
    Ok(group)
}

fn is_retained(row: RemoveRow<'_>, keep_after_ms: i64) -> bool {
    row.removed_ms.is_none_or(|time| time > keep_after_ms)
}

fn file_id(path: &str, vector: Option<VectorId<'_>>, buffer: &mut Vec<u8>) -> FileId {
    path.as_bytes().clone_into(buffer);
    if let Some(vector) = vector {
        for text in [vector.storage, vector.place] {
            // UTF-8 never has this byte.
            buffer.push(0xFF);
            buffer.extend_from_slice(text.as_bytes());
        }
        buffer.extend_from_slice(&vector.offset.map_or(i64::MIN, i64::from).to_le_bytes());
    }
    let hash = xxh3_128(buffer);
    [hash & u128::from(u64::MAX), hash >> 64].map(|half| u64::try_from(half).unwrap_or_default())
}

fn id_array<'a>(ids: impl IntoIterator<Item = &'a FileId>) -> ArrayRef {
    let words: Vec<u64> = ids.into_iter().flatten().copied().collect();
    Arc::new(UInt64Array::from(words))
}

struct BloomFilter(Vec<u8>);

impl BloomFilter {
    fn new(bytes: usize) -> Self {
        Self(vec![0; bytes.max(1)])
    }

    /// The byte and the mask of each of an id's bits.
    fn probes(&self, [first, step]: FileId) -> impl Iterator<Item = (usize, u8)> + use<> {
        let bytes = u64::try_from(self.0.len()).unwrap_or(u64::MAX);
        (0..FILTER_PROBES).map(move |probe| {
            let hash = first.wrapping_add(step.wrapping_mul(probe));
            let byte = usize::try_from(hash / 8 % bytes).unwrap_or_default();
            (byte, 1_u8 << (hash % 8))
        })
    }

    fn insert(&mut self, id: FileId) {
        for (byte, mask) in self.probes(id) {
            self.0[byte] |= mask;
        }
    }

    fn may_contain(&self, id: FileId) -> bool {
        self.probes(id).all(|(byte, mask)| self.0[byte] & mask != 0)
    }
}
