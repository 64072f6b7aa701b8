//! Finds the *tail* of a group of files: its keys above all others of the table. Pure.
//!
//! With ascending keys, a batch has inserts at the end and a few updates of recent rows. Merged into one file, those
//! would overlap the previous large file, and both would be rewritten for that, again and again. The tail therefore gets
//! files of its own, which overlap nothing, and any worker can write them:
//!
//! ```text
//! large files of the table    0..1000
//! small files of the group    750..1003   1003..1040   800..1043   1043..1080
//! key ranges of the tasks     ..=1000 (few rows, merged again later)   1001..1040   1040..
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_delta::actions::AddFile;

use super::FileGroup;
use crate::events::ranges::key::{Key, KeyRange};
use crate::events::ranges::sample::KeySample;

/// A file or a group below this fraction of the target size is soon merged again anyway.
const SMALL_FRACTION: u64 = 256;

/// The least key that a group's tail would have. None if the group is small, or is known to have no tail.
pub(crate) fn tail_start<'a>(
    files: impl Iterator<Item = &'a Arc<AddFile>>,
    group: &FileGroup,
    target_bytes: u64,
) -> Option<Key> {
    let large_bytes = target_bytes / SMALL_FRACTION;
    let bytes: u64 = group
        .files
        .iter()
        .map(|file| file.size.unsigned_abs())
        .sum();
    let partition = &group
        .files
        .first()
        .filter(|_| bytes >= large_bytes)?
        .partition_values;
    let paths = BTreeSet::from_iter(group.files.iter().map(|file| &file.path));
    let others = files.filter(|file| {
        file.size.unsigned_abs() >= large_bytes
            && file.partition_values == *partition
            && !paths.contains(&file.path)
    });
    let greatest = others.filter_map(|file| Some(file.key_range()?.1)).max()?;

    let may_exceed = |file: &Arc<AddFile>| file.key_range().is_none_or(|(_, last)| last > greatest);
    let key = Key::from_hex(greatest).filter(|_| group.files.iter().any(may_exceed))?;
    Some(key.iter().copied().chain([0]).collect())
}

/// The keys below a tail, and then at most so many parts of it. None unless the tail has most of the rows.
pub(crate) fn tail_ranges(keys: &KeySample, start: Key, parts: usize) -> Option<Vec<KeyRange>> {
    let tail = keys.within(&KeyRange {
        start: start.clone(),
        end: None,
    });
    let mut bounds = vec![start];
    bounds.extend(tail.bounds(parts, &[]));
    (2 * tail.weight() > keys.weight()).then(|| KeyRange::between(&bounds))
}

#[cfg(test)]
mod tests {
    use tidegate_delta::actions::tags;
    use tidegate_delta::names::FileLevel;

    use super::*;

    fn file(range: &str, size: i64) -> Arc<AddFile> {
        Arc::new(AddFile {
            path: range.to_owned(),
            size,
            tags: Some([(tags::KEY_RANGE.to_owned(), Some(range.to_owned()))].into()),
            ..AddFile::default()
        })
    }

    #[test]
    fn a_tail_starts_after_the_large_files_outside_its_group() {
        let start = |ranges: &[&str], size| {
            let files = ranges.iter().map(|range| file(range, size)).collect();
            let group = FileGroup {
                files,
                level: FileLevel::Merged,
                interval_bytes: None,
            };
            let others = [file("00-10", 9), file("11-20", 9), file("05-90", 1)];
            tail_start(
                others.iter().chain(&group.files),
                &group,
                4 * SMALL_FRACTION,
            )
        };
        assert_eq!(
            start(&["15-25", "25-30"], 5),
            Some(Key::from_iter([0x20, 0]))
        );
        assert_eq!(start(&["15-25", "25-30"], 1), None);
        assert_eq!(start(&["01-19", "02-20"], 5), None);
    }

    #[test]
    fn only_a_tail_with_most_rows_is_cut_off() {
        let key = |byte: u8| Key::from_iter([byte]);
        let keys = KeySample::of((0..100).map(|byte| (key(byte), 1)).collect(), 100);
        assert_eq!(
            tail_ranges(&keys, key(20), 2),
            Some(KeyRange::between(&[20, 60].map(key)))
        );
        assert_eq!(tail_ranges(&keys, key(95), 2), None);
    }
}
