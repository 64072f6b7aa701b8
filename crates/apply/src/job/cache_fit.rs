//! How a table fits in the disk caches of a cluster. Pure.
//!
//! A batch on most tables reads only the key index. With history, partial updates or a written change feed, it also reads
//! each row that it replaces. Scattered changes then download most of the table, unless they run where its files are cached.

use tidegate_change::{Result, TableSpec, Warning, WarningCode};
use tidegate_delta::TableSnapshot;

use crate::events::ranges::key::Key;
use crate::table::progress::index_of;
use crate::table::ranges::{RangeTarget, TableRanges};

/// A key range should fill at most this part of a cache, so that a table is divided from half of one.
const RANGE_PART: u64 = 4;
/// Smaller ranges would only multiply the files and index runs, however small the caches are.
const RANGE_BYTES_MIN: u64 = 32 << 20;
/// The download of one batch from which a cache that is too small is reported.
const WARNING_BYTES: u64 = 64 << 20;

/// The data of a version that batches read.
#[derive(Clone, Copy, Debug)]
pub struct CacheFit<'a> {
    snapshot: &'a TableSnapshot,
    /// The size of each node's cache.
    cache_bytes: u64,
    data_bytes: u64,
}

impl<'a> CacheFit<'a> {
    /// None if the table's batches read no rows, or its store has no cache.
    #[must_use]
    pub fn of(
        snapshot: &'a TableSnapshot,
        spec: &TableSpec,
        cache_bytes: Option<u64>,
    ) -> Option<Self> {
        let cache_bytes = cache_bytes.filter(|_| spec.reads_replaced_rows())?;
        let sizes = snapshot.files.iter().map(|file| file.size.unsigned_abs());
        Some(Self {
            snapshot,
            cache_bytes,
            data_bytes: sizes.sum(),
        })
    }

    /// Lowers a target so that the rows of a range fit in a cache, however few keys they have.
    #[must_use]
    pub fn limit(&self, target: RangeTarget) -> RangeTarget {
        let range_bytes = (self.cache_bytes / RANGE_PART).max(RANGE_BYTES_MIN);
        let keys = u128::from(index_of(self.snapshot).entries()) * u128::from(range_bytes);
        let fitting = keys.checked_div(self.data_bytes.into());
        let fitting = fitting.and_then(|keys| u64::try_from(keys).ok());
        RangeTarget {
            keys_per_range: target
                .keys_per_range
                .min(fitting.unwrap_or(u64::MAX).max(1)),
            ..target
        }
    }

    /// The bytes that the owners of ranges can divide among their caches. It is zero if most files of a partitioned table
    /// span several shares, because each owner would then need them all.
    ///
    /// # Errors
    /// `INTERNAL` for a type that cannot be a key.
    pub fn divisible_bytes(&self, ranges: &TableRanges, workers: usize) -> Result<u64> {
        if self.snapshot.metadata.partition_columns.is_empty() {
            return Ok(self.data_bytes);
        }
        let keys = ranges.key_ranges()?;
        let owners = ranges.owners(workers);
        let owner = |hex: &str| {
            let key = Key::from_hex(hex)?;
            owners.get(
                keys.partition_point(|range| range.start <= key)
                    .checked_sub(1)?,
            )
        };
        let in_one_share = self.snapshot.files.iter().filter(|file| {
            file.key_range()
                .is_some_and(|(first, last)| owner(first) == owner(last))
        });
        let bytes: u64 = in_one_share.map(|file| file.size.unsigned_abs()).sum();
        Ok(if bytes > self.data_bytes / 2 {
            self.data_bytes
        } else {
            0
        })
    }

    /// The warning for a batch that downloaded so many bytes, if the caches of the nodes that share the table cannot hold it.
    #[must_use]
    pub fn warning(&self, downloaded_bytes: u64, nodes: usize) -> Option<Warning> {
        let needed = (self.data_bytes + index_of(self.snapshot).bytes()) / nodes.max(1) as u64;
        // A power of two leaves room to grow, and keeps the message the same from batch to batch.
        let gib = needed.div_ceil(1 << 30).next_power_of_two();
        let message = format!(
            "batches download the rows that they replace, because the disk cache cannot hold them; set stores.cache.size \
             to {gib}GiB or more on each node"
        );
        (downloaded_bytes >= WARNING_BYTES && needed > self.cache_bytes)
            .then(|| Warning::new(WarningCode::SmallCache, message))
    }
}
