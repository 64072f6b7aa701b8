//! Joins of changed rows.
//!
//! Every join is computed for the rows of an outer side, from their partners on the inner side. A full join takes two
//! such passes: a left join, and then the right rows without a partner.

use std::cell::Cell;
use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{cast, concat_batches, filter_record_batch, not, take_arrays};
use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, HashMap, NullEquality};
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan};

use super::evaluator::{Collector, SLICE_ROWS};
use super::matching::{ColumnKeys, key_values};
use super::rows::{Change, conform, distinct, nullable, numbered, subtract, union};
use super::{Attempt, Evaluator};
use crate::dml::encode_rows;

/// The most bytes of joined rows that are built between two checks of the memory.
const CHUNK_BYTES: usize = 4 << 20;

struct Side<'a> {
    plan: &'a LogicalPlan,
    keys: Vec<Expr>,
}

/// What a pass returns for an outer row.
#[derive(Clone, Copy, PartialEq)]
enum Output {
    Pairs,
    /// Its pairs, or else the row with NULLs for the inner side.
    PairsOrPadded,
    /// The row with NULLs for the inner side, if it has no partner.
    Padded,
    Matched,
    Unmatched,
    /// The row, and whether it has a partner.
    Marked,
}

impl Output {
    fn has_pairs(self) -> bool {
        matches!(self, Self::Pairs | Self::PairsOrPadded)
    }
}

#[derive(Clone, Copy)]
enum Outer {
    Left,
    Right,
}

impl Outer {
    /// Converts left and right to outer and inner, or back.
    fn orient<T>(self, first: T, second: T) -> (T, T) {
        match self {
            Self::Left => (first, second),
            Self::Right => (second, first),
        }
    }
}

fn passes(join_type: JoinType) -> &'static [(Outer, Output)] {
    match join_type {
        JoinType::Inner => &[(Outer::Left, Output::Pairs)],
        JoinType::Left => &[(Outer::Left, Output::PairsOrPadded)],
        JoinType::Right => &[(Outer::Right, Output::PairsOrPadded)],
        JoinType::Full => &[
            (Outer::Left, Output::PairsOrPadded),
            (Outer::Right, Output::Padded),
        ],
        JoinType::LeftSemi => &[(Outer::Left, Output::Matched)],
        JoinType::RightSemi => &[(Outer::Right, Output::Matched)],
        JoinType::LeftAnti => &[(Outer::Left, Output::Unmatched)],
        JoinType::RightAnti => &[(Outer::Right, Output::Unmatched)],
        JoinType::LeftMark => &[(Outer::Left, Output::Marked)],
        JoinType::RightMark => &[(Outer::Right, Output::Marked)],
    }
}

struct JoinPass<'a> {
    evaluator: &'a Evaluator,
    join: &'a Join,
    direction: Outer,
    output: Output,
    outer: Side<'a>,
    inner: Side<'a>,
}

impl Evaluator {
    pub(super) async fn join_change(&self, join: &Join) -> Attempt<Change> {
        let left = self.change(&join.left).await?.consolidated()?;
        let right = self.change(&join.right).await?.consolidated()?;
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for &(direction, output) in passes(join.join_type) {
            let (outer, inner) = direction.orient(&left, &right);
            let pass = JoinPass::new(self, join, direction, output);
            let change = pass.change(outer.clone(), inner).await?;
            removed.push(change.removed);
            added.push(change.added);
        }
        let schema = nullable(&join.schema);
        Ok(Change {
            removed: concat_batches(&schema, &removed)?,
            added: concat_batches(&schema, &added)?,
        })
    }

    /// A superset of a join's rows with these keys, or None if the whole join must run.
    pub(super) async fn join_candidates(
        &self,
        join: &Join,
        keys: ColumnKeys,
    ) -> Attempt<Option<RecordBatch>> {
        let mut found = Vec::new();
        for &(direction, output) in passes(join.join_type) {
            let pass = JoinPass::new(self, join, direction, output);
            let Some(rows) = pass.candidates(keys.clone()).await? else {
                return Ok(None);
            };
            found.push(rows);
        }
        Ok(Some(concat_batches(&nullable(&join.schema), &found)?))
    }
}

impl<'a> JoinPass<'a> {
    fn new(evaluator: &'a Evaluator, join: &'a Join, direction: Outer, output: Output) -> Self {
        let (left_keys, right_keys) = join.on.iter().cloned().unzip();
        let left = Side {
            plan: &join.left,
            keys: left_keys,
        };
        let right = Side {
            plan: &join.right,
            keys: right_keys,
        };
        let (outer, inner) = direction.orient(left, right);
        Self {
            evaluator,
            join,
            direction,
            output,
            outer,
            inner,
        }
    }

    async fn change(&self, mut outer: Change, inner: &Change) -> Attempt<Change> {
        // The outer rows that did not change themselves, but whose partners did.
        let affected = self
            .partners(&self.inner, &inner.all_rows()?, &self.outer)
            .await?;
        let affected = subtract(&affected, &outer.added)?;
        if self.output != Output::Pairs {
            // The result for such a row depends on all its partners, so it is joined again like a changed one.
            outer.removed = union(&outer.removed, &affected)?;
            outer.added = union(&outer.added, &affected)?;
        }
        let current = self
            .partners(&self.outer, &outer.all_rows()?, &self.inner)
            .await?;
        let earlier = union(&subtract(&current, &inner.added)?, &inner.removed)?;
        let mut removed = self.join(&outer.removed, &earlier)?;
        let mut added = self.join(&outer.added, &current)?;
        if self.output == Output::Pairs {
            removed = union(&removed, &self.join(&affected, &inner.removed)?)?;
            added = union(&added, &self.join(&affected, &inner.added)?)?;
        }
        Ok(Change { removed, added })
    }

    /// Divides keys of the result into those of the outer and of the inner side.
    fn split(&self, mut keys: ColumnKeys) -> (ColumnKeys, ColumnKeys) {
        if matches!(
            self.output,
            Output::Matched | Output::Unmatched | Output::Marked
        ) {
            keys.retain(|(position, _)| *position < self.outer.plan.schema().fields().len());
            return (keys, ColumnKeys::new());
        }
        let width = self.join.left.schema().fields().len();
        let (left, mut right): (ColumnKeys, ColumnKeys) = keys
            .into_iter()
            .partition(|(position, _)| *position < width);
        right
            .iter_mut()
            .for_each(|(position, _)| *position -= width);
        self.direction.orient(left, right)
    }

    /// Starts from the side that has more distinct keys.
    async fn candidates(&self, keys: ColumnKeys) -> Attempt<Option<RecordBatch>> {
        let evaluator = self.evaluator;
        let (outer_keys, mut inner_keys) = self.split(keys);
        // A NULL would also match padded rows, which the inner side does not have.
        inner_keys
            .retain(|(_, values)| self.output == Output::Pairs || values.logical_null_count() == 0);
        if distinct(&key_values(&inner_keys)?)?.num_rows()
            > distinct(&key_values(&outer_keys)?)?.num_rows()
        {
            let mut result = evaluator.collector(&self.join.schema);
            if self.output.has_pairs() {
                let inner = evaluator
                    .matching_columns(self.inner.plan, &inner_keys)
                    .await?;
                let outer = self.partners(&self.inner, &inner, &self.outer).await?;
                self.pair(&outer, &inner, &mut result)?;
            }
            return result.finish().map(Some);
        }
        if outer_keys.is_empty() {
            return Ok(None);
        }
        let outer = evaluator
            .matching_columns(self.outer.plan, &outer_keys)
            .await?;
        let inner = self.partners(&self.outer, &outer, &self.inner).await?;
        Ok(Some(self.join(&outer, &inner)?))
    }

    /// The join key of each row, and whether it can match any.
    fn keys(&self, side: &Side<'_>, rows: &RecordBatch) -> Attempt<(RecordBatch, BooleanArray)> {
        let keys = self
            .evaluator
            .compile(&side.keys, side.plan.schema())?
            .evaluate(rows)?;
        let nulls: Vec<_> = keys
            .columns()
            .iter()
            .filter_map(|values| values.logical_nulls())
            .collect();
        let matches_null = self.join.null_equality == NullEquality::NullEqualsNull;
        let can_match = (0..rows.num_rows())
            .map(|row| Some(matches_null || nulls.iter().all(|nulls| nulls.is_valid(row))));
        Ok((keys, can_match.collect()))
    }

    /// The current rows of the other side that share a join key with these.
    async fn partners(
        &self,
        side: &Side<'_>,
        rows: &RecordBatch,
        other: &Side<'_>,
    ) -> Attempt<RecordBatch> {
        let (keys, can_match) = self.keys(side, rows)?;
        self.evaluator
            .matching(
                other.plan,
                &other.keys,
                filter_record_batch(&keys, &can_match)?,
            )
            .await
    }

    fn join(&self, outer: &RecordBatch, inner: &RecordBatch) -> Attempt<RecordBatch> {
        let mut result = self.evaluator.collector(&self.join.schema);
        if outer.num_rows() == 0 {
            return result.finish();
        }
        let is_matched = self.pair(outer, inner, &mut result)?;
        let unmatched = || filter_record_batch(outer, &not(&is_matched)?);
        match self.output {
            Output::Pairs => {}
            Output::Matched => result.push(&filter_record_batch(outer, &is_matched)?)?,
            Output::Unmatched => result.push(&unmatched()?)?,
            Output::Marked => {
                let mut columns = outer.columns().to_vec();
                columns.push(Arc::new(is_matched));
                result.push(&numbered(&columns, outer.num_rows())?)?;
            }
            Output::PairsOrPadded | Output::Padded => {
                let rows = unmatched()?;
                let nulls = inner.columns().iter();
                let nulls = nulls.map(|values| new_null_array(values.data_type(), rows.num_rows()));
                let (left, right) = self
                    .direction
                    .orient(rows.columns().to_vec(), nulls.collect());
                result.push(&numbered(&[left, right].concat(), rows.num_rows())?)?;
            }
        }
        result.finish()
    }

    /// Returns whether each outer row has a partner, and adds the pairs to the result if the pass returns any.
    fn pair(
        &self,
        outer: &RecordBatch,
        inner: &RecordBatch,
        result: &mut Collector<'_>,
    ) -> Attempt<BooleanArray> {
        let (inner_keys, can_match) = self.keys(&self.inner, inner)?;
        let inner_keys = encode_rows(&inner_keys)?;
        let mut by_key = HashMap::<&[u8], Vec<u32>>::new();
        for row in can_match.values().set_indices() {
            by_key
                .entry(inner_keys.row(row).data())
                .or_default()
                .push(row as u32);
        }
        let outer_keys = encode_rows(&self.keys(&self.outer, outer)?.0)?;
        let has_pairs = self.output.has_pairs();
        if !has_pairs && self.join.filter.is_none() {
            let keys = outer_keys.iter();
            return Ok(keys
                .map(|key| Some(by_key.contains_key(key.data())))
                .collect());
        }
        let is_matched = vec![Cell::new(false); outer.num_rows()];
        let mut pairs = (0_u32..).zip(&outer_keys).flat_map(|(row, key)| {
            let is_matched = &is_matched[row as usize];
            by_key
                .get(key.data())
                .into_iter()
                .flatten()
                .take_while(move |_| has_pairs || !is_matched.get())
                .map(move |partner| (row, *partner))
        });
        let chunk_rows =
            (CHUNK_BYTES / (largest_row(outer)? + largest_row(inner)?)).clamp(1, SLICE_ROWS);
        let mut both = DFSchema::clone(self.join.left.schema());
        both.merge(self.join.right.schema());
        let filter = self.evaluator.compile(self.join.filter.as_slice(), &both)?;
        let schema = nullable(&both);
        let combine = |outer_rows: &UInt32Array, inner_rows: &UInt32Array| {
            let outer = take_arrays(outer.columns(), outer_rows, None)?;
            let inner = take_arrays(inner.columns(), inner_rows, None)?;
            let (left, right) = self.direction.orient(outer, inner);
            conform(&schema, &[left, right].concat(), outer_rows.len())
        };
        loop {
            let (outer_rows, inner_rows): (Vec<_>, Vec<_>) =
                pairs.by_ref().take(chunk_rows).unzip();
            if outer_rows.is_empty() {
                break;
            }
            let rows = combine(&outer_rows.clone().into(), &inner_rows.into())?;
            let is_kept = match filter.evaluate(&rows)?.columns() {
                [holds] => cast(holds, &DataType::Boolean)?.as_boolean().clone(),
                _ => vec![true; rows.num_rows()].into(),
            };
            for (row, is_kept) in outer_rows.into_iter().zip(&is_kept) {
                if is_kept == Some(true) {
                    is_matched[row as usize].set(true);
                }
            }
            if has_pairs {
                result.push(&filter_record_batch(&rows, &is_kept)?)?;
            }
        }
        Ok(is_matched.iter().map(|row| Some(row.get())).collect())
    }
}

/// About the bytes of the largest row, which a join may copy many times.
fn largest_row(rows: &RecordBatch) -> Attempt<usize> {
    Ok(encode_rows(rows)?
        .iter()
        .map(|row| row.data().len())
        .fold(1, usize::max))
}
