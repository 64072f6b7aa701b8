//! Finds the rows of derived tables that a cascade with a condition does not follow.
//!
//! A condition selects rows of the first table, but a derived table can keep rows that this table has lost to an
//! erasure, a vacuum or a drop. They may belong to somebody else, so they are reported and not erased. The search runs
//! when the order is made, because a job does not store the condition.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{filter_record_batch, is_not_null};
use arrow::datatypes::{Field, Schema};
use tidegate_apply::erasure::{self, RowTest};
use tidegate_apply::{InheritedKeys, KeyLookup, VerifyWork};
use tidegate_change::{Code, Result, Warning, WarningCode};

use super::plan::{self, Carrier, Step};
use super::values::{Carried, ErasedValues, cast_to, columns_of, failed};
use crate::embedded::Embedded;
use crate::erasure::downstream::Downstream;

/// The search of one cascade.
pub(super) struct Unfollowed<'a> {
    values: &'a ErasedValues,
    condition: Box<dyn RowTest>,
    condition_fields: Vec<Field>,
    /// The keys of earlier erasures, if the cascade follows keys.
    erased_keys: Option<KeyLookup>,
}

impl<'a> Unfollowed<'a> {
    /// `values` are those that the cascade follows from its first table, `root`. The rows of a returned key count as
    /// those of its new record, unless that table has another request that no cascade has completed.
    pub(super) async fn new(
        root: &VerifyWork,
        condition: &str,
        values: &'a ErasedValues,
        has_other_request: bool,
    ) -> Result<Self> {
        let condition = erasure::condition_test(root, condition)?;
        let schema = root.snapshot.schema().arrow();
        let mut condition_fields = Vec::new();
        for name in condition.columns() {
            let field = schema.field_with_name(&name).map_err(failed)?;
            condition_fields.push(field.clone().with_nullable(true));
        }
        let mut erased_keys = None;
        if values.names() == root.resolved.spec.keys {
            let ledger = InheritedKeys::read(&root.root, &root.snapshot).await?;
            erased_keys = ledger.map(|keys| {
                if has_other_request {
                    keys.lookup()
                } else {
                    keys.lookup_without_returned()
                }
            });
        }
        Ok(Self {
            values,
            condition,
            condition_fields,
            erased_keys,
        })
    }

    /// Searches the derived tables. A failure in one is a warning too, so that it does not prevent the erasure.
    pub(super) async fn warnings(
        &self,
        tables: &Embedded,
        root_name: &str,
        downstream: &Downstream,
    ) -> Result<Vec<Warning>> {
        let steps = plan::steps(root_name, &self.values.fields()?, downstream);
        let condition_steps = plan::steps(root_name, &self.condition_fields, downstream);
        let dropped_inputs = downstream.dropped_inputs(root_name);
        let mut warnings = Vec::new();
        for (step, condition_step) in steps.iter().zip(&condition_steps) {
            // The cascade refreshes these, deletes their earlier versions, or lists them as not reached.
            if step.is_refreshed || step.carriers.is_empty() {
                continue;
            }
            let table = step.table.as_str();
            let search = self.search(tables, root_name, step, &condition_step.carriers);
            let mut findings = match Box::pin(search).await {
                Ok(findings) => findings,
                Err(error) if error.code() == Code::TableNotFound => continue,
                Err(error) => {
                    let code = error.code().as_str();
                    vec![format!(
                        "failed to search it for rows that {root_name} no longer has ({code})"
                    )]
                }
            };
            if let Some(input) = dropped_inputs.get(table) {
                findings.push(format!("it has read rows of a dropped table named {input}, where the person may have had another key"));
            }
            if !findings.is_empty() {
                let message = format!(
                    "table {table}: {}; if such rows belong to the person, run `tidegate erase {table} --where CONDITION --cascade`",
                    findings.join("; ")
                );
                warnings.push(Warning::new(WarningCode::ErasureIncomplete, message));
            }
        }
        Ok(warnings)
    }

    /// Describes what the cascade leaves in one table. The `condition_carriers` copy the condition's columns.
    async fn search(
        &self,
        tables: &Embedded,
        root_name: &str,
        step: &Step,
        condition_carriers: &BTreeSet<Carrier>,
    ) -> Result<Vec<String>> {
        let mut findings = Vec::new();
        if self.erased_keys.is_none() && condition_carriers.is_empty() {
            return Ok(findings);
        }
        let scan = Scan {
            search: self,
            followed: Carried {
                values: self.values,
                carriers: &step.carriers,
            },
            condition_carriers,
            has_matching_row: AtomicBool::new(false),
            has_erased_key: AtomicBool::new(false),
        };
        let work = tables.latest(&step.table).await?;
        for warning in erasure::select_where(&work, &scan).await?.warnings {
            if warning.code == WarningCode::ErasureIncomplete.as_str() {
                findings.push(warning.message);
            }
        }
        if scan.has_matching_row.into_inner() {
            findings.push(format!(
                "it keeps current or former rows that match the condition, but that belong to no selected row of {root_name}"
            ));
        }
        if scan.has_erased_key.into_inner() {
            findings.push(format!(
                "it keeps current or former rows of keys that were erased in {root_name} earlier"
            ));
        }
        Ok(findings)
    }
}

/// Notes what the rows of one table have. It selects none, so their number is not limited.
struct Scan<'a> {
    search: &'a Unfollowed<'a>,
    followed: Carried<'a>,
    condition_carriers: &'a BTreeSet<Carrier>,
    has_matching_row: AtomicBool,
    has_erased_key: AtomicBool,
}

impl Scan<'_> {
    /// The rows that the cascade does not follow, except those to which an outer join has added only NULLs.
    fn skipped_rows(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let mut has_value = BooleanBuffer::new_unset(rows.num_rows());
        for column in columns_of(rows, &self.followed.columns())? {
            has_value = &has_value | is_not_null(&column).map_err(failed)?.values();
        }
        let is_unfollowed = !self.followed.matches(rows)?.values();
        filter_record_batch(rows, &(&has_value & &is_unfollowed).into()).map_err(failed)
    }

    fn matches_condition(&self, rows: &RecordBatch) -> Result<bool> {
        let fields = &self.search.condition_fields;
        let schema = Arc::new(Schema::new(fields.clone()));
        for carrier in self.condition_carriers {
            let columns = cast_to(&columns_of(rows, carrier)?, fields)?;
            let copies = RecordBatch::try_new(Arc::clone(&schema), columns).map_err(failed)?;
            if self
                .search
                .condition
                .matches_leniently(&copies)?
                .true_count()
                > 0
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn carries_erased_key(&self, rows: &RecordBatch) -> Result<bool> {
        let Some(erased_keys) = &self.search.erased_keys else {
            return Ok(false);
        };
        let fields = self.search.values.fields()?;
        for carrier in self.followed.carriers {
            if erased_keys.contains_any(&cast_to(&columns_of(rows, carrier)?, &fields)?)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl RowTest for Scan<'_> {
    fn columns(&self) -> Vec<String> {
        let carriers = self.followed.carriers.iter().chain(self.condition_carriers);
        Vec::from_iter(BTreeSet::from_iter(carriers.flatten().cloned()))
    }

    fn is_lookup(&self) -> bool {
        self.search.condition.is_lookup()
    }

    fn matches(&self, rows: &RecordBatch) -> Result<BooleanArray> {
        // Few batches have either, so the followed values are hashed only in those.
        if self.matches_condition(rows)? || self.carries_erased_key(rows)? {
            let skipped = self.skipped_rows(rows)?;
            self.has_matching_row
                .fetch_or(self.matches_condition(&skipped)?, Ordering::Relaxed);
            self.has_erased_key
                .fetch_or(self.carries_erased_key(&skipped)?, Ordering::Relaxed);
        }
        Ok(BooleanBuffer::new_unset(rows.num_rows()).into())
    }
}
