//! The three ways to read a polled table. Each runs in the background, and sends files of events.
//!
//! The sequence of an event is the number of its read, not the watermark column, so the latest read wins.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;
use arrow::row::{RowConverter, SortField};
use futures::TryStreamExt;
use tidegate_capture::{Address, CopyPlan, Lsn, Staged, StagedWriter};
use tidegate_change::{Error, Result};
use tidegate_stream::host::Host;
use tidegate_stream::staging::failed;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc};

use super::Source;
use super::counts::{self, Count};
use crate::progress::polled::Watermark;
use crate::rows::{Clock, Reader, events};

const CONNECTIONS_MAX: usize = 4;
/// Reads of whole tables leave the other connections to polls.
const FULL_READS_MAX: usize = 2;
/// A poll remembers this many rows, at 8 bytes each. The next poll applies any others again, which changes nothing.
const DIGESTS_MAX: usize = 1 << 19;

/// The connections that all reads of a pipeline share.
pub(super) struct Pool {
    address: Address,
    idle: Mutex<Vec<Reader>>,
    connections: Semaphore,
    full_reads: Semaphore,
    /// Signals that a read has sent something.
    pub(super) has_result: Notify,
}

/// What a read found.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) files: Vec<Staged>,
    /// Where polls continue, if the read decides that.
    pub(super) watermark: Option<Watermark>,
    pub(super) needs_comparison: bool,
    /// Of a poll that counted the source's rows.
    pub(super) count: Option<Count>,
    /// Of a poll: the digests of its rows, sorted.
    pub(super) digests: Vec<u64>,
    /// Of a copy that continues: the last key so far.
    pub(super) cursor: Option<Vec<String>>,
    pub(super) rows: u64,
    /// Whether the files replace the table's definition and rows.
    pub(super) replaces: bool,
}

impl Outcome {
    pub(super) fn has_events(&self) -> bool {
        self.replaces || !self.files.is_empty()
    }
}

pub(super) enum Kind {
    /// Loads a new table in key ranges, after this key.
    Copy(Option<Vec<String>>),
    /// Reads the rows from the watermark on, except those with these digests.
    Poll(Vec<u64>),
    /// Compares all rows with the table.
    Comparison,
    /// Reads all rows for a table whose columns or key changed.
    Replacement,
}

pub(super) struct Read {
    pub(super) host: Host,
    pub(super) pool: Arc<Pool>,
    pub(super) table: String,
    pub(super) source: Arc<Source>,
    /// None before the first read.
    pub(super) watermark: Option<Watermark>,
    /// From before the read.
    pub(super) clock: Clock,
    /// Whether a poll also counts the source's rows.
    pub(super) counts: bool,
    /// The first two members of the events' sequence.
    pub(super) epoch: i64,
    pub(super) number: i64,
    pub(super) rows_max: usize,
    pub(super) directory: PathBuf,
}

async fn acquire(semaphore: &Semaphore) -> Result<SemaphorePermit<'_>> {
    let permit = semaphore.acquire().await;
    permit.map_err(|e| Error::internal("the connection pool is closed").with_source(e))
}

impl Pool {
    pub(super) fn new(address: Address) -> Self {
        Self {
            address,
            idle: Mutex::default(),
            connections: Semaphore::new(CONNECTIONS_MAX),
            full_reads: Semaphore::new(FULL_READS_MAX),
            has_result: Notify::new(),
        }
    }

    /// A connection that is not given back is closed.
    pub(super) async fn take(&self) -> Result<(Reader, SemaphorePermit<'_>)> {
        let permit = acquire(&self.connections).await?;
        if let Some(mut reader) = self.take_idle()
            && reader.integers::<1>("SELECT 1").await.is_ok()
        {
            return Ok((reader, permit));
        }
        Ok((Reader::open(&self.address).await?, permit))
    }

    pub(super) fn take_idle(&self) -> Option<Reader> {
        self.idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .pop()
    }

    pub(super) fn give_back(&self, reader: Reader) {
        self.idle
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(reader);
    }
}

impl Read {
    pub(super) async fn run(self, kind: Kind, results: mpsc::Sender<Result<Outcome>>) {
        let last = async {
            if let Kind::Poll(known) = &kind {
                return self.poll(known).await;
            }
            let _turn = acquire(&self.pool.full_reads).await?;
            match kind {
                Kind::Copy(cursor) => self.copy(cursor, &results).await,
                Kind::Replacement => Box::pin(self.replace()).await,
                _ => Box::pin(self.compare()).await,
            }
        };
        self.send(Box::pin(last).await, &results).await;
    }

    async fn send(&self, outcome: Result<Outcome>, results: &mpsc::Sender<Result<Outcome>>) {
        // Without a receiver, this task is being cancelled.
        if results.send(outcome).await.is_ok() {
            self.pool.has_result.notify_one();
        }
    }

    pub(super) fn plan(&self) -> CopyPlan {
        CopyPlan {
            epoch: self.epoch,
            // Rows rank one below the start.
            start: Lsn(self.number + 1),
            time_micros: self.clock.now,
            is_exact: !self.source.relation.has_ranges,
            rows_max: self.rows_max,
            directory: self.directory.clone(),
            ..CopyPlan::default()
        }
    }

    /// The watermark that precedes a first read of all rows.
    pub(super) async fn first_watermark(&self, reader: &mut Reader) -> Result<Option<Watermark>> {
        let Some(column) = self
            .source
            .column
            .as_ref()
            .filter(|_| self.watermark.is_none())
        else {
            return Ok(None);
        };
        let maximum = column.maximum(reader, &self.clock).await?;
        Ok(Some(Watermark::start(column, &self.clock, maximum)))
    }

    pub(super) async fn transformed(
        &self,
        files: Vec<Staged>,
        deletes_filtered: bool,
    ) -> Result<Vec<Staged>> {
        let Some(transform) = &self.source.transform else {
            return Ok(files);
        };
        let mut output = Vec::new();
        for file in files {
            output.extend(
                transform
                    .apply(&file, deletes_filtered, &self.directory)
                    .await?,
            );
        }
        Ok(output)
    }

    /// Sends each chunk but the last, which it returns.
    async fn copy(
        &self,
        cursor: Option<Vec<String>>,
        results: &mpsc::Sender<Result<Outcome>>,
    ) -> Result<Outcome> {
        let (mut reader, _permit) = self.pool.take().await?;
        let watermark = self.first_watermark(&mut reader).await?;
        let plan = CopyPlan {
            cursor,
            ..self.plan()
        };
        let mut scan = reader.scan(&self.source.relation, plan).await?;
        loop {
            let chunk = scan.next_chunk().await?;
            let outcome = Outcome {
                files: self.transformed(chunk.files, false).await?,
                watermark,
                cursor: chunk.cursor.filter(|_| !chunk.is_last),
                rows: chunk.rows as u64,
                ..Outcome::default()
            };
            if chunk.is_last {
                self.pool.give_back(scan.finish());
                return Ok(outcome);
            }
            self.send(Ok(outcome), results).await;
        }
    }

    /// One statement reads all rows, so there are no pages that ties could straddle.
    async fn poll(&self, known: &[u64]) -> Result<Outcome> {
        let state = self.source.column.as_ref().zip(self.watermark);
        let (column, mut watermark) =
            state.ok_or_else(|| Error::internal("a poll has no watermark"))?;
        let (mut reader, _permit) = self.pool.take().await?;
        let maximum = column.maximum(&mut reader, &self.clock).await?;
        let plan = CopyPlan {
            is_exact: true,
            filter: Some(column.condition(&watermark)),
            ..self.plan()
        };
        let (mut reader, files) = reader
            .scan(&self.source.relation, plan)
            .await?
            .export()
            .await?;
        let began = self.host.elapsed();
        let counted = match self.counts {
            true => Some(column.count(&mut reader, &watermark).await),
            false => None,
        };
        let duration = self.host.elapsed().saturating_sub(began);
        self.pool.give_back(reader);
        let (file, digests, polled) = self.without_known(files, known).await?;
        let count = counted.map(|counted| Count {
            expected: counted.map(|[total, recent]| counts::expected(polled, total, recent)),
            duration,
        });
        Ok(Outcome {
            files: self.transformed(Vec::from_iter(file), true).await?,
            needs_comparison: watermark.advance(column, &self.clock, maximum),
            watermark: Some(watermark),
            count,
            digests,
            ..Outcome::default()
        })
    }

    /// The rows that the previous poll did not return as they are now, and the digests and number of all.
    async fn without_known(
        &self,
        files: Vec<Staged>,
        known: &[u64],
    ) -> Result<(Option<Staged>, Vec<u64>, u64)> {
        let fields = &self.source.relation.layout.fields;
        let types = fields
            .iter()
            .map(|own| SortField::new(own.data_type().clone()));
        let converter = RowConverter::new(types.collect()).map_err(failed)?;
        let (mut output, mut digests) = (StagedWriter::new(&self.directory), Vec::new());
        let (mut batches, mut count) = (events::read_all(Arc::new(files)), 0);
        while let Some(batch) = batches.try_next().await? {
            count += batch.num_rows() as u64;
            let rows = converter
                .convert_columns(&batch.columns()[..fields.len()])
                .map_err(failed)?;
            let own: Vec<_> = rows
                .iter()
                .map(|row| xxhash_rust::xxh3::xxh3_64(row.data()))
                .collect();
            let is_new: Vec<_> = own
                .iter()
                .map(|digest| known.binary_search(digest).is_err())
                .collect();
            output.write(
                &filter_record_batch(&batch, &BooleanArray::from(is_new)).map_err(failed)?,
            )?;
            digests.extend(own.into_iter().take(DIGESTS_MAX - digests.len()));
            tokio::task::yield_now().await;
        }
        digests.sort_unstable();
        Ok((output.finish()?, digests, count))
    }
}
