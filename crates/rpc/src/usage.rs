//! The space that tables take as a message, and back.

use tidegate_change::usage::StorageUsage;

use crate::v1;

impl From<StorageUsage> for v1::StorageUsage {
    fn from(usage: StorageUsage) -> Self {
        Self {
            live_bytes: usage.live_bytes,
            retained_bytes: usage.retained_bytes,
            growth_bytes_per_day: usage.growth_bytes_per_day,
        }
    }
}

impl From<v1::StorageUsage> for StorageUsage {
    fn from(usage: v1::StorageUsage) -> Self {
        Self {
            live_bytes: usage.live_bytes,
            retained_bytes: usage.retained_bytes,
            growth_bytes_per_day: usage.growth_bytes_per_day,
        }
    }
}
