//! Applies the table's expectations to the rows that a SQL statement inserts or updates.

use arrow::array::RecordBatch;
use arrow::buffer::BooleanBuffer;
use tidegate_change::spec::OnViolation;
use tidegate_change::{Code, Error, ExpectationReport, Result, Warnings};

use crate::read::classify::source_schema;
use crate::read::expectations::Rule;
use crate::table::TableView;

/// The rules of a statement's target, and what they have found so far.
pub(super) struct Checks {
    rules: Vec<Rule>,
    pub(super) report: ExpectationReport,
    pub(super) warnings: Warnings,
}

impl Checks {
    /// Omits rules that read source columns which the table does not store, since a statement has no such values.
    pub(super) fn new(table: &TableView) -> Result<Self> {
        let (spec, schema) = (&table.resolved.spec, table.layout.table_schema());
        let source = source_schema(&table.layout);
        let compiles_for_source = |rule| Rule::new(spec, rule, &source).is_ok();
        let mut rules = Vec::new();
        for expectation in &spec.expectations {
            match Rule::new(spec, expectation, &schema) {
                Ok(rule) => rules.push(rule),
                Err(error)
                    if error.code() == Code::UnknownColumn && compiles_for_source(expectation) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self {
            rules,
            report: ExpectationReport::new(),
            warnings: Warnings::default(),
        })
    }

    /// The rows to keep, or None for all. Statements have no rejects, so a quarantining rule fails them.
    pub(super) fn kept(&mut self, rows: &RecordBatch) -> Result<Option<BooleanBuffer>> {
        let all = BooleanBuffer::new_set(rows.num_rows());
        let mut kept: Option<BooleanBuffer> = None;
        for rule in &self.rules {
            let violations = rule.check(rows, &all, &mut self.report)?;
            let Some(first) = violations.rows.set_indices().next() else {
                continue;
            };
            match rule.action {
                OnViolation::Warn => violations
                    .warning()
                    .into_iter()
                    .for_each(|own| self.warnings.push(own)),
                OnViolation::Drop => {
                    kept = Some(kept.as_ref().unwrap_or(&all) & &!&violations.rows);
                }
                OnViolation::Quarantine | OnViolation::Fail => {
                    let message = format!("a row {}", violations.describe(first));
                    return Err(Error::new(Code::ExpectationFailed, message).with_hint(
                        "nothing was written; correct or filter out the rows, or change the rule",
                    ));
                }
            }
        }
        Ok(kept)
    }
}
