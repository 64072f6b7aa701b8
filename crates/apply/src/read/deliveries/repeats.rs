//! Tells equal records at one log position apart, also if chunks or batches divide them (R-K7).
//!
//! PostgreSQL logs many rows of a `COPY` at one position. If two are equal, the later one has its number in the transaction in
//! its key. A chunk only sees its own rows, though. Each chunk therefore reports the rows of its first and its last position,
//! and the table remembers those of its last. If one key then has two numbers, the batch is read again with the lower one known.
//!
//! For example, equal rows have the numbers 7 and 8, and a batch ends between them. The table remembers 7 for their key, so the
//! next batch adds 8 to the key of its row. If the connector sends 7 again, that row keeps its key and is a duplicate.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{AsArray, BinaryArray};
use serde::{Deserialize, Serialize};
use tidegate_change::position::{is_of_log, with_number};
use tidegate_change::spec::TableMode;
use tidegate_change::{Result, SourceBatch};
use tidegate_delta::Domain;
use tidegate_delta::actions::DomainMetadata;
use xxhash_rust::xxh3::xxh3_64;

use crate::read::classify::Classified;
use crate::work::Work;

/// The bytes of a digest, and of a number in a key.
const FIELD_BYTES: usize = 8;

/// By the hash of a key: the number in its transaction of the first record with that key.
type FirstNumbers = BTreeMap<u64, i64>;

/// The records at one log position.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct PositionRun {
    position: Vec<u8>,
    numbers: FirstNumbers,
}

impl PositionRun {
    /// Keeps the later of two runs, or joins them if they have one position.
    fn follow(&mut self, other: Self) {
        if other.position > self.position {
            *self = other;
        } else if other.position == self.position {
            for (hash, number) in other.numbers {
                let first = self.numbers.entry(hash).or_insert(number);
                *first = number.min(*first);
            }
        }
    }
}

/// The records with which some chunks begin and end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ChunkEdges {
    /// By the hash of a key: the least and the greatest number of the records that have it.
    spans: BTreeMap<u64, (i64, i64)>,
    last: PositionRun,
}

impl ChunkEdges {
    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    fn add_run(&mut self, run: PositionRun) {
        let spans = run
            .numbers
            .iter()
            .map(|(hash, number)| (*hash, (*number, *number)));
        self.merge(Self {
            spans: spans.collect(),
            last: run,
        });
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (hash, (least, greatest)) in other.spans {
            let span = self.spans.entry(hash).or_insert((least, greatest));
            *span = (least.min(span.0), greatest.max(span.1));
        }
        self.last.follow(other.last);
    }
}

/// What one round of reading knows about the records before each chunk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RepeatedRecords {
    /// None unless the table is an append table.
    firsts: Option<FirstNumbers>,
    /// Only the coordinator needs it.
    #[serde(skip)]
    stored: PositionRun,
}

impl RepeatedRecords {
    pub(crate) fn load(work: &Work) -> Result<Self> {
        if work.resolved.spec.mode != TableMode::Append || !work.keeps_order {
            return Ok(Self::default());
        }
        let stored: PositionRun = work.snapshot.domain(Domain::LastRecords)?;
        Ok(Self {
            firsts: Some(stored.numbers.clone()),
            stored,
        })
    }

    /// Adds its number to the key of each record that repeats a known one, and notes the edges of these records.
    pub(crate) fn identify(
        &self,
        batch: &SourceBatch,
        classified: &mut Classified,
        edges: &mut ChunkEdges,
    ) {
        let (Some(firsts), Some(_), [column]) = (
            &self.firsts,
            &batch.origin.transactions,
            &mut classified.keys[..],
        ) else {
            return;
        };
        let Some(keys) = column.as_binary_opt::<i32>() else {
            return;
        };

        let (mut run, mut is_first_run) = (PositionRun::default(), true);
        let mut numbered = BTreeMap::new();
        for (event, (key, row)) in keys
            .iter()
            .zip(classified.events_in_batch.values())
            .enumerate()
        {
            let number = batch
                .origin
                .transaction(*row as usize)
                .and_then(|place| place.number);
            let (Some(key), Some(number)) = (key.filter(|key| is_of_log(key)), number) else {
                continue;
            };
            let position = &key[..key.len().saturating_sub(FIELD_BYTES)];
            if position.len() == run.position.len() + FIELD_BYTES
                && position.starts_with(&run.position)
            {
                // It repeats a record of this chunk, and has its number already.
                continue;
            }
            if position != run.position {
                if !run.position.is_empty() && std::mem::take(&mut is_first_run) {
                    edges.add_run(run.clone());
                }
                position.clone_into(&mut run.position);
                run.numbers.clear();
            }
            let hash = xxh3_64(key);
            let first = firsts.get(&hash).copied().filter(|first| *first < number);
            numbered.extend(first.map(|_| (event, with_number(key, number))));
            run.numbers
                .entry(hash)
                .or_insert_with(|| first.unwrap_or(number));
        }
        edges.add_run(run);

        if !numbered.is_empty() {
            let all = keys.iter().enumerate();
            let all = all.map(|(event, key)| numbered.get(&event).map(Vec::as_slice).or(key));
            *column = Arc::new(BinaryArray::from_iter(all));
        }
    }

    /// What the batch must be read again with, if records of different chunks share a key.
    pub(crate) fn refined(&self, edges: &ChunkEdges) -> Option<Self> {
        let mut next = self.clone();
        let shared = edges
            .spans
            .iter()
            .filter(|(_, (least, greatest))| least < greatest);
        next.firsts
            .as_mut()?
            .extend(shared.map(|(hash, (least, _))| (*hash, *least)));
        (next != *self).then_some(next)
    }

    /// The domain that remembers the records at the table's last position, if they have changed.
    pub(crate) fn domain(&self, edges: ChunkEdges) -> Result<Option<DomainMetadata>> {
        let mut last = self.stored.clone();
        last.follow(edges.last);
        let domain = (last != self.stored).then(|| DomainMetadata::of(Domain::LastRecords, &last));
        domain.transpose()
    }
}
