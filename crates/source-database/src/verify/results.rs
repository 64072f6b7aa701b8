//! Adds up the comparisons of a table, and decides what is stored, reported and repaired.

use tidegate_change::Result;
use tidegate_query::compare::Comparison;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::VerifySpec;

use super::comparer::Compared;
use crate::progress::verification::{Counts, Pass};
use crate::progress::{DatabaseTableProgress, Verification};
use crate::rows::check_deletes;

/// The sources of a merged table that one pass repairs. The next pass finds the others.
const REPAIRS_MAX: usize = 1_000;

/// The result of a step in the background.
#[derive(Clone, Debug)]
pub(super) struct Update {
    pub(super) table: String,
    pub(super) time_ms: i64,
    pub(super) pass: Pass,
    pub(super) kind: UpdateKind,
}

#[derive(Clone, Debug)]
pub(super) enum UpdateKind {
    /// A range was compared. The update is void unless the table still has the `earlier` pass.
    Range {
        earlier: Option<Box<Pass>>,
        is_last: bool,
    },
    /// The sample for the column change at this time was compared.
    Sample { requested_ms: i64 },
    /// A comparison read this much from the database, whatever became of its result.
    Transfer { bytes: u64 },
}

/// Whether a result would be reported as a difference or failure.
pub(super) fn is_finding(result: &Result<Compared>) -> bool {
    result.as_ref().map_or(true, |compared| {
        let deferred = if compared.defers_deletes {
            compared.comparison.extra
        } else {
            0
        };
        compared.comparison.total() > deferred
    })
}

/// Adds a range of the current source to a pass. The pass has no cursor afterwards if that source is complete.
pub(super) fn add_range(pass: &mut Pass, result: Result<Compared>, settings: VerifySpec) {
    let compared = result.unwrap_or_else(|error| {
        pass.failure = Some(Failure::from(&error).to_string());
        Compared {
            repair_obstacle: Some("its comparison failed"),
            ..Compared::default()
        }
    });
    let Comparison {
        equal,
        missing,
        extra,
        different,
        ..
    } = compared.comparison;
    pass.current.add(Counts {
        equal,
        missing,
        extra,
        different,
    });
    pass.reason = pass.reason.take().or(compared.skipped);
    pass.cursor = compared.cursor;
    if pass.cursor.is_some() {
        return;
    }
    let mut counts = std::mem::take(&mut pass.current);
    let of_source = Comparison {
        equal: counts.equal,
        extra: counts.extra,
        different: counts.different,
        ..Comparison::default()
    };
    // The next reconciliation removes these rows, so they are no reason for an alert.
    if compared.defers_deletes && counts.extra > 0 {
        let deferred = std::mem::take(&mut counts.extra);
        pass.reason.get_or_insert_with(|| {
            format!("the next reconciliation deletes {deferred} of its rows")
        });
    }
    pass.total.add(counts);
    if !settings.repair || counts.differences() == 0 {
        return;
    }
    if let Some(obstacle) = compared.repair_obstacle {
        pass.reason = Some(format!("not repaired: {obstacle}"));
    } else if let Err(error) = check_deletes(settings.max_delete_fraction, &of_source) {
        pass.reason = Some(format!(
            "not repaired: {error}; if {} is right, run `tidegate pipeline recopy` with --table",
            pass.source
        ));
    } else if pass.repairable.len() < REPAIRS_MAX {
        pass.repairable.insert(pass.source.clone());
    }
}

impl Update {
    pub(super) fn status(&self) -> &'static str {
        if self.pass.failure.is_some() {
            "failed"
        } else if self.pass.total.differences() > 0 {
            "different"
        } else if self.pass.reason.is_some() {
            "skipped"
        } else {
            "equal"
        }
    }

    /// Stores the update. Returns whether its result is to be reported, and its sources repaired.
    pub(super) fn apply(&self, table: &mut DatabaseTableProgress) -> bool {
        let status = self.status();
        let is_problem = |status: &str| matches!(status, "different" | "failed");
        let state = &mut table.verify;
        match &self.kind {
            UpdateKind::Transfer { bytes } => {
                state.add_transfer(*bytes, self.time_ms);
                return false;
            }
            UpdateKind::Range { earlier, .. } if *earlier != state.pass => return false,
            UpdateKind::Range { is_last: false, .. } => {
                state.pass = Some(Box::new(self.pass.clone()));
                return false;
            }
            UpdateKind::Range { .. } => {
                state.is_requested = false;
                state.follows_repair = false;
                state.pass_bytes = self.pass.bytes;
                state.rows = self.pass.total.equal + self.pass.total.differences();
            }
            UpdateKind::Sample { requested_ms } => {
                if state.samples.get(&self.pass.source) == Some(requested_ms) {
                    state.samples.remove(&self.pass.source);
                }
                // An equal sample proves nothing about the other rows.
                if !is_problem(status) {
                    return false;
                }
            }
        }
        state.pass = None;
        if status == "equal" {
            state.equal_ms = Some(self.pass.started_ms);
        }
        let differences = self.pass.total.differences();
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
        !self.pass.repairable.is_empty()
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
        } = pass.total;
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
        parts.extend((!pass.repairable.is_empty()).then(|| "repairing it".to_owned()));
        parts.extend(pass.reason.clone());
        parts.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pass over ranges with these numbers of equal and extra rows.
    fn pass_at(time_ms: i64, ranges: &[(u64, u64)]) -> Update {
        let settings = VerifySpec {
            repair: true,
            max_delete_fraction: Some(0.5),
            ..VerifySpec::default()
        };
        let mut pass = Pass {
            started_ms: time_ms,
            ..Pass::default()
        };
        for (number, &(equal, extra)) in (1..).zip(ranges) {
            let compared = Compared {
                comparison: Comparison {
                    equal,
                    extra,
                    ..Comparison::default()
                },
                cursor: (number < ranges.len()).then(|| number.to_string()),
                ..Compared::default()
            };
            add_range(&mut pass, Ok(compared), settings);
        }
        Update {
            table: "t".to_owned(),
            time_ms,
            pass,
            kind: UpdateKind::Range {
                earlier: None,
                is_last: true,
            },
        }
    }

    #[test]
    fn the_delete_limit_applies_to_all_ranges_together() {
        assert_eq!(pass_at(0, &[(0, 10), (10, 0)]).pass.repairable.len(), 1);
        assert_eq!(pass_at(0, &[(0, 11), (10, 0)]).pass.repairable.len(), 0);
    }

    #[test]
    fn a_polled_table_with_pending_deletes_is_neither_equal_nor_different() {
        let mut update = pass_at(0, &[]);
        let compared = Compared {
            comparison: Comparison {
                extra: 1,
                ..Comparison::default()
            },
            defers_deletes: true,
            ..Compared::default()
        };
        add_range(&mut update.pass, Ok(compared), VerifySpec::default());
        assert_eq!(update.status(), "skipped");
    }

    #[test]
    fn only_changes_are_reported_and_the_last_equal_time_is_kept() {
        let mut table = DatabaseTableProgress::default();
        assert!(!pass_at(1, &[(5, 0)]).apply(&mut table));
        assert!(pass_at(2, &[(0, 5)]).apply(&mut table));
        assert!(!pass_at(3, &[(0, 5)]).apply(&mut table));
        assert_eq!(table.verify.equal_ms, Some(1));
        assert!(pass_at(4, &[(5, 0)]).apply(&mut table));
        assert_eq!(table.verify.equal_ms, Some(4));
    }

    #[test]
    fn neither_a_sample_nor_an_abandoned_pass_proves_equality() {
        let mut table = DatabaseTableProgress::default();
        table.verify.samples.insert(String::new(), 2);
        let before = table.clone();
        let abandoned = UpdateKind::Range {
            earlier: Some(Box::default()),
            is_last: true,
        };
        for kind in [UpdateKind::Sample { requested_ms: 1 }, abandoned] {
            Update {
                kind,
                ..pass_at(3, &[(5, 0)])
            }
            .apply(&mut table);
            assert_eq!(table, before);
        }
    }
}
