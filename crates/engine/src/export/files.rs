//! Produces the files of an export, on the workers of a cluster or in this process.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use tidegate_apply::job::{self, ExportPiece, ExportStaging, ExportWork, export_schema};
use tidegate_apply::{JobTable, Limits, OpenIndexes};
use tidegate_change::{AttemptId, Code, Error, Result, TableVersion, WriterId};
use tidegate_cluster::{JobKind, JobSize, with_pool};
use tidegate_query::Rows;
use tidegate_rpc::flight::ExportRequest;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::embedded::OpenOptions;
use crate::reader::Reader;
use crate::reader::description::resolved_spec;

/// Pieces of files that wait for the caller.
const PIECES_AHEAD: usize = 4;

/// The files of an export, in order.
pub type ExportPieces = BoxStream<'static, Result<ExportPiece>>;

impl Reader {
    /// The files of an export, as the rows of an [`ExportTicket`](tidegate_rpc::flight::ExportTicket). Dropping them
    /// cancels the job.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `EXPIRED`, or a version without columns; failures of reading come with the rows.
    pub fn export_files<'a>(
        &'a self,
        request: ExportRequest,
        options: &'a OpenOptions,
        limits: Limits,
    ) -> BoxFuture<'a, Result<Rows>> {
        Box::pin(async move {
            let pieces = self.export_pieces(request, options, limits, None).await?;
            let rows = pieces.map(|piece| match piece? {
                ExportPiece::Bytes(rows) => Ok(rows),
                ExportPiece::Staged(_) => Err(Error::internal(
                    "a worker wrote a file that it should have sent",
                )),
            });
            Ok(Rows::new(export_schema(), rows))
        })
    }

    /// Like [`Self::export_files`]. With `staging`, the workers that can reach the export write their files themselves.
    ///
    /// # Errors
    /// As [`Self::export_files`].
    pub fn export_pieces<'a>(
        &'a self,
        request: ExportRequest,
        options: &'a OpenOptions,
        limits: Limits,
        staging: Option<ExportStaging>,
    ) -> BoxFuture<'a, Result<ExportPieces>> {
        Box::pin(async move {
            let (name, version) = (request.table, TableVersion(request.version));
            let snapshot = Arc::new(self.readable_snapshot(&name, Some(version)).await?);
            if snapshot.schema().arrow().fields().is_empty() {
                let message = format!("table {name}: version {version} has no columns yet");
                return Err(Error::new(Code::InvalidArgument, message));
            }
            let table = JobTable {
                root: self.root(&name)?,
                location: self.location(&name)?,
                resolved: resolved_spec(&name, &snapshot)?,
                snapshot,
                // It names only temporary files.
                attempt: AttemptId {
                    writer: WriterId(0),
                    index: options.random.next_u64(),
                },
                now_ms: 0,
                sources: Vec::new(),
                indexes: OpenIndexes::default(),
            };
            let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
            let (mut running, workers) = (JoinSet::new(), Arc::clone(&options.workers));
            running.spawn(async move {
                let sizes = table
                    .snapshot
                    .files
                    .iter()
                    .map(|file| file.size.unsigned_abs());
                let size = JobSize {
                    table: &name,
                    bytes: sizes.sum(),
                    kind: JobKind::Background,
                };
                let work = ExportWork {
                    table,
                    limits,
                    caller_bytes: request.memory_bytes,
                    staging,
                };
                let run = |pool| job::export(&work, pool, &sender);
                let ended = with_pool(&*workers, size, run).await;
                ended.map_err(|e| e.context(format!("table {name}")))
            });
            Ok(items_of_task(pieces, running))
        })
    }
}

/// The rows that a task sends, followed by its failure if it has one. Dropping them stops the task.
pub fn rows_of_task(
    schema: SchemaRef,
    rows: mpsc::Receiver<RecordBatch>,
    running: JoinSet<Result<()>>,
) -> Rows {
    Rows::new(schema, items_of_task(rows, running))
}

fn items_of_task<T: Send + 'static>(
    items: mpsc::Receiver<T>,
    mut running: JoinSet<Result<()>>,
) -> BoxStream<'static, Result<T>> {
    // The channel also closes if the task panics, which must not look like the end of the rows.
    let failure = async move {
        match running.join_next().await? {
            Ok(ended) => ended.err(),
            Err(error) => Some(Error::internal("an export failed").with_source(error)),
        }
    };
    let failure = failure
        .map(|error| stream::iter(error.map(Err)))
        .flatten_stream();
    ReceiverStream::new(items).map(Ok).chain(failure).boxed()
}
