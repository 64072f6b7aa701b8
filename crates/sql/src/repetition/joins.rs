//! Joins, which copy a row for each row that it is paired with.
//!
//! A join reads its whole build side before its probe side. The pairs of a probe batch are therefore known before
//! the join sees it: rows with equal key hashes, or all rows if there are no keys. They are only counted if a wide row
//! takes part.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::buffer::NullBuffer;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::common::{JoinSide, JoinType, NullEquality, Result};
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::{ExecutionPlanProperties, PhysicalExpr};

use super::budget::{Budget, Growth, Meter};
use super::constants::Constants;
use super::sizes::{self, NARROW_ROW_BYTES};
use super::watch::{Pieces, Plan, slices, watch, whole};

#[derive(Clone)]
struct Side {
    input: Plan,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The variable columns that are copied for each pair.
    copied: Vec<usize>,
}

pub(super) struct Join {
    build: Side,
    probe: Side,
    null_equality: NullEquality,
}

/// The wide build rows of one key.
#[derive(Clone, Copy, Default)]
struct Wide {
    rows: usize,
    widest_bytes: usize,
}

/// One partition of the build side.
#[derive(Default)]
struct Build {
    rows: usize,
    /// The keys of batches, until the first count.
    keys: Vec<Vec<ArrayRef>>,
    /// The key hashes of all rows, sorted.
    hashes: Vec<u64>,
    /// By key hash. Without keys, every hash is 0.
    wide: HashMap<u64, Wide>,
}

/// One partition of the probe side.
struct Probe {
    join: Arc<Join>,
    build: Arc<Mutex<Build>>,
    constants: Constants,
    meter: Meter,
    batch_rows: usize,
}

impl Join {
    pub(super) fn of(node: &Plan) -> Option<Self> {
        let (on, kind, filter, nulls) = if let Some(join) = node.downcast_ref::<HashJoinExec>() {
            (
                join.on(),
                *join.join_type(),
                join.filter(),
                Some(join.null_equality()),
            )
        } else if let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() {
            (&[][..], *join.join_type(), join.filter(), None)
        } else if node.is::<CrossJoinExec>() {
            (&[][..], JoinType::Inner, None, None)
        } else {
            return None;
        };
        let [left, right] = node.children()[..] else {
            return None;
        };
        let (left_keys, right_keys) = on.iter().cloned().unzip();
        let side = |input: &Plan, keys, side| Side {
            input: Arc::clone(input),
            keys,
            copied: copied_columns(input, side, kind, filter),
        };
        Some(Self {
            build: side(left, left_keys, JoinSide::Left),
            probe: side(right, right_keys, JoinSide::Right),
            null_equality: nulls.unwrap_or(NullEquality::NullEqualsNothing),
        })
    }

    /// The two inputs of the join.
    pub(super) fn watched(self, constants: Constants, budget: &Arc<Budget>) -> Vec<Plan> {
        let (left, right) = (Arc::clone(&self.build.input), Arc::clone(&self.probe.input));
        if self.build.copied.is_empty() && self.probe.copied.is_empty() && constants.is_empty() {
            return vec![left, right];
        }
        // There is one build partition for all probe partitions, or one for each.
        let partitions = 0..left.output_partitioning().partition_count().max(1);
        let builds: Vec<Arc<Mutex<Build>>> = partitions.map(|_| Arc::default()).collect();
        let build_of = move |partition: usize| Arc::clone(&builds[partition % builds.len()]);
        let (side, own_build_of) = (self.build.clone(), build_of.clone());
        let left = watch(left, move |partition| {
            let (side, build) = (side.clone(), own_build_of(partition));
            // A recursive query, or a nested loop join that runs out of memory, reads the build side again.
            *locked(&build) = Build::default();
            move |batch: RecordBatch| locked(&build).add(&side, &batch).map(|()| whole(batch))
        });
        let (join, budget) = (Arc::new(self), Arc::clone(budget));
        let right = watch(right, move |partition| {
            let mut probe = Probe {
                join: Arc::clone(&join),
                build: build_of(partition),
                constants: constants.clone(),
                meter: Meter::new(&budget, Growth::Copied),
                batch_rows: budget.batch_rows,
            };
            move |batch| probe.check(batch)
        });
        vec![left, right]
    }
}

/// Semi, anti and mark joins return no pairs, and copy only what their condition reads.
fn copied_columns(
    input: &Plan,
    side: JoinSide,
    kind: JoinType,
    filter: Option<&JoinFilter>,
) -> Vec<usize> {
    let mut columns = sizes::variable_columns(&input.schema());
    if kind != JoinType::Inner && !kind.is_outer() {
        let read = filter.map_or(&[][..], JoinFilter::column_indices);
        columns.retain(|column| {
            read.iter()
                .any(|own| own.side == side && own.index == *column)
        });
    }
    columns
}

impl Side {
    fn keys(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let values =
            |key: &Arc<dyn PhysicalExpr>| key.evaluate(batch)?.into_array(batch.num_rows());
        self.keys.iter().map(values).collect()
    }
}

impl Build {
    fn add(&mut self, side: &Side, batch: &RecordBatch) -> Result<()> {
        let (keys, widths) = (side.keys(batch)?, sizes::of_rows(batch, &side.copied));
        if widths.iter().any(|bytes| *bytes > NARROW_ROW_BYTES) {
            let rows = hashes(&keys, batch.num_rows())?.into_iter().zip(widths);
            for (hash, bytes) in rows.filter(|(_, bytes)| *bytes > NARROW_ROW_BYTES) {
                let wide = self.wide.entry(hash).or_default();
                wide.rows += 1;
                wide.widest_bytes = wide.widest_bytes.max(bytes);
            }
        }
        self.rows += batch.num_rows();
        self.keys.push(keys);
        Ok(())
    }

    fn index(&mut self) -> Result<()> {
        if self.keys.is_empty() {
            return Ok(());
        }
        for keys in std::mem::take(&mut self.keys) {
            let rows = keys.first().map_or(0, |key| key.len());
            self.hashes.extend(hashes(&keys, rows)?);
        }
        self.hashes.sort_unstable();
        Ok(())
    }

    fn rows_with(&self, hash: u64) -> usize {
        self.hashes.partition_point(|own| *own <= hash)
            - self.hashes.partition_point(|own| *own < hash)
    }

    /// Meters the pairs of `matches` build rows of one key with `rows` probe rows of `row_bytes`.
    fn pair(
        &self,
        hash: u64,
        matches: usize,
        (rows, row_bytes): (usize, usize),
        meter: &mut Meter,
    ) -> Result<()> {
        let wide = self.wide.get(&hash).copied().unwrap_or_default();
        // A probe row that has one match is moved, not repeated.
        let row_bytes = if matches > 1 { row_bytes } else { 0 };
        meter.add(
            rows.saturating_mul(wide.rows),
            wide.widest_bytes + row_bytes,
        )?;
        meter.add(
            rows.saturating_mul(matches.saturating_sub(wide.rows)),
            row_bytes,
        )
    }
}

impl Probe {
    fn check(&mut self, batch: RecordBatch) -> Result<Pieces> {
        let (side, rows) = (&self.join.probe, batch.num_rows());
        let widths = sizes::of_rows(&batch, &side.copied);
        let constant_bytes = self.constants.row_bytes(&batch)?;
        if constant_bytes > NARROW_ROW_BYTES {
            self.meter.add(self.batch_rows, constant_bytes)?;
        }
        let mut build = locked(&self.build);
        let is_wide =
            !build.wide.is_empty() || widths.iter().any(|bytes| *bytes > NARROW_ROW_BYTES);
        if side.keys.is_empty() {
            // Such a join pairs one build row with a whole probe batch at a time.
            for part in widths.chunks(self.batch_rows).filter(|_| is_wide) {
                let probe = (part.len(), part.iter().sum::<usize>() / part.len());
                build.pair(0, build.rows, probe, &mut self.meter)?;
            }
            return Ok(slices(batch, self.batch_rows));
        }
        if is_wide {
            build.index()?;
            let keys = side.keys(&batch)?;
            let unmatched = match self.join.null_equality {
                NullEquality::NullEqualsNothing => nulls(&keys),
                NullEquality::NullEqualsNull => None,
            };
            for (row, (hash, bytes)) in hashes(&keys, rows)?.into_iter().zip(widths).enumerate() {
                if unmatched.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                    build.pair(hash, build.rows_with(hash), (1, bytes), &mut self.meter)?;
                }
            }
        }
        Ok(whole(batch))
    }
}

fn hashes(keys: &[ArrayRef], rows: usize) -> Result<Vec<u64>> {
    let mut hashes = vec![0; rows];
    create_hashes(keys, &RandomState::default(), &mut hashes)?;
    Ok(hashes)
}

/// The rows in which any key is NULL.
fn nulls(keys: &[ArrayRef]) -> Option<NullBuffer> {
    keys.iter().fold(None, |all, key| {
        NullBuffer::union(all.as_ref(), key.logical_nulls().as_ref())
    })
}

fn locked(build: &Mutex<Build>) -> MutexGuard<'_, Build> {
    build.lock().unwrap_or_else(PoisonError::into_inner)
}
