//! Chooses the `remove` actions of a new checkpoint, within a memory budget.
//!
//! Their only purpose there is to protect objects from vacuum. The protocol keeps one for each pair of a data file and
//! a deletion vector, so a table that changes all its files in each commit would keep files times commits. But one file
//! of vectors serves thousands of pairs. A checkpoint therefore keeps only the latest action on each object that is
//! not live:
//!
//! ```text
//! time   data file   file of vectors   kept
//! 1      a                             no, because `a` is live
//! 2      a           v1                no, because a later action names `v1`
//! 3      b           v1                yes, for `v1`
//! 4      b           v2                yes, for `b`, although `v2` is live
//! ```
//!
//! Another writer's pair counts as one object, so its actions are kept as the protocol says.
//!
//! The actions come in any order. The objects that exceed the budget are deferred to a further round.
//! Source: Delta protocol, "Action Reconciliation".

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{AsArray, UInt64Array};
use arrow::datatypes::UInt64Type;
use roaring::RoaringTreemap;
use tidegate_change::Result;
use xxhash_rust::xxh3::xxh3_128;

use super::removes::{RemoveRow, RemoveRows, VectorId};
use super::spool::Spool;
use super::{CheckpointBudget, Writer};
use crate::log::TableSnapshot;
use crate::{dv, names};

/// The memory of one object in a round, with the spare capacity of a growing table.
const OBJECT_BYTES: usize = 128;

/// A 128-bit hash of an object's name.
type ObjectHash = [u64; 2];

pub(super) struct Reconciler<'a> {
    budget: &'a CheckpointBudget,
    keep_after_ms: i64,
    live: HashSet<ObjectHash>,
    round: ObjectRound,
    /// The actions that may be the latest on one of their objects, and their number.
    candidates: Spool,
    candidates_count: u64,
}

impl<'a> Reconciler<'a> {
    pub(super) fn new(
        snapshot: &TableSnapshot,
        keep_after_ms: i64,
        budget: &'a CheckpointBudget,
    ) -> Self {
        let mut live = HashSet::new();
        for file in snapshot.files.iter() {
            let vector = file.deletion_vector.as_ref().map(VectorId::from);
            live.insert(data_hash(&file.path));
            live.insert(pair_hash(&file.path, vector));
            live.extend(vector.map(vector_hash));
        }
        Self {
            budget,
            keep_after_ms,
            live,
            round: ObjectRound::new(budget),
            candidates: Spool::new(budget),
            candidates_count: 0,
        }
    }

    /// Takes some actions. The fewest become candidates if the latest come first.
    pub(super) fn add(&mut self, rows: &RemoveRows) -> Result<()> {
        let candidates = rows.select(|row| {
            // An action without a time never expires.
            let removed_ms = row.removed_ms.unwrap_or(i64::MAX);
            if removed_ms <= self.keep_after_ms {
                return false;
            }
            let mut is_candidate = false;
            for object in objects_of(row).filter(|object| !self.live.contains(object)) {
                is_candidate |= self.round.offer(object, removed_ms, self.candidates_count);
            }
            self.candidates_count += u64::from(is_candidate);
            is_candidate
        })?;
        self.round.flush()?;
        self.candidates.push(candidates.0)
    }

    /// Writes the actions that are the latest on an object.
    pub(super) async fn finish(self, writer: &mut Writer<'_>) -> Result<()> {
        let (mut round, mut latest) = (self.round, RoaringTreemap::new());
        while !round.latest.is_empty() {
            latest.extend(round.latest.into_values().map(|(_, candidate)| candidate));
            let deferred = round.deferred.into_arrays()?;
            round = ObjectRound::new(self.budget);
            for offers in deferred {
                let offers = offers?;
                let (offers, _) = offers.as_primitive::<UInt64Type>().values().as_chunks();
                for &[low, high, removed_ms, candidate] in offers {
                    round.offer([low, high], removed_ms.cast_signed(), candidate);
                }
                round.flush()?;
                // Reading a temporary file never suspends.
                tokio::task::yield_now().await;
            }
        }

        let mut numbers = 0..;
        for rows in self.candidates.into_arrays()? {
            let is_latest =
                |_: RemoveRow<'_>| numbers.next().is_some_and(|own| latest.contains(own));
            let kept = RemoveRows(rows?).select(is_latest)?;
            writer.write_removes(&kept).await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

/// Finds the latest action on as many objects as fit into memory.
struct ObjectRound {
    /// The time of each object's latest action, and its number among the candidates.
    latest: HashMap<ObjectHash, (i64, u64)>,
    objects_max: usize,
    /// The offers for other objects, as four words each, and those that are not spooled yet.
    deferred: Spool,
    pending: Vec<u64>,
}

impl ObjectRound {
    fn new(budget: &CheckpointBudget) -> Self {
        Self {
            latest: HashMap::new(),
            objects_max: (budget.memory_bytes / OBJECT_BYTES).max(1),
            deferred: Spool::new(budget),
            pending: Vec::new(),
        }
    }

    /// Notes an action on an object, and returns whether it may be the latest.
    fn offer(&mut self, object: ObjectHash, removed_ms: i64, candidate: u64) -> bool {
        let known = self.latest.get(&object);
        if known.is_some_and(|(known_ms, _)| *known_ms >= removed_ms) {
            return false;
        }
        if known.is_some() || self.latest.len() < self.objects_max {
            self.latest.insert(object, (removed_ms, candidate));
        } else {
            self.pending.extend(object);
            self.pending.extend([removed_ms.cast_unsigned(), candidate]);
        }
        true
    }

    fn flush(&mut self) -> Result<()> {
        let offers = UInt64Array::from(std::mem::take(&mut self.pending));
        self.deferred.push(Arc::new(offers))
    }
}

/// What an action protects. The name of its vector, or else of its data file, tells whether Tidegate wrote it.
fn objects_of(row: RemoveRow<'_>) -> impl Iterator<Item = ObjectHash> {
    let is_own = match row.vector {
        Some(vector) => vector.storage == "u" && dv::is_own_descriptor(vector.place),
        None => names::attempt_of(row.path).is_some(),
    };
    let objects = if is_own {
        [Some(data_hash(row.path)), row.vector.map(vector_hash)]
    } else {
        [Some(pair_hash(row.path, row.vector)), None]
    };
    objects.into_iter().flatten()
}

fn data_hash(path: &str) -> ObjectHash {
    hash(&[b"data", path.as_bytes()])
}

fn vector_hash(vector: VectorId<'_>) -> ObjectHash {
    hash(&[b"vectors", vector.place.as_bytes()])
}

fn pair_hash(path: &str, vector: Option<VectorId<'_>>) -> ObjectHash {
    let Some(vector) = vector else {
        return hash(&[b"pair", path.as_bytes()]);
    };
    let offset = vector.offset.map_or(i64::MIN, i64::from).to_le_bytes();
    let [path, storage, place] = [path, vector.storage, vector.place].map(str::as_bytes);
    hash(&[b"pair", path, storage, place, &offset])
}

fn hash(parts: &[&[u8]]) -> ObjectHash {
    // UTF-8 never has this byte.
    let hash = xxh3_128(&parts.join(&0xFF));
    [hash & u128::from(u64::MAX), hash >> 64].map(|half| u64::try_from(half).unwrap_or_default())
}
