//! The process that runs pipelines: its tables, its clock and its SQL engine.

mod foreground;
mod lineage;
mod views;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tempfile::TempDir;
use tidegate_apply::SourceFile;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::format::Feature;
pub use tidegate_engine::lineage::FLOW_PREFIX;
use tidegate_engine::memory::{ReadBuffer, StagingTurn};
use tidegate_engine::statements::ViewCounts;
use tidegate_engine::{HostNode, OwnerFile, Reader, Sink, TableEngine};
use tidegate_query::Rows;

pub use foreground::Foreground;
pub use lineage::{FeedRange, Lookups, record_inputs, record_transform};
pub use views::{PendingViews, ViewReport, Views};

/// Evaluates the `transform` of a table entry.
#[async_trait]
pub trait Transformer: Debug + Send + Sync {
    /// Runs a query in which the relation `source` is one batch of input. Its views count in `view_counts`.
    /// `target` is the table that receives the result, unless that is a database's mirror.
    async fn transform(
        &self,
        host: &Host,
        sql: &str,
        input: TransformInput,
        target: Option<String>,
        view_counts: ViewCounts,
    ) -> Result<Rows>;

    /// Brings the tables that a query joins up to date, if that is its pipeline's job. This can commit and wait.
    fn prepare(&self, host: &Host, sql: &str) -> BoxFuture<'static, Result<()>>;

    /// Adds the warnings about a batch of files that a SQL flow applies without a transform.
    fn inspect(&self, reader: Reader, batch: DirectBatch) -> BoxFuture<'static, Result<()>>;

    /// The same engine's materialized views, if pipelines are to update them.
    fn views(&self) -> Option<&dyn Views> {
        None
    }
}

/// Files that a table decodes itself.
#[derive(Debug)]
pub struct DirectBatch {
    pub pipeline: String,
    pub table: String,
    pub files: Vec<SourceFile>,
    /// Receives the warnings.
    pub view_counts: ViewCounts,
}

/// One batch of input to a transform.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a batch has only one input")]
pub enum TransformInput {
    /// A change feed, with `_change_type`, `_commit_version` and `_commit_timestamp`. That of a table in this lake
    /// has a range.
    Rows(Rows, Option<FeedRange>),
    /// Undecoded flat records, on this machine.
    Files(Vec<SourceFile>),
    /// Rows with the column [`ROW_NUMBER`], which each row of the result keeps.
    Numbered(Rows),
}

/// The last column of a transform's input and result, which the query does not see. It tells which input row a row comes from.
pub const ROW_NUMBER: &str = tidegate_change::hidden::ORDER;

/// Where pipelines run.
#[derive(Clone, Debug)]
pub struct Host {
    pub sink: Sink,
    /// Whether status is also written to files, for commands that cannot open the locked directory.
    pub is_embedded: bool,
    pub foreground: Option<Arc<Foreground>>,
    /// Each run has its own.
    pub pending_views: PendingViews,
    /// Each run has its own.
    pub lookups: Lookups,
    transformer: Option<Arc<dyn Transformer>>,
}

impl Host {
    /// A local data directory.
    #[must_use]
    pub fn embedded(embedded: Arc<TableEngine>) -> Self {
        Self {
            sink: Sink::embedded(embedded),
            is_embedded: true,
            pending_views: PendingViews::default(),
            lookups: Lookups::default(),
            foreground: None,
            transformer: None,
        }
    }

    /// A node. Paths are confined to its configured sources, unless a command hosts it.
    #[must_use]
    pub fn node(node: &dyn HostNode) -> Self {
        if node.is_hosted() {
            return Self::embedded(Arc::clone(node.embedded()));
        }
        Self {
            sink: Sink::node(node),
            is_embedded: false,
            pending_views: PendingViews::default(),
            lookups: Lookups::default(),
            foreground: None,
            transformer: None,
        }
    }

    /// Enables `transform`.
    #[must_use]
    pub fn with_transformer(mut self, transformer: Arc<dyn Transformer>) -> Self {
        self.transformer = Some(transformer);
        self
    }

    pub fn views(&self) -> Option<&dyn Views> {
        self.transformer.as_ref()?.views()
    }

    /// Call it after the input of a batch is chosen, and before taking a staging turn, which other pipelines wait for.
    pub async fn prepare_transform(&self, sql: &str) -> Result<()> {
        match &self.transformer {
            Some(transformer) => transformer.prepare(self, sql).await,
            None => Ok(()),
        }
    }

    pub(crate) async fn inspect(&self, batch: DirectBatch) -> Result<()> {
        match &self.transformer {
            Some(transformer) => {
                transformer
                    .inspect(self.sink.tables().reader(), batch)
                    .await
            }
            None => Ok(()),
        }
    }

    pub async fn transform(
        &self,
        sql: &str,
        input: TransformInput,
        target: Option<&str>,
        view_counts: &ViewCounts,
    ) -> Result<Rows> {
        let Some(transformer) = &self.transformer else {
            return Err(Error::new(
                Code::Unsupported,
                "transform: no SQL engine is configured",
            ));
        };
        let needs_numbers = self.keeps_order() || matches!(input, TransformInput::Numbered(_));
        let (target, counts) = (target.map(str::to_owned), view_counts.clone());
        let rows = transformer
            .transform(self, sql, input, target, counts)
            .await?;
        if needs_numbers {
            Ok(rows)
        } else {
            without_numbers(rows)
        }
    }

    /// Whether every node knows ledgers of files and [`ROW_NUMBER`], which protocol 13 added.
    pub fn keeps_order(&self) -> bool {
        Feature::RERUNS.is_in(self.sink.tables().member().protocol())
    }

    /// The record that tells the lake from a copy of it.
    pub fn owner_file(&self) -> OwnerFile<'_> {
        OwnerFile::new(self.sink.tables().lake(), &self.sink.local_state())
    }

    pub fn now_ms(&self) -> i64 {
        self.sink.options().clock.now_ms()
    }

    /// Time on a monotonic clock.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.sink.options().clock.monotonic_ns())
    }

    /// An empty buffer for the undecoded records of one batch.
    pub fn read_buffer(&self) -> ReadBuffer {
        self.sink.tables().memory().read_buffer()
    }

    /// How many bytes a source's client may prefetch, and the reservation to keep while it is open.
    pub fn prefetch(&self) -> (usize, ReadBuffer) {
        let readers = self.sink.local_state().pipelines.len();
        self.sink.tables().memory().prefetch(readers)
    }

    /// Waits until a source may be decoded into staged files. Release the turn before committing.
    pub async fn staging_turn(&self) -> Result<StagingTurn> {
        self.sink.tables().memory().staging_turn().await
    }

    /// A temporary directory for one batch.
    pub fn scratch(&self) -> Result<TempDir> {
        let parent = self.sink.scratch();
        std::fs::create_dir_all(&parent)
            .and_then(|()| TempDir::with_prefix_in("pipeline-", &parent))
            .map_err(|e| Error::io(parent.display(), e))
    }
}

/// The rows without [`ROW_NUMBER`].
pub fn without_numbers(rows: Rows) -> Result<Rows> {
    let names = rows
        .schema()
        .fields()
        .iter()
        .map(|field| field.name().clone());
    let kept = Vec::from_iter(names.filter(|name| name != ROW_NUMBER));
    if kept.len() == rows.schema().fields().len() {
        Ok(rows)
    } else {
        rows.select(&kept)
    }
}

/// Starts blocking work now; the future yields its result.
pub fn blocking<T, F>(work: F) -> impl Future<Output = Result<T>> + Send
where
    T: Send + 'static,
    F: FnOnce() -> Result<T> + Send + 'static,
{
    let span = tracing::Span::current();
    let task = tokio::task::spawn_blocking(move || span.in_scope(work));
    async {
        task.await
            .map_err(|e| Error::internal("a source reader panicked").with_source(e))?
    }
}

#[expect(clippy::disallowed_methods, reason = "this is where pipelines wait")]
pub async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// The delay after a number of consecutive failures: 1 s, doubling up to 16 s.
pub fn backoff(failures: u32) -> Duration {
    Duration::from_secs(1 << failures.saturating_sub(1).min(4))
}
