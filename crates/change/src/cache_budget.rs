//! The memory that the caches of this process share.
//!
//! Caches belong to the process rather than to a batch, so the budget is set once, at start-up.

use std::sync::atomic::{AtomicUsize, Ordering};

static BYTES: AtomicUsize = AtomicUsize::new(512 << 20);

/// Sets the budget. Call this before opening any table.
pub fn set(bytes: u64) {
    BYTES.store(
        usize::try_from(bytes).unwrap_or(usize::MAX),
        Ordering::Relaxed,
    );
}

/// The share of each of the four file metadata caches: half of the budget together.
#[must_use]
pub fn file_metadata_bytes() -> usize {
    BYTES.load(Ordering::Relaxed) / 8
}

/// The share of the coordinator's open key indexes, and of the worker's: the other half.
#[must_use]
pub fn index_bytes() -> usize {
    BYTES.load(Ordering::Relaxed) / 4
}

/// What the results of concurrent lookups by key may take together. A result counts until it is encoded.
#[must_use]
pub fn lookup_bytes() -> usize {
    (BYTES.load(Ordering::Relaxed) / 4).max(16 << 20)
}

/// What a change feed may hold of one commit's deleted rows while it looks for their updates, in addition to the caches.
#[must_use]
pub fn pairing_bytes() -> usize {
    BYTES.load(Ordering::Relaxed)
}

/// What views, change feeds and point reads may together read ahead. It is held only while they read, in addition to the caches.
#[must_use]
pub fn read_ahead_bytes() -> usize {
    BYTES.load(Ordering::Relaxed) / 4
}
