//! Empty partition values in the rows that a statement inserts or updates.

use arrow::array::RecordBatch;
use tidegate_change::{Code, Error, Result};

use super::Pass;
use crate::read::empty_partitions::{
    empty_values, refusal_reason, stored_as_null, with_stored_partitions,
};

const NOT_EXACT: &str =
    "Delta stores an empty partition value as NULL, so the view would differ from its query";

impl Pass<'_> {
    /// Returns new rows as the table will read them, unless it cannot hold NULL in place of an empty string.
    pub(super) fn stored_form(&mut self, rows: &RecordBatch) -> Result<RecordBatch> {
        let spec = &self.table.resolved.spec;
        let inexact = self.is_exact.then_some(NOT_EXACT);
        for name in &spec.partition_by {
            let values = rows.column_by_name(name);
            let Some(empty) = values.and_then(|values| empty_values(spec, name, values)) else {
                continue;
            };
            if let Some(reason) = refusal_reason(spec, name).or(inexact) {
                return Err(Error::new(Code::InvalidValue, format!("column {name}: {reason}"))
                    .with_hint("replace the empty strings with another value, or partition by another column"));
            }
            let count = empty.count_set_bits() as u64;
            self.checks.warnings.push(stored_as_null(name).times(count));
        }
        with_stored_partitions(spec, rows)
    }
}
