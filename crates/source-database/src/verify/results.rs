//! Adds up the comparisons of a table, and decides what is stored and reported.

use tidegate_change::pipeline::HaltCause;
use tidegate_change::{Code, Result};
use tidegate_stream::run::Failure;

use super::comparer::Compared;
use super::repairs::{self, PassEffect, PassEffects, RepairRules};
use crate::progress::verification::{Counts, Pass};
use crate::progress::{DatabaseTableProgress, Verification};

/// The result of a step in the background.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) table: String,
    pub(super) time_ms: i64,
    pub(super) pass: Pass,
    pub(super) kind: UpdateKind,
    pub(super) effects: PassEffects,
}

/// What a step means for the table's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PassStage {
    Continues,
    /// The differences so far are reported, because their repairs begin.
    Repairs,
    Ends,
}

#[derive(Clone, Debug)]
pub(super) enum UpdateKind {
    /// A pass has made a step. The update is void unless the table still has the `earlier` pass.
    Range {
        earlier: Option<Box<Pass>>,
        stage: PassStage,
    },
    /// The sample for the column change at this time was compared.
    Sample { requested_ms: i64 },
    /// A comparison read this much from the database, whatever became of its result.
    Transfer { bytes: u64 },
}

/// Whether a result would be reported as a difference or failure.
pub(super) fn is_finding(result: &Result<Compared>) -> bool {
    result.as_ref().map_or(true, |compared| {
        let deferred = if compared.defers_deletes || compared.keeps_rows {
            compared.comparison.extra
        } else {
            0
        };
        compared.comparison.total() > deferred
    })
}

/// Adds a range of the current source to a pass. The pass has no range afterwards if that source is complete.
pub(super) fn add_range(
    pass: &mut Pass,
    result: Result<Compared>,
    rules: RepairRules,
) -> Vec<PassEffect> {
    let mut effects = Vec::new();
    let compared = result.unwrap_or_else(|error| {
        pass.failure = Some(Failure::from(&error).to_string());
        if error.code() == Code::DuplicateKey {
            effects.push(PassEffect::Halt(HaltCause::DuplicateKeys, error));
        }
        Compared {
            repair_obstacle: Some("its comparison failed"),
            ..Compared::default()
        }
    });
    pass.current.add(compared.counts());
    pass.has_long_read |= compared.is_long_read;
    pass.reason = pass.reason.take().or_else(|| compared.skipped.clone());
    repairs::queue(pass, &compared, rules);
    pass.range = compared.range.clone().filter(|range| range.to.is_some());
    if pass.range.is_some() {
        return effects;
    }

    // Rows that a table keeps on purpose, or that the next reconciliation removes, are no reason for an alert.
    let mut counts = std::mem::take(&mut pass.current);
    if compared.keeps_rows {
        let kept = std::mem::take(&mut counts.extra);
        if kept > 0 || pass.reason.is_none() {
            effects.push(PassEffect::NoteKeptRows(kept > 0));
        }
    } else if compared.defers_deletes && counts.extra > 0 {
        let deferred = std::mem::take(&mut counts.extra);
        pass.reason.get_or_insert_with(|| {
            format!("the next reconciliation deletes {deferred} of its rows")
        });
    }
    pass.total.add(counts);
    effects.extend(repairs::conclude(pass, counts, &compared, rules));
    effects
}

impl Update {
    pub(super) fn status(&self) -> &'static str {
        if self.pass.failure.is_some() {
            "failed"
        } else if self.pass.counts().differences() > 0 {
            "different"
        } else if self.pass.reason.is_some() {
            "skipped"
        } else {
            "equal"
        }
    }

    /// Whether the table's pass was abandoned during the step.
    pub(super) fn is_void(&self, table: &DatabaseTableProgress) -> bool {
        matches!(&self.kind, UpdateKind::Range { earlier, .. } if *earlier != table.verify.pass)
    }

    fn starts_repairs(&self) -> bool {
        !self.pass.repairs.is_empty() || !self.pass.repairable.is_empty()
    }

    /// Stores the update. Returns whether its result is to be reported.
    pub(super) fn apply(&self, table: &mut DatabaseTableProgress) -> bool {
        let status = self.status();
        let is_problem = |status: &str| matches!(status, "different" | "failed");
        if self.is_void(table) {
            return false;
        }
        let counts = self.pass.counts();
        let state = &mut table.verify;
        match &self.kind {
            UpdateKind::Transfer { bytes } => {
                state.add_transfer(*bytes, self.time_ms);
                return false;
            }
            UpdateKind::Range {
                stage: PassStage::Ends,
                ..
            } => {
                let pass = &self.pass;
                state.pass = None;
                state.is_requested = false;
                state.follows_repair = false;
                // A request that arrived during the pass still stands.
                state
                    .due_ms
                    .take_if(|due_ms| *due_ms <= pass.started_ms || *due_ms > self.time_ms);
                state.pass_bytes = pass.bytes;
                state.rows = counts.equal + counts.differences();
                if pass.failure.is_none() {
                    state.has_long_read = pass.has_long_read;
                    state.may_be_archive &=
                        counts.extra > 0 || (state.rows == 0 && pass.reason.is_some());
                }
            }
            UpdateKind::Range { stage, .. } => {
                state.pass = Some(Box::new(self.pass.clone()));
                if *stage == PassStage::Continues {
                    return false;
                }
            }
            UpdateKind::Sample { requested_ms } => {
                if state.samples.get(&self.pass.source) == Some(requested_ms) {
                    state.samples.remove(&self.pass.source);
                }
                // An equal sample proves nothing about the other rows.
                if !is_problem(status) {
                    return false;
                }
                state.pass = None;
            }
        }
        if status == "equal" {
            state.equal_ms = Some(self.pass.started_ms);
        }
        let differences = counts.differences();
        let earlier = table.verification.replace(Verification {
            time_ms: self.time_ms,
            status: status.to_owned(),
            differences,
            reason: self
                .pass
                .failure
                .clone()
                .or_else(|| self.pass.reason.clone()),
        });
        let earlier = earlier.unwrap_or_default();
        let has_changed = earlier.status != status || earlier.differences != differences;
        self.starts_repairs()
            || (has_changed && (is_problem(status) || is_problem(&earlier.status)))
    }

    /// The text of the event. That of a difference has no row values, and is sent to webhooks.
    pub(super) fn message(&self) -> String {
        let pass = &self.pass;
        let Counts {
            equal,
            missing,
            extra,
            different,
            ..
        } = pass.counts();
        if self.status() != "different" {
            return match pass.failure.as_ref().or(pass.reason.as_ref()) {
                Some(reason) => format!("verification {}: {reason}", self.status()),
                None => format!("verified: all {equal} compared rows are equal"),
            };
        }
        let subject = match self.kind {
            UpdateKind::Range { .. } | UpdateKind::Transfer { .. } => "it",
            UpdateKind::Sample { .. } => "a sample after a column change",
        };
        let mut parts = vec![format!(
            "verified: {subject} differs from the database, with {missing} missing, {extra} extra and {different} different rows"
        )];
        parts.extend(self.starts_repairs().then(|| "repairing it".to_owned()));
        parts.extend(pass.reason.clone());
        parts.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use tidegate_query::compare::Comparison;

    use super::*;

    /// The last step of a pass with these numbers of equal and extra rows, which repairs nothing.
    fn pass_at(time_ms: i64, equal: u64, extra: u64) -> Update {
        let pass = Pass {
            started_ms: time_ms,
            total: Counts {
                equal,
                extra,
                ..Counts::default()
            },
            ..Pass::default()
        };
        Update {
            table: "t".to_owned(),
            time_ms,
            pass,
            kind: UpdateKind::Range {
                earlier: None,
                stage: PassStage::Ends,
            },
            effects: Vec::new(),
        }
    }

    #[test]
    fn a_request_outlasts_the_pass_that_it_interrupts() {
        let mut table = DatabaseTableProgress::default();
        table.verify.due_ms = Some(2);
        let interrupted = Update {
            time_ms: 3,
            ..pass_at(1, 5, 0)
        };
        interrupted.apply(&mut table);
        assert_eq!(table.verify.due_ms, Some(2));
        pass_at(4, 5, 0).apply(&mut table);
        assert_eq!(table.verify.due_ms, None);
    }

    #[test]
    fn a_polled_table_with_pending_deletes_is_neither_equal_nor_different() {
        let mut update = pass_at(0, 0, 0);
        let compared = Compared {
            comparison: Comparison {
                extra: 1,
                ..Comparison::default()
            },
            defers_deletes: true,
            ..Compared::default()
        };
        add_range(&mut update.pass, Ok(compared), RepairRules::default());
        assert_eq!(update.status(), "skipped");
    }

    #[test]
    fn only_changes_are_reported_and_the_last_equal_time_is_kept() {
        let mut table = DatabaseTableProgress::default();
        assert!(!pass_at(1, 5, 0).apply(&mut table));
        assert!(pass_at(2, 0, 5).apply(&mut table));
        assert!(!pass_at(3, 0, 5).apply(&mut table));
        assert_eq!(table.verify.equal_ms, Some(1));
        assert!(pass_at(4, 5, 0).apply(&mut table));
        assert_eq!(table.verify.equal_ms, Some(4));
    }

    #[test]
    fn neither_a_sample_nor_an_abandoned_pass_proves_equality() {
        let mut table = DatabaseTableProgress::default();
        table.verify.samples.insert(String::new(), 2);
        let before = table.clone();
        let abandoned = UpdateKind::Range {
            earlier: Some(Box::default()),
            stage: PassStage::Ends,
        };
        for kind in [UpdateKind::Sample { requested_ms: 1 }, abandoned] {
            Update {
                kind,
                ..pass_at(3, 5, 0)
            }
            .apply(&mut table);
            assert_eq!(table, before);
        }
    }
}
