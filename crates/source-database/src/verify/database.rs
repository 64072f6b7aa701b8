//! The connection of a verification. It lists the database's tables once, and charges every query to the budget.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_capture::{Address, Chunk, CopyPlan, Staged};
use tidegate_change::{Code, Error, Result};
use tidegate_stream::host::{Host, sleep};
use tidegate_stream::spec::{StreamSpec, Target};

use super::budget::Budget;
use crate::rows::{Listed, Reader, Relation};

/// A PostgreSQL session caches every table that it has read, so it is replaced after this many requests.
const REQUESTS_MAX: usize = 1_000;
/// The connection is closed for a longer pause between two comparisons.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// One snapshot of more rows than this holds its lock long enough to delay the database's own work.
pub(super) const SNAPSHOT_ROWS_MAX: u64 = 1_000_000;
/// How often such a read checks whether a schema change waits for it.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Database {
    address: Address,
    /// None while a request has it. A request that fails does not return it.
    reader: Option<Reader>,
    requests: usize,
    received_bytes: Arc<AtomicU64>,
    listed: BTreeMap<String, Listed>,
    /// The budget, with the host whose clock it uses.
    pub(super) pacing: Option<(Host, Budget)>,
    /// How many times each query counts. The check of a repair also pays for that repair, which read the same rows.
    pub(super) cost_factor: u32,
}

impl Database {
    pub(super) fn new(address: Address) -> Self {
        Self {
            address,
            reader: None,
            requests: 0,
            received_bytes: Arc::default(),
            listed: BTreeMap::new(),
            pacing: None,
            cost_factor: 1,
        }
    }

    pub(super) async fn close(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.close().await;
        }
        self.requests = 0;
    }

    /// The bytes that the database has sent since the last call, times the cost factor.
    pub(super) fn take_received_bytes(&self) -> u64 {
        self.received_bytes.swap(0, Ordering::Relaxed) * u64::from(self.cost_factor)
    }

    /// Waits until the budget allows another query.
    pub(super) async fn pause(&mut self) {
        let Some((host, budget)) = &self.pacing else {
            return;
        };
        let pause = budget.pause(host.elapsed());
        if pause > IDLE_MAX {
            self.close().await;
        }
        sleep(pause).await;
    }

    async fn charged<T>(&mut self, request: BoxFuture<'_, T>) -> T {
        let Some((host, budget)) = &mut self.pacing else {
            return request.await;
        };
        let started = host.elapsed();
        let result = request.await;
        let spent = host.elapsed().saturating_sub(started) * self.cost_factor;
        budget.charge(started, started + spent);
        result
    }

    async fn take_reader(&mut self) -> Result<Reader> {
        self.requests += 1;
        if self.requests > REQUESTS_MAX {
            self.close().await;
        }
        if let Some(reader) = self.reader.take() {
            return Ok(reader);
        }
        let address = self.address.clone();
        let mut reader = self.charged(Reader::open(&address).boxed()).await?;
        reader.count_received(Arc::clone(&self.received_bytes));
        Ok(reader)
    }

    /// Reads the list of tables and views again.
    pub(super) async fn list(&mut self) -> Result<&BTreeMap<String, Listed>> {
        let mut reader = self.take_reader().await?;
        let listed = self.charged(reader.list().boxed()).await?.into_iter();
        self.listed = listed.map(|table| (table.source.clone(), table)).collect();
        self.reader = Some(reader);
        Ok(&self.listed)
    }

    /// The current definition of a source table; none if it does not exist.
    pub(super) async fn relation(
        &mut self,
        spec: &StreamSpec,
        source: &str,
        target: &Target,
    ) -> Result<Option<Relation>> {
        if let Some(relation) = self.listed_relation(spec, source, target).await? {
            return Ok(Some(relation));
        }
        // The table may have been created or replaced since the list was read.
        self.list().await?;
        self.listed_relation(spec, source, target).await
    }

    async fn listed_relation(
        &mut self,
        spec: &StreamSpec,
        source: &str,
        target: &Target,
    ) -> Result<Option<Relation>> {
        let Some(listed) = self.listed.get(source).cloned() else {
            return Ok(None);
        };
        let mut reader = self.take_reader().await?;
        let relation = self
            .charged(reader.relation(spec, &listed, target).boxed())
            .await?;
        self.reader = Some(reader);
        Ok(relation)
    }

    /// The result of a query for at most one value.
    pub(super) async fn value(&mut self, sql: &str) -> Result<Option<String>> {
        let mut reader = self.take_reader().await?;
        let mut row = self.charged(reader.last_row(sql).boxed()).await?;
        self.reader = Some(reader);
        Ok(row.pop().flatten())
    }

    /// See [`Reader::position`].
    pub(super) async fn position(&mut self, is_polled: bool, reached: Option<i64>) -> Result<i64> {
        let mut reader = self.take_reader().await?;
        let position = self
            .charged(reader.position(is_polled, reached).boxed())
            .await?;
        self.reader = Some(reader);
        Ok(position)
    }

    /// See [`Reader::key_after`]. Also none if the connection cannot read every key.
    pub(super) async fn key_after(
        &mut self,
        relation: &Relation,
        key: Option<&Vec<String>>,
        rows: u64,
    ) -> Result<Option<Vec<String>>> {
        let mut reader = self.take_reader().await?;
        let mut found = None;
        if reader.can_divide() {
            let selection = relation.selection();
            found = self
                .charged(reader.key_after(&selection, key, rows as usize).boxed())
                .await?;
        }
        self.reader = Some(reader);
        Ok(found)
    }

    /// The number of rows that meet a plan's filter.
    pub(super) async fn count(&mut self, relation: &Relation, plan: &CopyPlan) -> Result<usize> {
        let text = self.value(&relation.count_query(plan)).await?;
        text.and_then(|text| text.parse().ok())
            .ok_or_else(|| Error::internal("a count returned no number"))
    }

    /// Reads the rows of a plan into files.
    ///
    /// The copy used the same key ranges, so both would skip the same rows. If the ranges return fewer rows than the
    /// table has both before and afterwards, it is read again in one query, which does not depend on any order.
    pub(super) async fn export(
        &mut self,
        relation: &Relation,
        mut plan: CopyPlan,
    ) -> Result<Vec<Staged>> {
        // A count would include the rows outside the plan's keys.
        if !plan.is_exact && plan.cursor.is_none() && plan.until.is_none() {
            let before = self.count(relation, &plan).await?;
            let read = self.read(relation, plan.clone(), ReadExtent::All).await?;
            if read.rows >= before || read.rows >= self.count(relation, &plan).await? {
                return Ok(read.files);
            }
            plan.is_exact = true;
        }
        if !plan.is_exact || relation.has_ranges || relation.rows <= SNAPSHOT_ROWS_MAX {
            return Ok(self.read(relation, plan, ReadExtent::All).await?.files);
        }

        // Dropping the read closes its connection, which releases the lock.
        let address = self.address.clone();
        tokio::select! {
            read = Box::pin(self.read(relation, plan, ReadExtent::All)) => Ok(read?.files),
            Err(error) = Box::pin(watch_locks(&address, relation)) => Err(error),
        }
    }

    /// Reads the first chunk of a plan into files.
    pub(super) async fn sample(
        &mut self,
        relation: &Relation,
        plan: CopyPlan,
    ) -> Result<Vec<Staged>> {
        let read = self.read(relation, plan, ReadExtent::FirstChunk).await?;
        Ok(read.files)
    }

    async fn read(
        &mut self,
        relation: &Relation,
        plan: CopyPlan,
        extent: ReadExtent,
    ) -> Result<Chunk> {
        let is_one_transaction = plan.is_exact;
        let reader = self.take_reader().await?;
        let mut scan = self.charged(reader.scan(relation, plan).boxed()).await?;
        let mut read = Chunk::default();
        loop {
            let chunk = self.charged(scan.next_chunk().boxed()).await?;
            read.files.extend(chunk.files);
            read.rows += chunk.rows;
            if chunk.is_last || extent == ReadExtent::FirstChunk {
                // Dropping the connection ends a query that has more rows.
                self.reader = (chunk.is_last || !is_one_transaction).then(|| scan.finish());
                return Ok(read);
            }
            // A pause within a transaction would hold its lock.
            if !is_one_transaction {
                self.pause().await;
            }
        }
    }
}

/// Fails as soon as a schema change waits for a lock on a relation.
async fn watch_locks(address: &Address, relation: &Relation) -> Result<Infallible> {
    sleep(LOCK_CHECK_INTERVAL).await;
    let mut reader = Reader::open(address).await?;
    while !reader.is_awaited(relation).await? {
        sleep(LOCK_CHECK_INTERVAL).await;
    }
    reader.close().await;
    Err(Error::new(
        Code::Unavailable,
        "its read was cancelled, because it blocked a schema change",
    ))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadExtent {
    All,
    FirstChunk,
}
