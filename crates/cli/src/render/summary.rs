//! The result of a batch in one line.

use indicatif::HumanCount;
use tidegate_change::BatchResult;

/// The version and the counts that are not zero, such as `orders, version 3: 4 events in 0.07s (3 inserted, 1 late)`.
pub(crate) fn summary(result: &BatchResult, is_dry_run: bool) -> String {
    let counters = &result.counters;
    // `unchanged` is left out, because it counts the rows of late and duplicated events again.
    let counts = [
        (counters.inserted, "inserted"),
        (counters.updated, "updated"),
        (counters.deleted, "deleted"),
        (counters.late, "late"),
        (counters.duplicates, "duplicated"),
        (counters.ties, "tied"),
        (counters.ignored, "ignored"),
        (counters.quarantined, "quarantined"),
    ];
    let counts = counts
        .into_iter()
        .map(|(count, what)| (count, what.to_owned()));
    let violations = result.expectations.iter();
    let violations = violations.map(|(rule, rows)| (rows.failed, format!("violated {rule}")));
    let others = result.other.iter();
    let others = others.map(|(class, count)| (*count, format!("skipped as {class}")));
    let details: Vec<String> = (counts.chain(violations).chain(others))
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{} {what}", HumanCount(count)))
        .collect();
    let details = match details.is_empty() {
        true => "no rows changed".to_owned(),
        false => details.join(", "),
    };
    let version = match is_dry_run {
        true => "dry run".to_owned(),
        false => format!("version {}", result.version),
    };
    let noun = if counters.events == 1 {
        "event"
    } else {
        "events"
    };
    let (table, events, seconds) = (&result.table, HumanCount(counters.events), result.seconds);
    format!("{table}, {version}: {events} {noun} in {seconds:.2}s ({details})\n")
}
