//! The keys that a predicate requires, and their rows.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Field;
use datafusion_common::ScalarValue;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::utils::{Guarantee, LiteralGuarantee};
use tidegate_change::{Error, Result};

use super::{Scan, ScanUnit};
use crate::keyed::{TableKey, units_at};

/// A predicate that allows more key combinations than this is answered by a scan.
const KEYS_MAX: usize = 100_000;

impl Scan {
    /// The key columns, if the index finds every row of a key; otherwise empty.
    ///
    /// # Errors
    /// `CORRUPT` if the stored spec is invalid.
    pub fn indexed_keys(&self) -> Result<Vec<Field>> {
        let key = match &self.keyed {
            Some(keyed) => keyed.key().clone(),
            None => TableKey::of(&self.snapshot)?,
        };
        let fields = key.columns.fields().iter().filter(|_| key.is_indexed());
        Ok(fields.map(|field| field.as_ref().clone()).collect())
    }
}

/// All keys that can satisfy the predicate, if it limits every key column to constants.
pub(super) fn required_keys(
    keys: &[Field],
    predicate: &Arc<dyn PhysicalExpr>,
) -> Option<Vec<ArrayRef>> {
    let guarantees = LiteralGuarantee::analyze(predicate);
    let values_of = |key: &Field| {
        let found = guarantees
            .iter()
            .find(|g| g.guarantee == Guarantee::In && g.column.name == *key.name())?;
        let values: Vec<&ScalarValue> = found.literals.iter().collect();
        let is_typed = values
            .iter()
            .all(|value| value.data_type() == *key.data_type());
        (is_typed && !values.is_empty()).then_some(values)
    };
    let choices = keys.iter().map(values_of).collect::<Option<Vec<_>>>()?;
    let count = choices
        .iter()
        .try_fold(1_usize, |count, values| count.checked_mul(values.len()))?;
    if keys.is_empty() || count > KEYS_MAX {
        return None;
    }
    let mut stride = count;
    let column = |values: &Vec<&ScalarValue>| {
        stride /= values.len();
        ScalarValue::iter_to_array(
            (0..count).map(|row| values[row / stride % values.len()].clone()),
        )
        .ok()
    };
    choices.iter().map(column).collect()
}

/// The rows of the keys; None if the index is missing, corrupt or behind the version.
pub(super) async fn locate(scan: &Scan, keys: &[ArrayRef]) -> Result<Option<Vec<ScanUnit>>> {
    let Some(first) = keys.first() else {
        return Ok(None);
    };
    let is_complete: BooleanArray = (0..first.len())
        .map(|row| Some(keys.iter().all(|key| key.is_valid(row))))
        .collect();
    let named = keys
        .iter()
        .enumerate()
        .map(|(at, key)| (at.to_string(), Arc::clone(key)));
    let keys = RecordBatch::try_from_iter(named)
        .and_then(|keys| filter_record_batch(&keys, &is_complete))
        .map_err(|e| Error::internal("failed to filter keys").with_source(e))?;
    let places = scan.places(&keys).await?;
    Ok(places.and_then(|places| units_at(&scan.snapshot, &places)))
}
