//! Finds the rows of derived tables that a cascade does not follow.
//!
//! A condition selects rows of the first table, but a derived table can keep rows that this table has lost to an
//! erasure, a vacuum or a drop. They may belong to somebody else, so they are reported and not erased. The search runs
//! when the order is made, because a job does not store the condition. A view is refreshed instead, which harms nobody.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{BooleanArray, RecordBatch, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{filter_record_batch, is_not_null};
use arrow::datatypes::{Field, Schema};
use serde::{Deserialize, Serialize};
use tidegate_apply::erasure::{self, RowTest};
use tidegate_apply::{InheritedKeys, KeyLookup, VerifyWork};
use tidegate_change::{Code, Result, Warning, WarningCode};
use tidegate_privacy::erasure::downstream::Downstream;
use tidegate_privacy::erasure::plan::{self, CascadeStep};

use super::values::{Carried, ErasedValues, cast_to, columns_of, failed};
use crate::privacy::Eraser;

/// For each column of the condition, a derived table's copy of it, if it has one.
type ConditionCopy = Vec<Option<String>>;

/// What a cascade may leave in the derived tables.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Unfollowed {
    pub warnings: Vec<Warning>,
    /// The tables that lack a column of the condition.
    pub untested_tables: Vec<String>,
    /// The views that have matching rows in some version, although the first table has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale_views: Vec<String>,
}

impl Unfollowed {
    /// Warns about each table that has read an earlier table with the first table's name.
    pub(super) fn note_dropped_root(
        &mut self,
        root_name: &str,
        steps: &[CascadeStep],
        downstream: &Downstream,
    ) {
        for (step, (name, table)) in steps.iter().zip(&downstream.tables) {
            let read_id = table
                .lineage
                .as_ref()
                .and_then(|lineage| lineage.source_ids.get(root_name));
            if step.follows_values()
                && read_id.is_some_and(|id| id.as_ref() != Some(&downstream.root.id))
            {
                let finding = format!(
                    "it has read a dropped table named {root_name}; if people had other keys there, the cascade erases \
                     the wrong rows and keeps the person's, so check {name}, or rebuild it with CREATE OR REPLACE"
                );
                self.warn(name, &remains(finding));
            }
        }
    }

    fn warn(&mut self, table: &str, finding: &Warning) {
        let message = format!("table {table}: {}", finding.message);
        self.warnings.push(Warning {
            message,
            ..finding.clone()
        });
    }
}

/// A finding that fails the erasure.
fn remains(message: String) -> Warning {
    Warning::new(WarningCode::ErasureIncomplete, message)
}

/// The search for what one condition misses.
pub(super) struct Search<'a> {
    values: &'a ErasedValues,
    condition: Box<dyn RowTest>,
    condition_fields: Vec<Field>,
    /// The keys of earlier erasures, if the cascade follows keys.
    erased_keys: Option<KeyLookup>,
}

impl<'a> Search<'a> {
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
    pub(super) async fn run(
        &self,
        eraser: &Eraser,
        root_name: &str,
        steps: &[CascadeStep],
        downstream: &Downstream,
    ) -> Unfollowed {
        let plan_column = |field| plan::steps(root_name, slice::from_ref(field), downstream);
        let column_plans = Vec::from_iter(self.condition_fields.iter().map(plan_column));
        let mut unfollowed = Unfollowed::default();
        for (position, step) in steps.iter().enumerate() {
            // After a match in the first table, every view is refreshed anyway.
            let may_be_stale = step.is_refreshed && self.values.hashes.is_empty();
            if !step.follows_values() && !may_be_stale {
                continue;
            }
            let table = step.table.as_str();
            let column_steps = Vec::from_iter(column_plans.iter().map(|plan| &plan[position]));
            if !may_be_stale
                && column_steps
                    .iter()
                    .any(|column| column.untraced_input.is_some())
            {
                unfollowed.untested_tables.push(step.table.clone());
            }
            let copies = self.condition_copies(&column_steps);
            let findings = match Box::pin(self.scan(eraser, root_name, step, &copies)).await {
                Ok(findings) if may_be_stale => {
                    unfollowed
                        .stale_views
                        .extend((!findings.is_empty()).then(|| step.table.clone()));
                    continue;
                }
                Ok(findings) => findings,
                Err(error) if error.code() == Code::TableNotFound => continue,
                Err(error) => {
                    let code = error.code().as_str();
                    vec![remains(format!(
                        "failed to search it for rows that {root_name} no longer has ({code})"
                    ))]
                }
            };
            for finding in findings {
                unfollowed.warn(table, &finding);
            }
        }
        unfollowed
    }

    /// The ways to test the condition in a table, given its step for each column. A lookup does not need all columns,
    /// because the NULL that stands for a missing one never makes a row match.
    fn condition_copies(&self, column_steps: &[&CascadeStep]) -> Vec<ConditionCopy> {
        let choices = column_steps.iter().map(|step| {
            if step.carriers.is_empty() && self.condition.is_lookup() {
                return vec![None];
            }
            step.carriers.iter().flatten().cloned().map(Some).collect()
        });
        let mut copies = plan::combinations(choices);
        copies.retain(|copy| copy.iter().any(Option::is_some));
        copies
    }

    /// Describes what the cascade leaves in one table.
    async fn scan(
        &self,
        eraser: &Eraser,
        root_name: &str,
        step: &CascadeStep,
        condition_copies: &[ConditionCopy],
    ) -> Result<Vec<Warning>> {
        let mut findings = Vec::new();
        if self.erased_keys.is_none() && condition_copies.is_empty() {
            return Ok(findings);
        }
        let scan = Scan {
            search: self,
            followed: Carried {
                values: self.values,
                carriers: &step.carriers,
            },
            condition_copies,
            has_matching_row: AtomicBool::new(false),
            has_erased_key: AtomicBool::new(false),
        };
        let table = step.table.as_str();
        let work = eraser.latest(table).await?;
        for warning in erasure::select_where(&work, &scan).await?.warnings {
            if warning.code == WarningCode::ErasureIncomplete.as_str() {
                findings.push(warning);
            }
        }
        if scan.has_matching_row.into_inner() {
            findings.push(remains(format!(
                "it keeps current or former rows that match the condition, but that belong to no selected row of \
                 {root_name}; if they are the person's, erase their keys in {root_name} with --key and --cascade, or \
                 erase them in {table} with --where, by the values or hashes that it stores"
            )));
        }
        if scan.has_erased_key.into_inner() {
            // If the condition has found its person, and can be tested here, nothing links those keys to this request.
            let code = match self.values.hashes.is_empty() || condition_copies.is_empty() {
                true => WarningCode::ErasureIncomplete,
                false => WarningCode::ErasureUnverified,
            };
            let message = format!(
                "it keeps current or former rows of keys that were erased in {root_name} earlier; unless those keys \
                 belong to new records, repeat their erasures with --cascade"
            );
            findings.push(Warning::new(code, message));
        }
        Ok(findings)
    }
}

/// Notes what the rows of one table have. It selects none, so their number is not limited.
struct Scan<'a> {
    search: &'a Search<'a>,
    followed: Carried<'a>,
    condition_copies: &'a [ConditionCopy],
    has_matching_row: AtomicBool,
    has_erased_key: AtomicBool,
}

impl Scan<'_> {
    /// The rows that the cascade does not follow, except those to which an outer join has added only NULLs.
    fn skipped_rows(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        if self.search.values.hashes.is_empty() && self.followed.carriers.is_empty() {
            return Ok(rows.clone());
        }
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
        for copy in self.condition_copies {
            let mut columns = Vec::new();
            for (name, field) in copy.iter().zip(fields) {
                match name {
                    Some(name) => columns.extend(columns_of(rows, slice::from_ref(name))?),
                    None => columns.push(new_null_array(field.data_type(), rows.num_rows())),
                }
            }
            let originals = RecordBatch::try_new(Arc::clone(&schema), cast_to(&columns, fields)?)
                .map_err(failed)?;
            let matching = self.search.condition.matches_leniently(&originals)?;
            if matching.true_count() > 0 {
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
        let mut names = BTreeSet::from_iter(self.followed.columns());
        names.extend(self.condition_copies.iter().flatten().flatten().cloned());
        Vec::from_iter(names)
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

    fn matches_reject(&self, guesses: &RecordBatch) -> Result<bool> {
        // The cascade erases a reject if one guess of its key is followed, so the other guesses are no remains.
        if !self.followed.matches_reject(guesses)? {
            self.matches(guesses)?;
        }
        Ok(false)
    }
}
