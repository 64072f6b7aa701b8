//! What cascading erasures record in the tables that they pass through, and what they need from the SQL engine.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_delta::actions::Action;
use tidegate_delta::{Domain, TableSnapshot};

/// Its prefix makes a replacement or a restore of the table keep it.
pub(crate) const DOMAIN: Domain = Domain::Cascades;

/// Refreshes materialized views.
pub trait ViewRefresher: Send + Sync {
    /// Succeeds once a view has read at least the `oldest` versions of its inputs, which are given by table id.
    fn refresh(&self, view: &str, oldest: BTreeMap<String, u64>) -> BoxFuture<'static, Result<()>>;
}

/// The record of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cascaded {
    /// By the name of a table that reads the feed: versions that have only erased rows, which were erased there too.
    pub(crate) skipped: BTreeMap<String, Range<u64>>,
    /// By the id of an input: its latest erasure after which this table's earlier rows were deleted, as the first version
    /// that the input kept.
    pub(crate) followed: BTreeMap<String, u64>,
    /// No file has a row that was deleted or replaced before this version.
    pub(crate) purged_before: u64,
}

impl Cascaded {
    /// That of a version.
    ///
    /// # Errors
    /// `CORRUPT` if the domain is invalid.
    pub fn of(snapshot: &TableSnapshot) -> Result<Self> {
        snapshot.domain(DOMAIN)
    }

    /// The next version of the feed for a table that has come to `next`.
    #[must_use]
    pub fn resume_at(&self, reader: &str, next: u64) -> u64 {
        let skipped = self.skipped.get(reader);
        skipped
            .filter(|versions| versions.contains(&next))
            .map_or(next, |versions| versions.end)
    }

    /// Lets a reader skip versions. It may not have run since it was allowed to skip the ones before.
    pub(crate) fn skip(&mut self, reader: &str, versions: Range<u64>) {
        let earlier = self.skipped.get(reader);
        let adjacent = earlier.filter(|earlier| earlier.end >= versions.start);
        let start = adjacent.map_or(versions.start, |earlier| earlier.start.min(versions.start));
        self.skipped.insert(reader.to_owned(), start..versions.end);
    }
}

/// Whether these are the actions of a commit by an erasure.
#[must_use]
pub fn is_erasure(actions: &[Action]) -> bool {
    actions.iter().any(|action| {
        matches!(action, Action::CommitInfo(info) if info.operation.as_deref() == Some("ERASE"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_skips_consecutive_erasures_and_nothing_between_others() {
        let mut record = Cascaded::default();
        record.skip("silver", 2..4);
        record.skip("silver", 4..8);
        assert_eq!(
            [1, 2, 8].map(|next| record.resume_at("silver", next)),
            [1, 8, 8]
        );
        assert_eq!(record.resume_at("other", 2), 2);
        record.skip("silver", 10..12);
        assert_eq!(
            [9, 10].map(|next| record.resume_at("silver", next)),
            [9, 12]
        );
    }
}
