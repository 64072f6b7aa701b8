//! The `REFRESH POLICY`, `SCHEDULE` and `TRIGGER ON UPDATE` clauses, which are stored as table properties.

use tidegate_change::TableSpec;
use tidegate_engine::lineage::TRIGGER;

const POLICY: &str = "view.refreshPolicy";
/// The property that records a refresh clause without effect.
pub(crate) const INACTIVE_CLAUSE: &str = "pipelines.schedule";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Incremental, unless recomputing is cheaper.
    Auto,
    /// Incremental wherever that is possible, with a warning otherwise.
    Incremental,
    Full,
}

impl Policy {
    pub(crate) fn of(spec: &TableSpec) -> Self {
        match spec.properties.get(POLICY).map(String::as_str) {
            Some("incremental") => Self::Incremental,
            Some("full") => Self::Full,
            _ => Self::Auto,
        }
    }
}

/// The property and value that store a clause, if it has an effect.
pub(super) fn clause_property(clause: &str) -> Option<(&'static str, String)> {
    let text = clause.to_ascii_lowercase().replace('\'', " ");
    match Vec::from_iter(text.split_whitespace())[..] {
        [
            "refresh",
            "policy",
            policy @ ("auto" | "incremental" | "full"),
        ]
        | ["refresh", "policy", policy @ "incremental", "strict"] => {
            Some((POLICY, policy.to_owned()))
        }
        ["trigger", "on", "update"] => Some((TRIGGER, "0".to_owned())),
        [
            "trigger",
            "on",
            "update",
            "at",
            "most",
            "every",
            "interval",
            count,
            unit,
        ] => Some((TRIGGER, seconds(count, unit)?.to_string())),
        _ => None,
    }
}

/// The period of a `SCHEDULE EVERY` clause, in seconds.
pub(crate) fn schedule_seconds(clause: &str) -> Option<u64> {
    let text = clause.to_ascii_lowercase();
    match Vec::from_iter(text.split_whitespace())[..] {
        ["schedule", "every", count, unit] | ["schedule", "refresh", "every", count, unit] => {
            seconds(count, unit).filter(|period| *period > 0)
        }
        _ => None,
    }
}

fn seconds(count: &str, unit: &str) -> Option<u64> {
    let unit_seconds = match unit.trim_end_matches('s') {
        "second" => 1,
        "minute" => 60,
        "hour" => 3_600,
        "day" => 86_400,
        "week" => 604_800,
        _ => return None,
    };
    Some(u64::from(count.parse::<u32>().ok()?) * unit_seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clauses_become_properties() {
        let value = |clause| clause_property(clause).map(|(_, value)| value);
        assert_eq!(value("TRIGGER ON UPDATE").unwrap(), "0");
        assert_eq!(
            value("trigger on update at most every interval '5' minutes").unwrap(),
            "300"
        );
        assert_eq!(
            value("REFRESH POLICY INCREMENTAL STRICT").unwrap(),
            "incremental"
        );
        assert_eq!(value("SCHEDULE EVERY 1 HOUR"), None);
        assert_eq!(
            schedule_seconds("SCHEDULE REFRESH EVERY 2 HOURS"),
            Some(7_200)
        );
        assert_eq!(schedule_seconds("SCHEDULE EVERY 0 DAYS"), None);
    }
}
