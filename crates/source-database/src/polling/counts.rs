//! Counts the source's rows after a poll. A table whose own number is outside the result lacks a delete or a row.
//!
//! The count is a range, because the source changes between the poll and the count. So writes never cause a comparison,
//! but they can hide as many deletes until a later count.

use std::ops::RangeInclusive;
use std::time::Duration;

use tidegate_change::Result;
use tidegate_stream::host::Host;

use super::Source;
use crate::rows::{Stored, filter_of};

/// A count delays its poll, so a table with more estimated rows has none.
const ROWS_MAX: u64 = 10_000_000;
const INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The pause after a count, and after a read of all rows, as a multiple of its duration.
const COUNT_REST_FACTOR: u32 = 50;
const READ_REST_FACTOR: u32 = 10;

/// What a count found.
pub(super) struct Count {
    /// How many live rows the table may have once the poll is committed.
    pub(super) expected: Result<RangeInclusive<u64>>,
    pub(super) duration: Duration,
}

/// The range for a poll that returned `polled` rows, if the source then had `total` rows, of which the poll's condition
/// selects `recent`. The others were there before the poll, and the poll's own were there at most until the count.
pub(super) fn expected(polled: u64, total: u64, recent: u64) -> RangeInclusive<u64> {
    total.saturating_sub(recent) + polled..=total
}

pub(super) fn rest_after_count(duration: Duration) -> Duration {
    INTERVAL_MIN.max(duration * COUNT_REST_FACTOR)
}

pub(super) fn rest_after_read(duration: Duration) -> Duration {
    INTERVAL_MIN.max(duration * READ_REST_FACTOR)
}

impl Source {
    /// Whether a table should have as many rows as this source, and they are cheap enough to count.
    pub(super) async fn is_countable(&self, host: &Host, table: &str) -> Result<bool> {
        Ok(self.poll.count
            && self.relation.rows <= ROWS_MAX
            && filter_of(&host.sink.latest(table).await?.1, &self.target).is_none())
    }
}

/// Whether the latest version of a table contradicts a count.
pub(super) async fn differs(
    host: &Host,
    table: &str,
    expected: &RangeInclusive<u64>,
) -> Result<bool> {
    Ok(!expected.contains(&Stored::open(host, table).await?.count().await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table has 10 rows after a poll that returned 3 of them.
    #[test]
    fn only_deletes_and_missed_rows_contradict_a_count() {
        let cases = [
            ("no change", 10, 3, true),
            ("two inserts after the poll", 12, 5, true),
            ("two updates of old rows after the poll", 10, 5, true),
            ("a delete of an old row", 9, 3, false),
            ("a delete of a polled row", 9, 2, false),
            ("a late commit below the watermark", 11, 3, false),
        ];
        for (case, total, recent, agrees) in cases {
            assert_eq!(expected(3, total, recent).contains(&10), agrees, "{case}");
        }
    }
}
