//! Decides what becomes of the differences that a pass finds.
//!
//! A source that has lost most of its rows without logging that may be the wrong one, or the table may be their only
//! copy. One range cannot show this, so a pass first collects the ranges that differ. When a source is complete, the rows
//! that it may lose are divided among those ranges. Each is then repaired, and compared again.
//!
//! For example, a source of 1,000 rows has 100 extra rows in one range, and a changed row in another. A repair may delete
//! 500 rows, so the first range may delete 300 and the second 200, whatever has happened to the source since.
//!
//! Invariant: the repairs of one pass never remove more than `max_delete_fraction` of a source's rows.

use tidegate_capture::{RepairLimits, Scope};
use tidegate_change::pipeline::HaltCause;
use tidegate_change::{Code, Error, Result};
use tidegate_query::compare::Comparison;
use tidegate_stream::spec::VerifySpec;

use super::comparer::{Compared, RANGE_ROWS};
use super::ranges::column_ranges;
use crate::progress::verification::{Counts, Pass, RangeRepair};
use crate::rows::{check_deletes, removed_rows};

/// The ranges or sources that one pass repairs, which the checkpoint lists. The next pass finds the others.
const REPAIRS_MAX: usize = 1_000;
/// One repair may miss a value that unlogged writes turn back and forth, or give way to another comparison.
const ATTEMPTS_MAX: u32 = 3;
const KEEP_HINT: &str = "to keep the table's rows, set verify.repair: false";

/// What decides whether one source of a table is repaired.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RepairRules {
    pub(super) settings: VerifySpec,
    /// See [`crate::progress::verification::VerifyState::may_be_archive`].
    pub(super) may_be_archive: bool,
    /// Whether the mirror compares it regularly, because it is polled or the log lacks its updates. Such a comparison
    /// is how its deletes arrive, so no limit applies.
    pub(super) is_compared_anyway: bool,
}

/// What a step of a pass asks the pipeline to do with one source.
#[derive(Debug)]
pub(super) enum PassEffect {
    Repair(Scope, RepairLimits),
    Halt(HaltCause, Error),
    /// Record whether a table that keeps rows has some that the source lacks.
    NoteKeptRows(bool),
    /// Start another pass, because this one is out of date.
    Repeat,
}

/// The effects of a step, each with its source.
pub(super) type PassEffects = Vec<(String, PassEffect)>;

/// Fails if a table would lose more than a fraction of its rows.
pub(super) fn check_removal(limit: f64, removed: u64, rows: u64) -> Result<()> {
    let comparison = Comparison {
        extra: removed,
        equal: rows.saturating_sub(removed),
        ..Comparison::default()
    };
    check_deletes(Some(limit), &comparison)
}

/// Whether a range's result may stop the table. A source exceeds the limit on deletes only if one of its ranges does.
pub(super) fn may_halt(result: &Result<Compared>, rules: RepairRules) -> bool {
    let compared = match result {
        Ok(compared) => compared,
        Err(error) => return error.code() == Code::DuplicateKey,
    };
    let limit = if rules.may_be_archive {
        0.0
    } else {
        rules.settings.delete_fraction_max()
    };
    let loses_rows = check_removal(limit, compared.comparison.extra, compared.stored).is_err();
    rules.settings.repairs() && (compared.keeps_rows || loses_rows)
}

/// Remembers a range of the current source for a repair, if it differs. It may delete nothing until [`conclude`].
pub(super) fn queue(pass: &mut Pass, compared: &Compared, rules: RepairRules) {
    let is_repairable = rules.settings.repairs()
        && !rules.is_compared_anyway
        && !compared.keeps_rows
        && compared.repair_obstacle.is_none();
    if is_repairable && compared.comparison.total() > 0 && pass.repairs.len() < REPAIRS_MAX {
        pass.repairs.push(RangeRepair {
            source: pass.source.clone(),
            range: compared.range.clone(),
            reads_all: compared.needs_whole_repair,
            counts: compared.counts(),
            digest: compared.digest,
            ..RangeRepair::default()
        });
    }
}

/// Decides about the current source, given the counts of all its ranges and the comparison of the last.
pub(super) fn conclude(
    pass: &mut Pass,
    counts: Counts,
    last: &Compared,
    rules: RepairRules,
) -> Option<PassEffect> {
    let source = pass.source.clone();
    if !rules.settings.repairs() || counts.differences() == 0 || last.skipped.is_some() {
        cancel(pass, &source);
        return None;
    }
    if let Some(obstacle) = last.repair_obstacle {
        cancel(pass, &source);
        pass.reason = Some(format!("not repaired: {obstacle}"));
        return None;
    }
    if last.keeps_rows && rules.is_compared_anyway {
        // The mirror notices by itself that such a table has missed changes, and knows whether the user accepts that.
        pass.reason =
            Some("not repaired: its settings keep the rows that the source has removed".to_owned());
        return None;
    }
    if last.keeps_rows {
        let message = format!(
            "{} of the source's rows are missing or different, and `mode: append` or `on_truncate: ignore` rules out a repair",
            counts.differences()
        );
        let error = Error::new(Code::TableDiffers, message).with_hint(
            "that removes the rows that only the table has, so copy them to another table first",
        );
        return Some(halt(pass, &source, HaltCause::MissedChanges, error));
    }
    if rules.is_compared_anyway {
        if pass.repairable.len() < REPAIRS_MAX {
            pass.repairable.insert(source);
        }
        return None;
    }

    let limit = rules.settings.delete_fraction_max();
    let removed_by = |counts: Counts| removed_rows(!last.is_multiset, counts.extra, counts.missing);
    let removed = removed_by(counts);
    if let Err(error) = check_removal(limit, removed, counts.stored) {
        return Some(halt(
            pass,
            &source,
            HaltCause::Repair,
            error.with_hint(KEEP_HINT),
        ));
    }
    // An explicit `repair: true` has accepted the loss of such rows.
    if removed > 0 && rules.may_be_archive && rules.settings.repair.is_none() {
        let message = format!(
            "the source lacks {removed} of its {} rows, which an earlier release kept and which may be an archive",
            counts.stored
        );
        let error = Error::new(Code::TableDiffers, message).with_hint(KEEP_HINT);
        return Some(halt(pass, &source, HaltCause::Repair, error));
    }

    // A repair also sees the deletes that are logged while it reads, so each range gets a share of the spare ones.
    let spare = ((limit * counts.stored as f64) as u64).saturating_sub(removed);
    let ranges = Vec::from_iter(
        pass.repairs
            .iter_mut()
            .filter(|repair| repair.source == source),
    );
    let share = spare / ranges.len().max(1) as u64;
    for repair in ranges {
        repair.deletes_max = removed_by(repair.counts) + share;
    }
    None
}

fn cancel(pass: &mut Pass, source: &str) {
    pass.repairs.retain(|repair| repair.source != source);
}

/// Stops a source instead of repairing it.
pub(super) fn halt(pass: &mut Pass, source: &str, cause: HaltCause, error: Error) -> PassEffect {
    cancel(pass, source);
    pass.reason = Some(format!("not repaired: {error}"));
    PassEffect::Halt(cause, error)
}

/// Asks for the next repairs: one of each source, with about the rows of one range together, so that the budget paces
/// them. A source that is incomplete gets only repairs that delete nothing.
pub(super) fn request(pass: &mut Pass) -> PassEffects {
    let incomplete = (!pass.is_read).then(|| pass.source.clone());
    let mut effects = PassEffects::new();
    let mut rows = 0;
    for ranges in pass
        .repairs
        .chunk_by_mut(|left, right| left.source == right.source)
    {
        let is_ready = |repair: &RangeRepair| {
            incomplete.as_ref() != Some(&repair.source)
                || (repair.counts.extra == 0 && !repair.reads_all)
        };
        let Some(first) = ranges
            .iter()
            .position(is_ready)
            .filter(|_| rows < RANGE_ROWS)
        else {
            continue;
        };
        // One read of the whole source serves all its ranges.
        let reads_all = ranges
            .iter()
            .any(|repair| repair.reads_all && is_ready(repair));
        let interval = ranges[first].range.clone().filter(|_| !reads_all);
        let source = ranges[first].source.clone();
        let chosen = if reads_all {
            ranges
        } else {
            &mut ranges[first..=first]
        };

        let mut limits = RepairLimits::default();
        for repair in chosen {
            repair.is_requested = true;
            limits.deletes_max += repair.deletes_max;
            rows += repair.counts.stored + repair.counts.missing;
        }
        let scope = interval
            .as_ref()
            .and_then(column_ranges)
            .map_or(Scope::Whole, Scope::Ranges);
        if let Some(keys) = interval.filter(|keys| keys.column.is_none()) {
            limits.from = keys.from;
            limits.to = keys.to;
        }
        effects.push((source, PassEffect::Repair(scope, limits)));
    }
    effects
}

/// Replaces what a pass knows about a repaired range with the result of comparing it again.
pub(super) fn check(pass: &mut Pass, position: usize, compared: Compared) -> Option<PassEffect> {
    let mut repair = pass.repairs.remove(position);
    let found = compared.counts();
    let counts = if pass.is_read || pass.source != repair.source {
        &mut pass.total
    } else {
        &mut pass.current
    };
    counts.subtract(repair.counts);
    counts.add(found);
    pass.reason = pass.reason.take().or(compared.skipped);

    let is_unchanged =
        compared.digest == repair.digest && found.differences() == repair.counts.differences();
    if !is_unchanged {
        // Any differences are new, and wait for the next pass. It is urgent if it may have to stop the table.
        let removed = removed_rows(!compared.is_multiset, found.extra, found.missing);
        return (removed > repair.deletes_max).then_some(PassEffect::Repeat);
    }
    repair.failed_attempts += 1;
    if repair.failed_attempts >= ATTEMPTS_MAX {
        let message = format!(
            "{ATTEMPTS_MAX} repairs did not correct {} rows that differ",
            found.differences()
        );
        let error = Error::new(Code::TableDiffers, message).with_hint(KEEP_HINT);
        return Some(halt(pass, &repair.source, HaltCause::Repair, error));
    }
    repair.counts = found;
    repair.range = compared.range;
    repair.is_requested = false;
    pass.repairs.insert(position, repair);
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::verification::KeyInterval;
    use crate::verify::results::add_range;

    fn compared(equal: u64, extra: u64, missing: u64) -> Compared {
        Compared {
            comparison: Comparison {
                equal,
                missing,
                extra,
                ..Comparison::default()
            },
            stored: equal + extra,
            ..Compared::default()
        }
    }

    /// A complete pass over some ranges, and the cause of its halt.
    fn pass_over(ranges: Vec<Compared>, rules: RepairRules) -> (Pass, Option<HaltCause>) {
        let mut pass = Pass::default();
        let mut effects = Vec::new();
        let count = ranges.len();
        for (number, mut range) in (1..).zip(ranges) {
            range.range = Some(KeyInterval {
                column: Some("id".to_owned()),
                from: None,
                to: (number < count).then(|| vec![number.to_string()]),
            });
            effects.extend(add_range(&mut pass, Ok(range), rules));
        }
        pass.is_read = true;
        let cause = effects.into_iter().find_map(|effect| match effect {
            PassEffect::Halt(cause, _) => Some(cause),
            _ => None,
        });
        (pass, cause)
    }

    #[test]
    fn the_delete_limit_applies_to_all_ranges_together() {
        let halt = |extra| {
            pass_over(
                vec![compared(0, extra, 0), compared(10, 0, 0)],
                RepairRules::default(),
            )
            .1
        };
        assert_eq!(halt(10), None);
        assert_eq!(halt(11), Some(HaltCause::Repair));
    }

    #[test]
    fn the_ranges_share_the_rows_that_may_be_deleted() {
        let ranges = vec![
            compared(400, 100, 0),
            compared(250, 0, 0),
            compared(250, 0, 1),
        ];
        let (pass, _) = pass_over(ranges, RepairRules::default());
        assert_eq!(
            Vec::from_iter(pass.repairs.iter().map(|repair| repair.deletes_max)),
            [300, 200]
        );
    }

    #[test]
    fn changed_rows_without_a_key_are_not_lost() {
        let changed = Compared {
            is_multiset: true,
            ..compared(0, 10, 10)
        };
        assert_eq!(pass_over(vec![changed], RepairRules::default()).1, None);
    }

    #[test]
    fn a_possible_archive_loses_rows_only_on_request() {
        let halt = |extra, repair| {
            let mut rules = RepairRules {
                may_be_archive: true,
                ..RepairRules::default()
            };
            rules.settings.repair = repair;
            pass_over(vec![compared(10, extra, 1)], rules).1
        };
        assert_eq!(halt(1, None), Some(HaltCause::Repair));
        assert_eq!(halt(0, None), None);
        assert_eq!(halt(1, Some(true)), None);
    }

    #[test]
    fn an_incomplete_source_loses_no_rows() {
        let (mut pass, _) = pass_over(
            vec![compared(9, 1, 0), compared(9, 0, 1)],
            RepairRules::default(),
        );
        pass.is_read = false;
        assert_eq!(request(&mut pass).len(), 1);
        assert_eq!(
            Vec::from_iter(pass.repairs.iter().map(|repair| repair.is_requested)),
            [false, true]
        );
    }

    #[test]
    fn only_the_same_differences_stop_a_table() {
        let (mut pass, _) = pass_over(vec![compared(9, 0, 1)], RepairRules::default());
        let mut rewritten = pass.clone();
        assert!(check(&mut pass, 0, compared(9, 0, 1)).is_none());
        assert!(check(&mut pass, 0, compared(9, 0, 1)).is_none());
        assert!(matches!(
            check(&mut pass, 0, compared(9, 0, 1)),
            Some(PassEffect::Halt(..))
        ));

        let other_values = Compared {
            digest: 1,
            ..compared(9, 0, 1)
        };
        assert!(check(&mut rewritten, 0, other_values).is_none());
        assert!(rewritten.repairs.is_empty());
    }
}
