//! What a table's spec allows when a batch meets an earlier job. Pure.

use tidegate_change::TableSpec;
use tidegate_change::spec::{FeedMode, ScdType, SourceFormat, TableMode};

use crate::metadata::Passage;

/// What the order of a table's batches decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OrderEffect {
    /// Nothing, between batches with the same columns.
    None,
    /// Only ties (R-T7). A batch that is applied again wins them again.
    Ties,
    /// How events are read or which are accepted (R-T6, R-K6, R-K10, R-G4, R-G5, R-N5, R-I1).
    Events,
}

impl OrderEffect {
    pub(super) fn of(spec: &TableSpec) -> Self {
        if spec.mode == TableMode::Append {
            Self::None
        } else if spec.mode != TableMode::Cdc
            || spec.source.format != SourceFormat::Flat
            || spec.tombstone_retention.ms().is_some()
            || spec.columns_to_update.is_some()
        {
            Self::Events
        } else if spec.ties().is_by_value() || !spec.follows_changes() {
            Self::None
        } else {
            Self::Ties
        }
    }
}

/// Whether a job on this table can work on a branch. Change files cannot: they hold the rows that the job replaced, and a
/// passing batch changes those.
pub(super) fn allows_branch(spec: &TableSpec) -> bool {
    spec.mode == TableMode::Cdc
        && spec.stored_as_scd_type != ScdType::Zero
        && spec.change_data_feed != FeedMode::True
}

/// What a batch of events may pass.
pub(super) fn passage(spec: &TableSpec, is_small: bool) -> Passage {
    let is_replayed = is_small && allows_branch(spec);
    match OrderEffect::of(spec) {
        OrderEffect::None | OrderEffect::Ties if is_replayed => Passage::AllJobs,
        // A second job would have to start from a version with the first job and without this batch, and there is none.
        OrderEffect::Events if is_replayed => Passage::OneJob,
        OrderEffect::None => Passage::Between,
        OrderEffect::Ties | OrderEffect::Events => Passage::None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_passes_only_where_the_result_is_that_of_submission_order() {
        let cases = [
            ("", Passage::AllJobs, Passage::None),
            ("stored_as_scd_type: 2", Passage::AllJobs, Passage::None),
            ("ties: greatest_value", Passage::AllJobs, Passage::Between),
            ("tombstone_retention: 1d", Passage::OneJob, Passage::None),
            ("source: {format: debezium}", Passage::OneJob, Passage::None),
            ("change_data_feed: true", Passage::None, Passage::None),
            ("stored_as_scd_type: 0", Passage::Between, Passage::Between),
            ("mode: insert_only", Passage::None, Passage::None),
        ];
        for (setting, small, large) in cases {
            let text = format!("name: t\nkeys: [id]\nsequence_by: seq\n{setting}");
            let spec = TableSpec::from_yaml(&text).unwrap();
            assert_eq!(passage(&spec, true), small, "{setting}");
            assert_eq!(passage(&spec, false), large, "{setting}");
        }
    }
}
