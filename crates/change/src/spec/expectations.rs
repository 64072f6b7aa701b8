//! Data-quality rules that a table checks on the rows it is given.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{OnViolation, TableSpec};
use crate::Result;

/// Most rules of a table. Each adds a count to every stored result, and a series to the metrics.
const RULES_MAX: usize = 256;

/// A condition that every inserted or updated row should satisfy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Expectation {
    /// Identifies the rule in results, errors and metrics.
    pub name: String,
    /// Spark SQL over the source columns. False and NULL are violations.
    pub expect: String,
    /// What happens to a row that violates it.
    #[serde(default)]
    pub on_violation: OnViolation,
}

impl TableSpec {
    pub(super) fn check_expectations(&self) -> Result<()> {
        let count = self.expectations.len();
        if count > RULES_MAX {
            let message =
                format!("expectations: expected at most {RULES_MAX} rules, found {count}");
            return Err(self.invalid(&message));
        }
        let mut names = BTreeSet::new();
        for Expectation { name, .. } in &self.expectations {
            if name.trim().is_empty() {
                return Err(self.invalid("expectations: a rule has an empty name"));
            }
            if !names.insert(name.to_lowercase()) {
                return Err(self.invalid(&format!("expectation {name} is declared twice")));
            }
        }
        Ok(())
    }
}
