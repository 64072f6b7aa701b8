//! Partition values that Delta cannot store.

use arrow::array::{Array, AsArray, RecordBatch};
use tidegate_change::source::SourceBatch;
use tidegate_change::{Warning, WarningCode};
use tidegate_merge::EventKind;

use super::Classifier;
use super::classes::Class;

const EMPTY: &str = "Delta stores an empty partition value as NULL; to keep the two apart, replace \
                     empty strings in a transform, or partition by another column";

impl Classifier {
    /// One warning for each partition column in which an upsert has an empty string.
    pub(super) fn empty_partitions(
        &self,
        batch: &SourceBatch,
        source: &RecordBatch,
        classes: &[Class],
    ) -> Vec<Warning> {
        let warning = |(name, at): &(String, usize)| {
            let column = source.column(*at).as_string_opt::<i32>()?;
            let mut rows = classes.iter().enumerate().filter(|(row, class)| {
                **class == Class::Change(EventKind::Upsert)
                    && column.is_valid(*row)
                    && column.value(*row).is_empty()
            });
            let (first, _) = rows.next()?;
            let origin = &batch.origin;
            let warning = Warning::new(WarningCode::EmptyPartitionValue, EMPTY)
                .in_column(name)
                .at(format!("{} {}", origin.file, origin.place(first)));
            Some(warning.times(1 + rows.count() as u64))
        };
        self.text_partitions.iter().filter_map(warning).collect()
    }
}
