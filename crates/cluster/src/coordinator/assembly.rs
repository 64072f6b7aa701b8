//! Connects the parts of a coordinator. A part holds only the parts that it calls, so they cannot form a cycle.

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;

use super::batch::batch_ids::BatchIdArchive;
use super::commit::attempt::Committer;
use super::{
    ClusterAccess, Compactor, Coordinator, CoordinatorOptions, CoordinatorParts, FileCollector,
    JobRegistry, PrivacyCommits, Publisher, Reconciler, Recovery, Retention, TableDefinitions,
    TableNotes, WriterContext, WriterQueue,
};

impl Coordinator {
    /// A coordinator with a new epoch, which kills an older one of the same node.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub fn start(
        parts: CoordinatorParts,
        options: CoordinatorOptions,
    ) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let coordinator = Self::new(parts, options);
            coordinator.cluster.epoch().await?;
            Ok(coordinator)
        })
    }

    /// A coordinator that asks for its epoch when it first needs one: the log need not have a leader yet.
    #[must_use]
    pub fn new(parts: CoordinatorParts, options: CoordinatorOptions) -> Self {
        let cluster = Arc::new(ClusterAccess::new(parts, options));
        let publisher = Arc::new(Publisher::new(Arc::clone(&cluster)));
        let batch_ids = Arc::new(BatchIdArchive::new(Arc::clone(&cluster)));
        let writers = Arc::new(WriterQueue::new(Arc::clone(&cluster)));
        Self::assemble(cluster, publisher, batch_ids, writers)
    }

    /// Returns a handle that writes with another context. It shares this coordinator's epoch, locks and caches.
    #[must_use]
    pub fn with_context(&self, context: WriterContext) -> Self {
        let mut writers = WriterQueue::clone(&self.writers);
        writers.context = context;
        Self::assemble(
            Arc::clone(&self.cluster),
            Arc::clone(&self.publisher),
            Arc::clone(&self.batch_ids),
            Arc::new(writers),
        )
    }

    /// The context with which this handle writes.
    #[must_use]
    pub fn context(&self) -> &WriterContext {
        &self.writers.context
    }

    /// Builds the stateless parts on the four that have state.
    fn assemble(
        cluster: Arc<ClusterAccess>,
        publisher: Arc<Publisher>,
        batch_ids: Arc<BatchIdArchive>,
        writers: Arc<WriterQueue>,
    ) -> Self {
        let jobs = Arc::new(JobRegistry {
            cluster: Arc::clone(&cluster),
        });
        let collector = Arc::new(FileCollector {
            cluster: Arc::clone(&cluster),
        });
        let committer = Arc::new(Committer {
            cluster: Arc::clone(&cluster),
            publisher: Arc::clone(&publisher),
            collector: Arc::clone(&collector),
            writers: Arc::clone(&writers),
        });
        let reconciler = Arc::new(Reconciler {
            cluster: Arc::clone(&cluster),
            publisher: Arc::clone(&publisher),
            writers: Arc::clone(&writers),
            committer: Arc::clone(&committer),
        });
        let definitions = Arc::new(TableDefinitions {
            cluster: Arc::clone(&cluster),
            publisher: Arc::clone(&publisher),
            collector: Arc::clone(&collector),
            writers: Arc::clone(&writers),
            committer: Arc::clone(&committer),
            reconciler: Arc::clone(&reconciler),
        });
        let recovery = Arc::new(Recovery {
            cluster: Arc::clone(&cluster),
            publisher: Arc::clone(&publisher),
            collector: Arc::clone(&collector),
            writers: Arc::clone(&writers),
            reconciler: Arc::clone(&reconciler),
            definitions: Arc::clone(&definitions),
        });
        let compactor = Arc::new(Compactor {
            cluster: Arc::clone(&cluster),
            publisher: Arc::clone(&publisher),
            collector: Arc::clone(&collector),
            writers: Arc::clone(&writers),
            committer: Arc::clone(&committer),
            reconciler: Arc::clone(&reconciler),
        });
        let retention = Arc::new(Retention {
            cluster: Arc::clone(&cluster),
            publisher: Arc::clone(&publisher),
            collector: Arc::clone(&collector),
            writers: Arc::clone(&writers),
            committer: Arc::clone(&committer),
            reconciler: Arc::clone(&reconciler),
        });
        let notes = Arc::new(TableNotes {
            cluster: Arc::clone(&cluster),
            committer: Arc::clone(&committer),
            reconciler: Arc::clone(&reconciler),
        });
        let privacy = Arc::new(PrivacyCommits {
            cluster: Arc::clone(&cluster),
            writers: Arc::clone(&writers),
            committer: Arc::clone(&committer),
            reconciler: Arc::clone(&reconciler),
            definitions: Arc::clone(&definitions),
            retention: Arc::clone(&retention),
        });
        Self {
            cluster,
            jobs,
            publisher,
            collector,
            batch_ids,
            writers,
            committer,
            reconciler,
            definitions,
            recovery,
            compactor,
            retention,
            notes,
            privacy,
        }
    }
}
