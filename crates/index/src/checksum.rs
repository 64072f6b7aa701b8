//! A checksum of keys and their positions that does not depend on their order, so that it can be computed in parts.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::key::IndexHash;

use crate::entry::{FileKind, FileRef, Presence, StoredHash};
use crate::format::{size, wide};
use crate::locate::Index;
use crate::writer::missing;

/// The sum of a 64-bit hash of each key with its position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    /// Keys with a row.
    pub live: u64,
    /// Keys with a tombstone.
    pub tombstones: u64,
    sum: u64,
}

impl Checksum {
    /// Sums up one of `count` equal shares of an index, without the tombstones that the table has forgotten.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn of_index(
        index: &Index,
        share: usize,
        count: usize,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
        is_forgotten: &(dyn Fn(&FileRef, u32) -> bool + Sync),
    ) -> Result<Self> {
        let hashes = hashes_of(share, count);
        let mut merger = index.merged().await?.near(&hashes);
        let describe = |file: &FileRef| (presence(file), seed_of(file));
        let files: Vec<Vec<_>> = merger
            .sources()
            .iter()
            .map(|source| source.files().iter().map(describe).collect())
            .collect();
        let mut checksum = Self::default();
        let mut step = Vec::new();
        loop {
            merger.step(&mut step).await?;
            if step.is_empty() {
                return Ok(checksum);
            }
            for merged in &step {
                let entry = merged.entry;
                // A key that is gone has no file.
                let Some(file) = merger
                    .file(merged)
                    .filter(|_| hashes.contains(&entry.hash.high))
                else {
                    continue;
                };
                match files[merged.source][size(entry.code) - 1] {
                    (Presence::Missing, _) => return Err(missing(file)),
                    (Presence::Dropped, _) => {}
                    _ if file.kind == FileKind::State && is_forgotten(file, entry.row) => {}
                    (Presence::Present, seed) => {
                        checksum.add_entry(file.kind, seed, entry.hash, entry.row);
                    }
                }
            }
        }
    }

    /// Adds keys with their positions in a file.
    pub fn add_rows(&mut self, file: &FileRef, rows: impl IntoIterator<Item = (IndexHash, u32)>) {
        let seed = seed_of(file);
        for (hash, row) in rows {
            self.add_entry(file.kind, seed, StoredHash::of(hash), row);
        }
    }

    /// Adds the checksum of other keys.
    pub fn merge(&mut self, other: Self) {
        self.live += other.live;
        self.tombstones += other.tombstones;
        self.sum = self.sum.wrapping_add(other.sum);
    }

    fn add_entry(&mut self, kind: FileKind, file_seed: u64, hash: StoredHash, row: u32) {
        match kind {
            FileKind::Data => self.live += 1,
            FileKind::State => self.tombstones += 1,
        }
        let rest = (u64::from(hash.low) << 32) | u64::from(row);
        self.sum = self.sum.wrapping_add(mix(rest, mix(hash.high, file_seed)));
    }
}

fn mix(value: u64, seed: u64) -> u64 {
    StoredHash::of(IndexHash::of_integer(value.cast_signed(), seed)).high
}

fn seed_of(file: &FileRef) -> u64 {
    StoredHash::of(IndexHash::of(file.path.as_bytes(), 0)).high
}

/// The upper 64 bits of the hashes of a share.
fn hashes_of(share: usize, count: usize) -> RangeInclusive<u64> {
    let start = |share: usize| u64::MAX / wide(count.max(1)) * wide(share);
    if share + 1 < count {
        start(share)..=start(share + 1) - 1
    } else {
        start(share)..=u64::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(rows: &[(i64, &str, u32)]) -> Checksum {
        let mut checksum = Checksum::default();
        for (key, path, row) in rows {
            checksum.add_rows(
                &FileRef::data(*path),
                [(IndexHash::of_integer(*key, 7), *row)],
            );
        }
        checksum
    }

    #[test]
    fn order_does_not_matter_but_exchanged_positions_do() {
        let expected = checksum(&[(1, "a", 0), (2, "b", 1)]);
        assert_eq!(checksum(&[(2, "b", 1), (1, "a", 0)]), expected);
        assert_ne!(checksum(&[(1, "a", 1), (2, "b", 0)]), expected);
        assert_ne!(checksum(&[(1, "b", 0), (2, "a", 1)]), expected);
        assert_ne!(checksum(&[(2, "a", 0), (1, "b", 1)]), expected);
    }

    #[test]
    fn every_hash_has_one_share() {
        let third = 0x5555_5555_5555_5555;
        assert_eq!(hashes_of(0, 1), 0..=u64::MAX);
        assert_eq!(
            [0, 1, 2].map(|share| hashes_of(share, 3)),
            [0..=third - 1, third..=2 * third - 1, 2 * third..=u64::MAX]
        );
    }
}
