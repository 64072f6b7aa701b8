//! The values in each partition, so that dropping one costs only its range.

use std::collections::BTreeMap;

use chrono::DateTime;
use serde::{Deserialize, Serialize};
use tidegate_capture::{Ranges, Scope, ValueRange};

/// `TO_DAYS('1970-01-01')`.
const EPOCH_DAYS: i64 = 719_528;

/// The partitions of a table. One without known bounds has the unbounded range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partitions {
    column: String,
    /// By name in lowercase.
    ranges: BTreeMap<String, Vec<ValueRange>>,
}

/// A bound of an expression as a value of its column.
fn bound(function: &str, text: &str) -> Option<String> {
    let time = |seconds| Some(DateTime::from_timestamp(seconds, 0)?.naive_utc());
    let number = text.parse::<i64>().ok();
    match function {
        "" if number.is_some() => Some(text.to_owned()),
        "" => text
            .strip_prefix('\'')?
            .strip_suffix('\'')
            .filter(|own| !own.contains(['\'', '\\']))
            .map(str::to_owned),
        "year(" => Some(format!("{:04}-01-01", number?)),
        "to_days(" => Some(
            time(number?.checked_sub(EPOCH_DAYS)?.checked_mul(86_400)?)?
                .date()
                .to_string(),
        ),
        "unix_timestamp(" => Some(time(number?)?.to_string()),
        _ => None,
    }
}

impl Partitions {
    /// Reads the method, the expression, and each partition's name and description, as the catalog has them.
    pub(crate) fn new(method: &str, expression: &str, partitions: &[(String, String)]) -> Self {
        let (function, column) = match expression.split('`').collect::<Vec<_>>()[..] {
            [function, column, "" | ")"] => (function, column),
            _ => ("?", ""),
        };
        let (mut ranges, mut from) = (BTreeMap::new(), None);
        for (name, description) in partitions {
            let own = if method.starts_with("RANGE") {
                let to = bound(function, description);
                let from = std::mem::replace(&mut from, to.clone());
                Some(vec![ValueRange {
                    from,
                    to,
                    has_end: false,
                }])
            } else {
                let value =
                    |text: &str| text.parse::<i64>().is_ok().then(|| ValueRange::only(text));
                description
                    .split(',')
                    .map(value)
                    .collect::<Option<_>>()
                    .filter(|_| function.is_empty())
            };
            ranges.insert(
                name.to_lowercase(),
                own.unwrap_or_else(|| vec![ValueRange::default()]),
            );
        }
        Self {
            column: column.to_owned(),
            ranges,
        }
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Adds what the catalog shows now. It is ahead of the binlog, so a partition stays until its statement arrives.
    pub fn observe(&mut self, live: &Self) {
        if !live.is_empty() && self.column != live.column {
            self.column.clone_from(&live.column);
            self.ranges
                .values_mut()
                .for_each(|ranges| *ranges = vec![ValueRange::default()]);
        }
        for (name, ranges) in &live.ranges {
            let known = self.ranges.entry(name.clone()).or_default();
            for range in ranges {
                if !known.contains(range) {
                    known.push(range.clone());
                }
            }
        }
    }

    /// Forgets some partitions, and returns where their rows were. Without names, that is anywhere.
    pub fn remove(&mut self, names: &[String]) -> Scope {
        let removed: Vec<_> = names
            .iter()
            .map(|name| self.ranges.remove(&name.to_lowercase()))
            .collect();
        match removed
            .into_iter()
            .collect::<Option<Vec<_>>>()
            .map(|ranges| ranges.concat())
        {
            Some(ranges) if !ranges.is_empty() && !ranges.contains(&ValueRange::default()) => {
                Scope::Ranges(Ranges {
                    column: self.column.clone(),
                    ranges,
                    adds_rows: false,
                    is_rewritten: false,
                })
            }
            _ => Scope::Whole,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(method: &str, expression: &str, bounds: [&str; 2]) -> Option<String> {
        let partitions = [
            ("p0".to_owned(), bounds[0].to_owned()),
            ("P1".to_owned(), bounds[1].to_owned()),
        ];
        let mut known = Partitions::new(method, expression, &partitions);
        known.observe(&Partitions::new(method, expression, &partitions[..1]));
        match known.remove(&["p1".to_owned()]) {
            Scope::Ranges(ranges) => Some(ranges.condition(&ranges.column, str::to_owned)),
            Scope::Whole => None,
        }
    }

    #[test]
    fn bounds_become_values_of_the_column() {
        let found = |method, expression, bounds| condition(method, expression, bounds).unwrap();
        // The manual gives TO_DAYS('2007-10-07') as 733321.
        assert_eq!(
            found("RANGE", "to_days(`d`)", ["733321", "733322"]),
            "(d >= 2007-10-07 AND d < 2007-10-08)"
        );
        assert_eq!(
            found("RANGE", "year(`d`)", ["2020", "MAXVALUE"]),
            "d >= 2020-01-01"
        );
        assert_eq!(
            found("RANGE COLUMNS", "`d`", ["'2024-01-02'", "MAXVALUE"]),
            "d >= 2024-01-02"
        );
        assert_eq!(found("LIST", "`n`", ["1", "2,-3"]), "n = 2 OR n = -3");
        assert_eq!(condition("LIST", "`n`", ["1", "NULL,2"]), None);
        assert_eq!(condition("RANGE", "month(`d`)", ["3", "6"]), None);
        assert_eq!(condition("RANGE COLUMNS", "`a`,`b`", ["1,1", "2,2"]), None);
    }
}
