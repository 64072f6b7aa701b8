//! The rows that a window operator holds. It neither spills them nor reports them to the memory pool.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::physical_plan::replace_children_if_necessary;

use super::budget::Budget;
use super::constants::Constants;
use super::sizes;
use super::watch::{Plan, watch, whole};
use crate::spilling::sliced_window;

/// The rows that have entered the operator and not left it, in all partitions.
#[derive(Default)]
struct Held {
    rows: usize,
    bytes: usize,
}

/// A window operator that fails when it holds too many rows.
pub(super) fn watched(
    node: Plan,
    input: Plan,
    constants: Constants,
    budget: &Arc<Budget>,
) -> Result<Plan> {
    let held = Arc::new(Mutex::new(Held::default()));
    let shared = (Arc::clone(&held), Arc::clone(budget), constants);
    let input = watch(input, move |_| {
        let (held, budget, constants) = shared.clone();
        move |batch: RecordBatch| {
            let values: usize = batch.columns().iter().map(|own| sizes::of_array(own)).sum();
            let copies = batch
                .num_rows()
                .saturating_mul(constants.row_bytes(&batch)?);
            let mut held = held.lock().unwrap_or_else(PoisonError::into_inner);
            // The values of this batch are already in memory, and may leave again at once.
            budget.check_window(held.bytes.saturating_add(copies))?;
            held.rows += batch.num_rows();
            held.bytes += values + copies;
            budget.window_rows.fetch_max(held.rows, Ordering::Relaxed);
            Ok(whole(batch))
        }
    });
    let shared = (held, Arc::clone(budget));
    let node = sliced_window(replace_children_if_necessary(node, vec![input])?);
    Ok(watch(node, move |_| {
        let (held, budget) = shared.clone();
        move |batch: RecordBatch| {
            let mut held = held.lock().unwrap_or_else(PoisonError::into_inner);
            let row_bytes = held.bytes / held.rows.max(1);
            held.rows = held.rows.saturating_sub(batch.num_rows());
            held.bytes = held.rows * row_bytes;
            budget.window_result_bytes.store(0, Ordering::Relaxed);
            Ok(whole(batch))
        }
    }))
}
