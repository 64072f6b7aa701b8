//! Decides when a missing object is downloaded, and downloads it.
//!
//! A data file is downloaded once ranged reads have cost as much as that, so no pattern of reads costs much more than twice
//! its minimum. Other objects are downloaded on their first miss. Each download that did not fit, and each of a data file,
//! doubles the threshold, so that a cache that is too small does not keep exchanging its entries.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{GetOptions, OBJECT_STORE_COALESCE_DEFAULT, ObjectStoreExt, Result};

use super::disk::{Draft, ObjectKind};
use super::object::Object;
use crate::monitoring::metrics;
use crate::runtime::within;

/// Bytes per request of a download.
const PART_BYTES: u64 = 8 << 20;
const CONCURRENT_PARTS: usize = 8;
/// The cost of a request in bytes: a store reads through a smaller gap instead of making another request.
const REQUEST_BYTES: u64 = OBJECT_STORE_COALESCE_DEFAULT;
/// Futile downloads then add under 2% to the cost of reads, yet a cache that gains room still fills.
const DOUBLINGS_MAX: u32 = 6;
/// How long a cluster node waits for a download before it reads ranges. Most runs arrive by then, and are not read twice.
const DOWNLOAD_WAIT: Duration = Duration::from_secs(3);

/// The misses of one object.
#[derive(Debug, Default)]
pub(super) struct Fill {
    demand: Mutex<Demand>,
    /// Held while readers should wait, so that they share one download.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Demand {
    size: u64,
    /// The cost of ranged reads since the last download, in bytes.
    spent: u64,
    downloads: u32,
    /// Whether point reads began after the threshold was reached. A scan reads a file only once, so it starts no download.
    is_wanted: bool,
    is_in_background: bool,
}

impl Demand {
    fn has_reached_threshold(&self) -> bool {
        let cost = self.size + self.size.div_ceil(PART_BYTES) * REQUEST_BYTES;
        self.spent >> self.downloads.min(DOUBLINGS_MAX) >= cost
    }
}

impl Fill {
    fn demand(&self) -> MutexGuard<'_, Demand> {
        self.demand.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin_point_reads(&self, size: u64) {
        let mut demand = self.demand();
        demand.size = size;
        demand.is_wanted = demand.has_reached_threshold();
    }

    /// Adds the cost of reading these ranges from the store with one call.
    pub(super) fn charge(&self, ranges: &[Range<u64>]) {
        let mut ranges = ranges.to_vec();
        ranges.sort_unstable_by_key(|range| range.start);
        let mut demand = self.demand();
        let mut previous_end = None;
        for range in ranges {
            let gap = previous_end.map_or(REQUEST_BYTES, |end| range.start.saturating_sub(end));
            demand.spent += gap.min(REQUEST_BYTES) + range.end.saturating_sub(range.start);
            previous_end = Some(range.end);
        }
    }

    fn is_due(&self, kind: ObjectKind) -> bool {
        let demand = self.demand();
        let is_wanted = match kind {
            ObjectKind::Data => demand.is_wanted,
            _ => demand.downloads == 0 || demand.has_reached_threshold(),
        };
        is_wanted && !demand.is_in_background
    }
}

/// A download that has its first part.
struct Download {
    /// None after a failure of the cache.
    draft: Option<Draft>,
    size: u64,
    e_tag: Option<String>,
}

impl Object {
    /// Downloads the object if that is due. A large download may continue in the background.
    pub(super) async fn fill(&self, fill: &Arc<Fill>) -> Result<()> {
        let _turn = fill.turn.lock().await;
        if !fill.is_due(self.kind) {
            return Ok(());
        }
        let is_large = fill.demand().size > PART_BYTES;
        if self.kind == ObjectKind::Data && is_large {
            // Under uniform changes all files fall due together, so no batch waits for them.
            drop(self.spawn_download(fill, None));
            return Ok(());
        }
        let download = self.begin_download().await?;
        fill.demand().size = download.size;
        if self.store.is_shared && download.size > PART_BYTES && download.draft.is_some() {
            within(DOWNLOAD_WAIT, self.spawn_download(fill, Some(download))).await;
        } else {
            let is_cached = self.finish_download(download).await?;
            self.record_download(fill, is_cached);
        }
        Ok(())
    }

    fn spawn_download(
        &self,
        fill: &Arc<Fill>,
        begun: Option<Download>,
    ) -> tokio::task::JoinHandle<()> {
        fill.demand().is_in_background = true;
        let object = self.clone();
        let fill = Arc::clone(fill);
        tokio::spawn(async move {
            let result = object.download_in_turn(begun).await;
            if let Err(error) = &result {
                object.store.report(&object.location, error);
            }
            object.record_download(&fill, result.unwrap_or(false));
        })
    }

    async fn download_in_turn(&self, begun: Option<Download>) -> Result<bool> {
        let slots = match self.kind {
            ObjectKind::Data => &self.store.data_downloads,
            _ => &self.store.index_downloads,
        };
        let _slot = slots.acquire().await;
        let download = match begun {
            Some(download) => download,
            None => self.begin_download().await?,
        };
        self.finish_download(download).await
    }

    fn record_download(&self, fill: &Fill, is_cached: bool) {
        if is_cached && self.kind != ObjectKind::Data {
            self.store.fills.remove(&self.location);
        }
        let mut demand = fill.demand();
        *demand = Demand {
            size: demand.size,
            downloads: demand.downloads.saturating_add(1),
            ..Demand::default()
        };
    }

    async fn begin_download(&self) -> Result<Download> {
        let first = GetOptions::default().with_range(Some(0..PART_BYTES));
        let first = self.store.inner.get_opts(&self.location, first).await?;
        let size = first.meta.size;
        let e_tag = first.meta.e_tag.clone();
        let kind = self.kind;
        let generation = self.generation;
        let draft = self.on_disk(move |disk, _| disk.draft(size, kind, generation));
        let draft = match draft.await {
            Some(draft) => self.append(draft, first.bytes().await?).await,
            None => None,
        };
        Ok(Download { draft, size, e_tag })
    }

    /// Returns whether the object is now cached.
    async fn finish_download(&self, download: Download) -> Result<bool> {
        let size = download.size;
        let rest = stream::iter(1..size.div_ceil(PART_BYTES)).map(|part| {
            let range = part * PART_BYTES..size.min((part + 1) * PART_BYTES);
            self.store.inner.get_range(&self.location, range)
        });
        let mut parts = rest.buffered(CONCURRENT_PARTS).boxed();
        let mut next = download.draft;
        while let Some(draft) = next {
            let Some(bytes) = parts.try_next().await? else {
                return Ok(self.publish(draft, download.e_tag).await.is_some());
            };
            next = self.append(draft, bytes).await;
        }
        Ok(false)
    }

    async fn append(&self, draft: Draft, bytes: Bytes) -> Option<Draft> {
        metrics().count_cache_download(self.kind.label(), bytes.len());
        self.on_disk(move |_, _| draft.append([&bytes])).await
    }
}
