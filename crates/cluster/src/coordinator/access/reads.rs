//! Opens versions for reads, and sends their lookups to the owners of the key ranges.
//!
//! A worker is told the version and its commit's digest, so any worker gives the same answer. If the owner fails or is
//! slow, the next worker is asked too. If both are, this node looks the keys up itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use tidegate_apply::KeyRank;
use tidegate_apply::job::Peer;
use tidegate_change::{Error, Result};
use tidegate_delta::TableRoot;
use tidegate_query::Scan;
use tidegate_query::keyed::{Answers, Owners, Wanted};

use super::ClusterAccess;
use super::read_versions::ReadVersion;
use crate::heads::Head;
use crate::metadata::{TableId, TableState};
use crate::workers::LookupOrder;
use crate::workers::Workers;

const WORKERS_ASKED_MAX: usize = 2;
/// How long a worker has before another is asked too. With a cold cache, each key costs requests to the store.
const PATIENCE: Duration = Duration::from_secs(1);
const PATIENCE_PER_KEY: Duration = Duration::from_millis(5);

impl ClusterAccess {
    /// A version of a table from this node's caches. Its scans read from `root`.
    ///
    /// # Errors
    /// `CORRUPT` if the log has another commit for that version, or a storage error.
    pub async fn scan_at(
        &self,
        (id, table): (&TableId, &TableState),
        head: Head,
        root: TableRoot,
    ) -> Result<Scan> {
        let (caches, open) = ((&self.snapshots, &self.indexes), || {
            self.stores.open(&table.location)
        });
        let version = self.read_versions.at((id, head), caches, open).await?;
        let keyed = Arc::clone(&version.keyed);
        let owners = version.ranges.is_divided().then(|| -> Arc<dyn Owners> {
            Arc::new(RangeOwners {
                workers: Arc::clone(&self.workers),
                id: id.clone(),
                name: table.name.clone(),
                location: table.location.clone(),
                version,
            })
        });
        Ok(Scan::cached(root, keyed, owners))
    }

    /// Drops what reads have cached, which includes values from before an erasure.
    pub fn evict_reads(&self) {
        self.read_versions.clear();
        self.indexes.clear();
    }
}

#[derive(Debug)]
struct RangeOwners {
    workers: Arc<dyn Workers>,
    id: TableId,
    name: String,
    location: String,
    version: Arc<ReadVersion>,
}

impl Owners for RangeOwners {
    fn ask<'a>(
        &'a self,
        keys: &'a RecordBatch,
        wanted: &'a Wanted,
    ) -> BoxFuture<'a, Result<Answers>> {
        Box::pin(async move {
            let (workers, ranges) = (self.workers.range_workers(&self.name), &self.version.ranges);
            let owners = ranges.owners(workers.len());
            let mut shares = BTreeMap::<usize, Vec<u32>>::new();
            for (position, rank) in (0..).zip(KeyRank::of(keys.columns())?) {
                let owner = owners.get(ranges.boundaries().range_of(&rank));
                shares
                    .entry(owner.copied().unwrap_or_default())
                    .or_default()
                    .push(position);
            }

            let order = LookupOrder {
                table: self.id.clone(),
                location: self.location.clone(),
                head: self.version.head,
                wanted: wanted.clone(),
            };
            let mut calls = Vec::with_capacity(shares.len());
            for (owner, positions) in &shares {
                let share = take_record_batch(keys, &UInt32Array::from(positions.clone()));
                let share =
                    share.map_err(|e| Error::internal("failed to divide keys").with_source(e))?;
                calls.push(self.ask_workers(&workers, *owner, &order, share));
            }

            let mut answers = Answers::default();
            for (found, positions) in join_all(calls).await.into_iter().zip(shares.values()) {
                match found {
                    Some(rows) => answers.found.push(rows),
                    None => answers.unanswered.extend(positions),
                }
            }
            Ok(answers)
        })
    }
}

impl RangeOwners {
    /// The first answer of the owner or the worker after it.
    #[expect(
        clippy::disallowed_methods,
        reason = "a timeout decides only which node answers"
    )]
    async fn ask_workers(
        &self,
        workers: &[Peer],
        owner: usize,
        order: &LookupOrder,
        keys: RecordBatch,
    ) -> Option<RecordBatch> {
        let patience = PATIENCE + PATIENCE_PER_KEY * u32::try_from(keys.num_rows()).ok()?;
        let mut running = FuturesUnordered::new();
        for step in 0..workers.len().min(WORKERS_ASKED_MAX) {
            running.push(self.workers.look_up(
                &workers[(owner + step) % workers.len()],
                order,
                &keys,
            ));
            while let Ok(Some(answer)) = tokio::time::timeout(patience, running.next()).await {
                match answer {
                    Ok(rows) => return Some(rows),
                    Err(error) => {
                        tracing::debug!(table = self.name, %error, "a worker failed to look up keys");
                    }
                }
            }
        }
        None
    }
}
