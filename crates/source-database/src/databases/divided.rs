//! Divides a copy among the workers of a cluster.
//!
//! The coordinator walks the source's index for the bounds of some ranges, and each worker reads one into a staged file.
//! Together they are one chunk. All rank below the copy's start, so it does not matter when a range is read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{SourceTable, TableCopy};
use tidegate_capture::{
    Address, Chunk, CopyPlan, FIRST_ROWS, RemoteFile, Staged, StagingMemory, chunk_rows,
};
use tidegate_change::numbers::NumberDigits;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::RangeWriter;
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::spec::StreamSpec;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::rows::{Reader, Selection, add_digits};
use crate::spec::{DatabaseSettings, DatabaseSpec};

/// A smaller table is read in less time than it takes to divide it.
const ROWS_MIN: u64 = 5 * FIRST_ROWS as u64;
/// The rows by which the coordinator estimates the width of a row.
const SAMPLE_ROWS: usize = 2_000;
/// The width that is assumed until a row was read.
const ROW_BYTES_ASSUMED: usize = 4 << 10;
/// The width that is assumed at least. A range cannot end early, and its rows may be wider than those before it.
const ROW_BYTES_MIN: usize = 200;
/// The rows that a worker reads before it uploads them, and the memory in which they wait.
const UPLOAD_ROWS: usize = FIRST_ROWS;
const UPLOAD_BYTES: usize = 8 << 20;

/// What a worker is asked to read.
#[derive(Clone, Serialize, Deserialize)]
struct Request {
    /// The pipeline file, which says where the database and its secrets are.
    pipeline: String,
    /// Identifies the server that the stream is read from. A worker's URL may lead to another.
    server: String,
    selection: Selection,
    plan: CopyPlan,
    /// The fields whose digits are counted.
    #[serde(default)]
    numbers: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct Reply {
    rows: usize,
    bytes: u64,
    unrepresentable: BTreeSet<usize>,
    #[serde(default)]
    rounded: BTreeSet<String>,
    #[serde(default)]
    digits: BTreeMap<String, NumberDigits>,
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T> {
    serde_json::from_str(text)
        .map_err(|e| Error::internal("invalid message about a copied range").with_source(e))
}

fn json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value)
        .map_err(|e| Error::internal("failed to describe a copied range").with_source(e))
}

/// Reads a range of a database on a worker. `parse_spec` parses the pipeline file in the request.
pub fn read_range(
    request: String,
    directory: PathBuf,
    output: &mut RangeWriter,
    parse_spec: fn(&str) -> Result<StreamSpec>,
) -> BoxFuture<'_, Result<String>> {
    let reading = async move {
        let mut request: Request = parse(&request)?;
        let spec = parse_spec(&request.pipeline)?;
        let Some(source) = spec.section::<DatabaseSpec>() else {
            return Err(Error::internal("a copy has no database"));
        };
        request.plan.directory = directory;
        request.plan.rows_max = request.plan.rows_max.min(UPLOAD_ROWS);
        request.plan.memory = Some(StagingMemory::new(|| |bytes: usize| bytes < UPLOAD_BYTES));
        let (_, reply) = Box::pin(request.read(&source.address()?, Some(output))).await?;
        json(&reply)
    };
    reading.boxed()
}

impl Request {
    /// Passes the events to `output`, or returns them if there is none.
    async fn read(
        self,
        address: &Address,
        mut output: Option<&mut RangeWriter>,
    ) -> Result<(Vec<Staged>, Reply)> {
        let mut reader = Reader::open(address).await?;
        if reader.server().await? != self.server {
            reader.close().await;
            let message = "the URL leads to another server than the one whose log is read, or that has restarted";
            return Err(Error::new(Code::Unavailable, message));
        }
        let mut reply = Reply::default();
        let mut files = Vec::new();
        let mut scan = reader.select(self.selection, self.plan).await?;
        loop {
            let chunk = scan.next_chunk().await?;
            reply.rows += chunk.rows;
            reply.bytes += chunk.bytes as u64;
            for file in chunk.files {
                reply.unrepresentable.extend(&file.unrepresentable);
                reply.rounded.extend(file.rounded.iter().cloned());
                let Some(output) = &mut output else {
                    files.push(file);
                    continue;
                };
                for events in file.batches() {
                    let events = events?;
                    add_digits(&mut reply.digits, &self.numbers, &events)?;
                    output.write(&events).await?;
                }
            }
            if chunk.is_last {
                scan.finish().close().await;
                return Ok((files, reply));
            }
        }
    }
}

/// The rows of each range in a round of `workers` ranges. The rounds divide the estimated rest of the table evenly, so
/// that the last one keeps all workers busy too.
fn range_rows(rows_max: usize, rows_left: u64, workers: usize) -> usize {
    // A margin keeps a slightly low estimate from adding a round.
    let rows_left = usize::try_from(rows_left.saturating_add(rows_left / 32)).unwrap_or(usize::MAX);
    let per_worker = rows_left.div_ceil(workers);
    if per_worker == 0 {
        return rows_max;
    }
    let rounds = per_worker.div_ceil(rows_max);
    per_worker.div_ceil(rounds).max(FIRST_ROWS).min(rows_max)
}

/// The workers of a pipeline's copies.
#[derive(Clone)]
pub(super) struct Divider {
    host: Host,
    address: Address,
    pipeline: String,
    /// One permit for each connection of a worker.
    connections: Arc<Semaphore>,
}

impl Divider {
    pub(super) fn new(session: &Session, address: &Address) -> Self {
        Self {
            host: session.host.clone(),
            address: address.clone(),
            pipeline: session.spec.json.clone(),
            connections: Arc::new(Semaphore::new(session.spec.copy_connections())),
        }
    }

    /// Waits until another range may be read.
    async fn connection(&self) -> Result<SemaphorePermit<'_>> {
        let permit = self.connections.acquire().await;
        permit.map_err(|e| Error::internal("a copy has no connections").with_source(e))
    }

    /// Starts a divided copy, if that is possible and worth it.
    pub(super) async fn start(
        &self,
        source: &impl SourceTable,
        selection: impl FnOnce() -> Selection,
        plan: &CopyPlan,
    ) -> Result<Option<Box<dyn TableCopy>>> {
        let sink = &self.host.sink;
        if !plan.may_divide || source.rows() < ROWS_MIN || sink.workers() < 2 {
            return Ok(None);
        }
        let mut reader = Reader::open(&self.address).await?;
        if !reader.can_divide() {
            reader.close().await;
            return Ok(None);
        }
        let request = Request {
            pipeline: self.pipeline.clone(),
            server: reader.server().await?,
            selection: selection(),
            plan: plan.clone(),
            numbers: source.layout().numbers.into_keys().collect(),
        };
        Ok(Some(Box::new(DividedCopy {
            reader,
            ranges: Ranges {
                divider: self.clone(),
                source: source.name(),
                request,
                is_local: AtomicBool::new(false),
            },
            estimated_rows: source.rows(),
            row_bytes: ROW_BYTES_ASSUMED,
            turn: 0,
        })))
    }
}

struct DividedCopy {
    /// Finds the bounds.
    reader: Reader,
    ranges: Ranges,
    /// The rows of the whole table.
    estimated_rows: u64,
    /// The average width of the rows that were read last.
    row_bytes: usize,
    /// The number of ranges so far.
    turn: usize,
}

struct Ranges {
    divider: Divider,
    source: String,
    /// For the rest of the table.
    request: Request,
    /// Set once a worker has failed, for example because it cannot reach the database.
    is_local: AtomicBool,
}

impl Ranges {
    /// Reads one range, as a chunk.
    async fn read(&self, turn: usize, plan: CopyPlan) -> Result<(Chunk, Reply)> {
        let _permit = self.divider.connection().await?;
        let (request, mut chunk) = (
            Request {
                plan,
                ..self.request.clone()
            },
            Chunk::default(),
        );
        if !self.is_local.load(Ordering::Relaxed) {
            match self
                .divider
                .host
                .sink
                .copy_range(&self.source, turn, json(&request)?)
                .await
            {
                Ok(Some((file, reply))) => {
                    let reply: Reply = parse(&reply)?;
                    chunk
                        .remote
                        .extend(file.input.is_some().then(|| RemoteFile {
                            handle: Box::new(file),
                            unrepresentable: reply.unrepresentable.clone(),
                            rounded: reply.rounded.clone(),
                            digits: reply.digits.clone(),
                        }));
                    return Ok((chunk, reply));
                }
                Ok(None) => {}
                Err(error) => {
                    self.is_local.store(true, Ordering::Relaxed);
                    tracing::warn!(source = self.source, %error, "a worker failed to read a range; this node reads the rest of the copy");
                }
            }
        }
        let (files, reply) = Box::pin(request.read(&self.divider.address, None)).await?;
        chunk.files = files;
        Ok((chunk, reply))
    }
}

impl DividedCopy {
    /// Reads the first rows for their width only. A round of small ranges would leave small files.
    async fn sample(&mut self) -> Result<()> {
        let mut request = self.ranges.request.clone();
        let cursor = request.plan.cursor.as_ref();
        request.plan.until = self
            .reader
            .key_after(&request.selection, cursor, SAMPLE_ROWS)
            .await?;
        let divider = &self.ranges.divider;
        let permit = divider.connection().await?;
        let (_, reply) = Box::pin(request.read(&divider.address, None)).await?;
        drop(permit);
        self.note_width(reply.rows, reply.bytes);
        Ok(())
    }

    fn note_width(&mut self, rows: usize, bytes: u64) {
        if let Some(width) = bytes.checked_div(rows as u64) {
            self.row_bytes = usize::try_from(width).unwrap_or(usize::MAX);
        }
    }
}

#[async_trait]
impl TableCopy for DividedCopy {
    async fn next_chunk(&mut self) -> Result<Chunk> {
        if self.turn == 0 {
            self.sample().await?;
        }
        let (count, request) = (
            self.ranges.divider.host.sink.workers(),
            &self.ranges.request,
        );
        let copied_rows = request.plan.copied_rows;
        let rows_max = chunk_rows(self.row_bytes.max(ROW_BYTES_MIN), copied_rows)
            .min(request.plan.rows_max / count);
        let rows_left = self.estimated_rows.saturating_sub(copied_rows);
        let rows = range_rows(rows_max.max(1), rows_left, count);
        let (mut all, mut plans) = (Chunk::default(), Vec::new());
        all.cursor.clone_from(&request.plan.cursor);
        while plans.len() < count && !all.is_last {
            let until = self
                .reader
                .key_after(&request.selection, all.cursor.as_ref(), rows)
                .await?;
            all.is_last = until.is_none();
            plans.push(CopyPlan {
                cursor: std::mem::replace(&mut all.cursor, until.clone()),
                until,
                replaces: request.plan.replaces && all.is_last,
                ..request.plan.clone()
            });
        }
        let turns = (self.turn..).zip(plans);
        let mut bytes = 0;
        for (chunk, reply) in
            try_join_all(turns.map(|(turn, plan)| self.ranges.read(turn, plan))).await?
        {
            all.files.extend(chunk.files);
            all.remote.extend(chunk.remote);
            (all.rows, bytes, self.turn) =
                (all.rows + reply.rows, bytes + reply.bytes, self.turn + 1);
        }
        self.note_width(all.rows, bytes);
        self.ranges.request.plan.copied_rows += all.rows as u64;
        self.ranges.request.plan.cursor.clone_from(&all.cursor);
        Ok(all)
    }

    async fn close(self: Box<Self>) {
        self.reader.close().await;
    }
}

#[cfg(test)]
mod tests {
    use super::range_rows;

    #[test]
    fn rounds_divide_the_rest_of_a_table_evenly() {
        assert_eq!(range_rows(500_000, 3_200_000, 8), 412_500);
        assert_eq!(range_rows(400_000, 3_200_000, 8), 206_250);
        assert_eq!(range_rows(500_000, 1_000, 8), 20_000);
        assert_eq!(range_rows(10, 1_000, 8), 10);
        // The estimate was too low.
        assert_eq!(range_rows(500_000, 0, 8), 500_000);
    }
}
