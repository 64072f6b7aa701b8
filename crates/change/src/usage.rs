//! The space that tables take in the lake.

use serde::{Deserialize, Serialize};

/// The bytes of one table or of several, as of a recent listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageUsage {
    /// The files of the latest version, with its index and deletion vectors.
    pub live_bytes: u64,
    /// All other files, such as replaced rows and the log.
    pub retained_bytes: u64,
    /// An estimate of the bytes that are added in a day, before vacuum.
    pub growth_bytes_per_day: u64,
}

impl std::iter::Sum for StorageUsage {
    fn sum<I: Iterator<Item = Self>>(tables: I) -> Self {
        tables.fold(Self::default(), |total, table| Self {
            live_bytes: total.live_bytes + table.live_bytes,
            retained_bytes: total.retained_bytes + table.retained_bytes,
            growth_bytes_per_day: total.growth_bytes_per_day + table.growth_bytes_per_day,
        })
    }
}
