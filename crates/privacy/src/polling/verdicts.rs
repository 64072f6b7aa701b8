//! Decides whether a clear column is stored, warns or stops its table.
//!
//! A column that has hidden values stops its table. One that the rows do not confirm warns, or stops a strict table.

use std::collections::BTreeSet;

use tidegate_change::{TableSpec, Warning, WarningCode};

use super::evidence::Evidence;
use crate::guard::Guard;
use crate::identity::{DistinctCounts, Recomputed, renamed};

/// What is known about the change of a source, apart from its rows.
#[derive(Debug)]
pub struct SourceChange<'a> {
    pub source: &'a str,
    pub table: &'a str,
    /// Whether the catalog shows that the source was altered or replaced.
    pub is_revised: bool,
    pub recomputed: &'a Recomputed,
    pub emptied: &'a DistinctCounts,
}

#[derive(Debug, Default)]
pub struct Verdicts {
    /// The fields that may have the values of a hidden one.
    pub stopping: BTreeSet<String>,
    pub warnings: Vec<Warning>,
}

impl Verdicts {
    pub fn add(
        &mut self,
        change: &SourceChange<'_>,
        spec: &TableSpec,
        field: String,
        evidence: Evidence,
    ) {
        let column = renamed(spec, &field);
        let is_revised = change.is_revised;
        let mut is_leak = evidence.shows_leak(is_revised, change.emptied);
        let doubt = match change.recomputed.get(&field) {
            Some(is_linked) => {
                is_leak |=
                    *is_linked && (evidence.is_mostly_replaced() || evidence.confirming == 0);
                // Equal values say nothing about what a function returns for later rows.
                Some("may have changed how it computes this column")
            }
            // Without a sign in the catalog, one row is an ordinary update, and an earlier answer still holds.
            None if !is_revised
                && ((evidence.replaced <= 1 && !is_leak) || spec.allows(column)) =>
            {
                return;
            }
            None if is_revised && evidence.has_moved_values() => {
                Some("was altered, and a hidden column now has some values of this column")
            }
            None => (evidence.is_mostly_replaced()
                || (evidence.has_only_new_rows() && !spec.allows(column)))
            .then_some("may have been altered, and too few unchanged values confirm this column"),
        };
        if is_leak || (doubt.is_some() && Guard::is_strict(spec)) {
            self.stopping.insert(field);
        } else if let Some(doubt) = doubt {
            let message = format!(
                "{} {doubt}, which is stored in clear text; if it now has hidden values, run `tidegate table hide {}` \
                 with --mask or --exclude; {}",
                change.source,
                change.table,
                Guard::STRICT_HINT
            );
            self.warnings
                .push(Warning::new(WarningCode::NewClearColumn, message).in_column(column));
        }
    }
}
