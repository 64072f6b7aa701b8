//! Generators such as `explode`, which copy the other columns of a row for each element of its array.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, RecordBatch};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::compute::kernels::length::length;
use arrow::datatypes::{DataType, UInt64Type};
use datafusion::common::Result;
use datafusion::physical_plan::unnest::UnnestExec;

use super::budget::{BATCH_BYTES, Budget, Growth, Meter};
use super::sizes;
use super::watch::{Pieces, Plan, watch, whole};

struct Generator {
    lists: Vec<usize>,
    copied: Vec<usize>,
    budget: Arc<Budget>,
    meter: Meter,
}

/// The input of a generator.
pub(super) fn watched(node: &UnnestExec, budget: &Arc<Budget>) -> Plan {
    let input = Arc::clone(node.input());
    let lists = node.list_column_indices().iter();
    let lists: Vec<_> = lists.map(|list| list.index_in_input_schema).collect();
    let mut copied = sizes::variable_columns(&input.schema());
    copied.retain(|column| !lists.contains(column));
    if lists.is_empty() || copied.is_empty() {
        return input;
    }
    let budget = Arc::clone(budget);
    watch(input, move |_| {
        let mut generator = Generator {
            lists: lists.clone(),
            copied: copied.clone(),
            budget: Arc::clone(&budget),
            meter: Meter::new(&budget, Growth::Copied),
        };
        move |batch| generator.check(batch)
    })
}

impl Generator {
    /// DataFusion expands each row in one step, so a row with too many copies is split into rows with shorter arrays.
    fn check(&mut self, batch: RecordBatch) -> Result<Pieces> {
        let (mut pieces, mut start) = (Vec::new(), 0);
        let rows = self
            .lengths(&batch)?
            .into_iter()
            .zip(sizes::of_rows(&batch, &self.copied));
        for (row, (elements, row_bytes)) in rows.enumerate() {
            let copies = elements.saturating_sub(1);
            self.meter.add(copies, row_bytes)?;
            let bytes = copies.saturating_mul(row_bytes);
            if bytes <= BATCH_BYTES {
                continue;
            }
            match self.split(batch.slice(row, 1)) {
                Some(parts) => {
                    pieces.extend([whole(batch.slice(start, row - start)), parts]);
                    start = row + 1;
                }
                None => self.budget.check_copies(bytes)?,
            }
        }
        pieces.push(whole(batch.slice(start, batch.num_rows() - start)));
        Ok(Box::new(pieces.into_iter().flatten()))
    }

    /// The length of the longest array in each row.
    fn lengths(&self, batch: &RecordBatch) -> Result<Vec<usize>> {
        let mut longest = vec![0; batch.num_rows()];
        for list in &self.lists {
            let lengths = cast(&length(batch.column(*list))?, &DataType::UInt64)?;
            for (longest, own) in longest.iter_mut().zip(lengths.as_primitive::<UInt64Type>()) {
                *longest = usize::try_from(own.unwrap_or(0))
                    .unwrap_or(usize::MAX)
                    .max(*longest);
            }
        }
        Ok(longest)
    }

    /// One row as rows that each fill a batch. Arrays that are expanded side by side are not split.
    fn split(&self, row: RecordBatch) -> Option<Pieces> {
        let [column] = self.lists[..] else {
            return None;
        };
        let DataType::List(field) = row.column(column).data_type().clone() else {
            return None;
        };
        let elements = row.column(column).as_list::<i32>().value(0);
        let step = self.budget.batch_rows;
        Some(Box::new((0..elements.len()).step_by(step).map(
            move |start| {
                let part = elements.slice(start, step.min(elements.len() - start));
                let offsets = OffsetBuffer::from_lengths([part.len()]);
                let list: ArrayRef =
                    Arc::new(ListArray::try_new(Arc::clone(&field), offsets, part, None)?);
                let mut columns = row.columns().to_vec();
                columns[column] = list;
                Ok(RecordBatch::try_new(row.schema(), columns)?)
            },
        )))
    }
}
