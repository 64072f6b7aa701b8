//! The order in which writers get a table. Only the replicated state decides whether they commit.

mod arrival;
pub(super) mod background;
pub(super) mod context;
pub(super) mod writer;

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tokio::sync::OwnedMutexGuard;

use self::background::Background;
use self::writer::Tickets;
use super::access::locks::TableLocks;
use super::{ClusterAccess, WriterContext};

/// Maximum attempts of one batch before it fails with a conflict.
pub(crate) const TRIES_MAX: u32 = 32;

/// While it is held, this coordinator does not drop the table.
#[derive(Debug)]
pub struct KeptPlace(#[expect(dead_code, reason = "held, not read")] OwnedMutexGuard<()>);

/// Orders the writers of each table. Clones share everything except the context.
#[derive(Clone, Debug)]
pub struct WriterQueue {
    cluster: Arc<ClusterAccess>,
    pub(super) context: WriterContext,
    pub(super) locks: Arc<TableLocks>,
    /// Held by a batch job, which releases the other lock while it works on a branch.
    pub(super) job_locks: Arc<TableLocks>,
    /// Held from before a new table takes its name until it has its first version, or has given up the name.
    pub(super) creation_locks: Arc<TableLocks>,
    pub(super) background: Arc<Background>,
    tickets: Arc<Tickets>,
}

impl WriterQueue {
    pub(crate) fn new(cluster: Arc<ClusterAccess>) -> Self {
        Self {
            cluster,
            context: WriterContext::default(),
            locks: Arc::default(),
            job_locks: Arc::default(),
            creation_locks: Arc::default(),
            background: Arc::default(),
            tickets: Arc::default(),
        }
    }

    /// Keeps the table from being dropped while names are used that tell of no attempt: those of the log.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or what the log says.
    pub fn keep_place<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<KeptPlace>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(table).await?;
            let kept = KeptPlace(self.background.turns(&id).place.lock_owned().await);
            let state = self.cluster.table(&id).await?;
            state
                .require_active()
                .map_err(|refusal| refusal.into_error(table))?;
            Ok(kept)
        })
    }
}
