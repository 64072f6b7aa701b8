//! Create, alter and drop: commits of kind `Schema`, and the catalog.

pub(super) mod removal;
mod reshape;

use std::future::ready;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use object_store::ObjectStore;
use tidegate_apply::{InheritedKeys, Reshape, keep_record_identity};
use tidegate_change::spec::{ResolvedSpec, TableSpec, alter};
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::actions::Action;
use tidegate_delta::{DeltaLog, TableDefinition, names};
use tokio::sync::OwnedMutexGuard;

use super::access::hold::Hold;
use super::access::right::LOSSES_MAX;
use super::commit::attempt::Committer;
use super::notes::warnings;
use super::{ClusterAccess, FileCollector, Publisher, Reconciler, WriterQueue};
use crate::coordinator::log::presence::is_replaced;
use crate::coordinator::log::resolved_spec;
use crate::metadata::{
    CreateTable, DropStage, DropTable, Entry, Refusal, State, TableId, TableState, TableStatus,
};

/// Starts the name of every private table in which a view keeps its state.
pub const STATE_PREFIX: &str = "_view_state.";

/// Computes a table's next spec from its current one. After a lost response, the current one may be its own result.
pub type DeriveSpec<'a> = dyn Fn(&ResolvedSpec) -> Result<TableSpec> + Sync + 'a;

/// A table that is being created. If this is dropped before the table has a version, the table loses its name.
#[derive(Debug)]
pub struct UnbornTable {
    /// Its id.
    pub id: TableId,
    _creation: OwnedMutexGuard<()>,
}

/// Creates, alters and drops tables.
#[derive(Debug)]
pub struct TableDefinitions {
    pub(super) cluster: Arc<ClusterAccess>,
    pub(super) publisher: Arc<Publisher>,
    pub(super) collector: Arc<FileCollector>,
    pub(super) writers: Arc<WriterQueue>,
    pub(super) committer: Arc<Committer>,
    pub(super) reconciler: Arc<Reconciler>,
}

impl TableDefinitions {
    /// Creates a table at a location, which must be empty; its version 0 holds the declared columns.
    ///
    /// # Errors
    /// `TABLE_EXISTS`, `INVALID_LOCATION`, what is wrong with the spec, or what the store says.
    pub fn create<'a>(
        &'a self,
        spec: TableSpec,
        location: &'a str,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        self.create_with(spec, location, None)
    }

    /// Like [`Self::create`], for a table that has erased keys from its first version on.
    ///
    /// # Errors
    /// Those of [`Self::create`].
    pub fn create_with<'a>(
        &'a self,
        spec: TableSpec,
        location: &'a str,
        keys: Option<&'a InheritedKeys>,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            self.check_free(&spec, location).await?;
            let unborn = self.begin_creation().await;
            let id = &unborn.id;
            let lock = self.writers.locks.of(id);
            let _working = lock.lock().await;
            let actions = self.register(id, &spec, location).await?;
            let committed = self.commit_first(id, actions, keys).await;
            if let Ok(Some(version)) = committed {
                return Ok(version);
            }
            self.cancel_reservation(id).await?;
            Err(committed.err().unwrap_or_else(|| {
                let name = &spec.name;
                let message = format!("table {name}: another writer created a table at {location}");
                Error::new(Code::TableExists, message)
            }))
        })
    }

    /// Takes the name and the location of a table whose version 0 is a batch that defines it. Readers do not see the
    /// table until then.
    ///
    /// # Errors
    /// Those of [`Self::create`].
    pub fn reserve<'a>(
        &'a self,
        spec: &'a TableSpec,
        location: &'a str,
    ) -> BoxFuture<'a, Result<UnbornTable>> {
        Box::pin(async move {
            self.check_free(spec, location).await?;
            let unborn = self.begin_creation().await;
            self.register(&unborn.id, spec, location).await?;
            Ok(unborn)
        })
    }

    async fn begin_creation(&self) -> UnbornTable {
        let id = self.new_table_id();
        let _creation = self.writers.creation_locks.of(&id).lock_owned().await;
        UnbornTable { id, _creation }
    }

    /// Frees the names of the tables that this coordinator has stopped creating, for example because their client went away.
    ///
    /// A failure is only logged, because the next call tries again.
    pub fn forget_abandoned_tables(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(epoch) = *self.cluster.right.0.lock().await else {
                return;
            };
            let state = self.cluster.known_state();
            for (id, table) in &state.tables {
                if table.head.is_none()
                    && table.owner == Some(epoch)
                    && let Ok(_creation) = self.writers.creation_locks.of(id).try_lock_owned()
                    && let Err(error) = self.cancel_reservation(id).await
                    && error.code() != Code::TableNotFound
                {
                    tracing::warn!(table = table.name, %error, "failed to remove a table that was not created");
                }
            }
        })
    }

    /// Forgets a reserved table, unless it has or may get a version.
    ///
    /// # Errors
    /// When the metadata cannot be read or written, or a storage error.
    pub fn cancel_reservation<'a>(&'a self, id: &'a TableId) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let table = self.cluster.table(id).await?;
            if table.pending.is_none() && table.head.is_none() {
                self.forget_unborn(id, &table).await?;
            }
            Ok(())
        })
    }

    async fn check_free(&self, spec: &TableSpec, location: &str) -> Result<()> {
        spec.validate()?;
        self.forget_abandoned_tables().await;
        let name = &spec.name;
        let state = self.cluster.state().await?;
        if state.names.contains_key(name) {
            return Err(Refusal::TableExists.into_error(name));
        }
        let log = DeltaLog::new(self.cluster.stores.open(location)?);
        if let Some(version) = log.latest_version().await? {
            let message =
                format!("table {name}: its location {location} holds a table at version {version}");
            return Err(Error::new(Code::TableExists, message)
                .with_hint("if the data directory is new or restored, run `tidegate recover`; otherwise register it with \
                 `tidegate table adopt`, or choose another location"));
        }
        // Any other table's files may be all that is left of it after its log was lost.
        if name.starts_with(STATE_PREFIX) && name == location {
            Box::pin(self.collector.delete_late_files(location, &log)).await?;
        }
        let emptiness = require_empty(name, location, &log).await;
        // The files may be those of a concurrent creation.
        if emptiness.is_err() && self.cluster.state().await?.names.contains_key(name) {
            return Err(Refusal::TableExists.into_error(name));
        }
        emptiness
    }

    /// Adds a table without a version to the metadata, and returns the actions that define it.
    async fn register(
        &self,
        id: &TableId,
        spec: &TableSpec,
        location: &str,
    ) -> Result<Vec<Action>> {
        let (resolved, created_ms) = (
            ResolvedSpec::declared(spec.clone()),
            self.cluster.clock.now_ms(),
        );
        let mut actions = TableDefinition::create(&resolved, &id.0, created_ms)?.actions();
        warnings::follow_spec(&mut actions, None, spec, created_ms)?;
        let entry = CreateTable {
            table: id.clone(),
            name: spec.name.clone(),
            location: location.to_owned(),
            epoch: Some(self.cluster.live_epoch().await?),
        };
        let is_there = |state: &State| state.tables.contains_key(id);
        self.cluster
            .insist(&spec.name, Entry::CreateTable(entry), is_there)
            .await?;
        Ok(actions)
    }

    /// Commits version 0, also when an answer is lost on the way; None when another writer was first.
    async fn commit_first(
        &self,
        id: &TableId,
        actions: Vec<Action>,
        keys: Option<&InheritedKeys>,
    ) -> Result<Option<TableVersion>> {
        for _ in 0..LOSSES_MAX {
            let table = self.cluster.table(id).await?;
            let write = |attempt| self.with_keys(actions.clone(), keys, &table, attempt);
            let committed = self
                .committer
                .commit_schema_with(id, &table, "CREATE TABLE", write)
                .await;
            let Err(error) = committed else {
                return committed;
            };
            if !self.committer.may_go_on(id, &error).await {
                return Err(error);
            }
            self.publisher.resolve(id).await?;
            // The id is this call's, so what has a head is what it committed.
            if let Some(version) = self.cluster.table(id).await?.head {
                return Ok(Some(version));
            }
        }
        Err(Error::new(
            Code::OutcomeUnknown,
            "the leader of the metadata group changed repeatedly",
        ))
    }

    /// Changes a table's spec; the head where nothing changes.
    ///
    /// # Errors
    /// `INVALID_ALTER` for what may not change, or what the store says.
    pub fn alter<'a>(
        &'a self,
        name: &'a str,
        spec: TableSpec,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            spec.validate()?;
            self.alter_with(name, &|_| Ok(spec.clone())).await
        })
    }

    /// Like [`Self::alter`], with a spec that is derived from the one that the table has when it is this writer's turn.
    /// A spec that the caller derives earlier would undo the changes of the writers ahead of it.
    ///
    /// # Errors
    /// Those of [`Self::alter`] and of `derive`.
    pub fn alter_with<'a>(
        &'a self,
        name: &'a str,
        derive: &'a DeriveSpec<'a>,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            self.committer
                .retry_locked(&id, name, || self.try_alter(&id, name, derive))
                .await
        })
    }

    async fn try_alter(
        &self,
        id: &TableId,
        name: &str,
        derive: &DeriveSpec<'_>,
    ) -> Result<Option<TableVersion>> {
        let (table, snapshot) = self.reconciler.writable_head(id, name).await?;
        let stored = resolved_spec(name, &snapshot)?;
        let mut spec = derive(&stored)?;
        if spec.gains_commit_times(&stored.spec)
            && let Some(columns) = &mut spec.history_columns
        {
            // The source committed every stored event before the table's latest version.
            columns.times_since_ms = snapshot
                .in_commit_timestamp_ms
                .filter(|_| !snapshot.files.is_empty());
        }
        spec.validate()?;
        let resolved = alter::alter(&stored, spec)?;
        let reshape = Reshape::with_wider_types(&snapshot, &stored, &resolved)?;
        if let Some(reshape) = reshape {
            let (head, warnings) = ((id, &*table, &*snapshot), &mut Vec::new());
            return Box::pin(self.commit_reshape(head, &reshape, warnings)).await;
        }
        let mut actions = TableDefinition::evolve(&resolved, &snapshot)?.changes_from(&snapshot);
        actions.extend(keep_record_identity(&snapshot, &stored, &resolved)?);
        let previous = Some((&*snapshot, &stored.spec));
        warnings::follow_spec(
            &mut actions,
            previous,
            &resolved.spec,
            self.cluster.clock.now_ms(),
        )?;
        if actions.is_empty() {
            return Ok(Some(snapshot.version));
        }
        self.committer
            .commit_schema(id, &table, "ALTER TABLE", actions)
            .await
    }

    /// Drops a table; its objects go too unless they are kept, and nobody else's.
    ///
    /// A table with a prepared commit stays until its store says what became of that: whoever publishes it may
    /// write its slot at any time, and the place may be another table's by then.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the store says; a drop that began is continued at the next opening.
    pub fn drop_table<'a>(&'a self, name: &'a str, keep_files: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            // ORDER: a batch job may be waiting for an erasure, which also stops the background.
            let _no_job = self.writers.job_locks.of(&id).lock_owned().await;
            let _quiet = self.writers.background.stop(&id).await;
            let lock = self.writers.locks.of(&id);
            let _working = lock.lock().await;
            if let Err(error) = self.publisher.resolve(&id).await {
                return Err(self.not_dropped(&id, error).await);
            }
            let mut begun = self.begin_drop(&id, name, keep_files).await;
            if let Err(error) = &begun
                && self.committer.may_go_on(&id, error).await
            {
                begun = self.begin_drop(&id, name, keep_files).await;
            }
            begun?;
            let table = self.cluster.table(&id).await?;
            self.finish_drop(&id, &table, keep_files).await
        })
    }

    /// Why a table is not dropped whose prepared commit is not decided.
    async fn not_dropped(&self, id: &TableId, error: Error) -> Error {
        let Ok(table) = self.cluster.table(id).await else {
            return error;
        };
        let Some(pending) = &table.pending else {
            return error;
        };
        let (name, version) = (&table.name, pending.version);
        error
            .context(format!(
                "table {name}: cannot be dropped while version {version} is prepared and its outcome is unknown"
            ))
            .with_hint("retry when the store accepts writes")
    }

    /// Makes a table one that is being dropped, by this coordinator and nobody else.
    pub(crate) async fn begin_drop(
        &self,
        id: &TableId,
        name: &str,
        keep_files: bool,
    ) -> Result<()> {
        let epoch = Some(self.cluster.live_epoch().await?);
        let entry = DropTable {
            table: id.clone(),
            stage: DropStage::Begin { keep_files },
            epoch,
        };
        let has_begun = |state: &State| {
            let table = state.tables.get(id);
            table.is_some_and(|table| {
                matches!(table.status, TableStatus::Dropping { .. }) && table.owner == epoch
            })
        };
        self.cluster
            .insist(name, Entry::DropTable(entry), has_begun)
            .await
    }

    pub(crate) async fn finish_drop(
        &self,
        id: &TableId,
        table: &TableState,
        keep_files: bool,
    ) -> Result<()> {
        // Stale metadata may name a location that belongs to a newer table by now.
        if !keep_files && !is_replaced(id, &self.cluster.log(table)?).await? {
            self.cluster.stores.remove_temporaries(&table.location)?;
            let hold = Hold::new(&self.cluster, id, Some(self.cluster.epoch().await?));
            removal::delete_table(&self.cluster.log(table)?, hold).await?;
            self.cluster
                .stores
                .remove_empty_directories(&table.location)?;
        }
        self.end_drop(id, &table.name).await?;
        self.cluster.snapshots.forget(id);
        self.writers.background.forget(id);
        Ok(())
    }

    pub(crate) async fn end_drop(&self, id: &TableId, name: &str) -> Result<()> {
        let entry = DropTable {
            table: id.clone(),
            stage: DropStage::Finish,
            epoch: Some(self.cluster.epoch().await?),
        };
        let is_gone = |state: &State| !state.tables.contains_key(id);
        self.cluster
            .insist(name, Entry::DropTable(entry), is_gone)
            .await
    }

    fn new_table_id(&self) -> TableId {
        let random = &self.cluster.random;
        let bits = (u128::from(random.next_u64()) << 64) | u128::from(random.next_u64());
        // RFC 9562: version 4, variant 10.
        let bits = (bits & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
        let hex = format!("{bits:032x}");
        let part = |from: usize, to: usize| hex.get(from..to).unwrap_or_default();
        TableId(format!(
            "{}-{}-{}-{}-{}",
            part(0, 8),
            part(8, 12),
            part(12, 16),
            part(16, 20),
            part(20, 32)
        ))
    }

    /// Takes back a table whose version 0 was never decided: to everybody it never existed.
    pub(crate) async fn forget_unborn(&self, id: &TableId, table: &TableState) -> Result<()> {
        self.collector.clean_up(id).await?;
        self.begin_drop(id, &table.name, true).await?;
        self.end_drop(id, &table.name).await
    }
}

/// Refuses a location where something lies: it is not ours, and dropping the table must not meet it.
async fn require_empty(table: &str, location: &str, log: &DeltaLog) -> Result<()> {
    let root = log.root();
    // A coordinator that was replaced may have staged a commit late; nothing will ever refer to it.
    let staged = root.location(names::STAGED_DIRECTORY)?;
    let objects = root.store().list(Some(root.path()));
    let others = objects.try_filter(|object| {
        let is_staged = object.location.prefix_matches(&staged);
        ready(!is_staged)
    });
    let first = std::pin::pin!(others).try_next().await;
    let first = first
        .map_err(|e| tidegate_delta::error::failed(format!("failed to list {}", root.path()), e))?;
    let Some(object) = first else { return Ok(()) };
    let message = format!(
        "table {table}: its location {location} is not empty; it contains {}",
        object.location
    );
    Err(Error::new(Code::InvalidLocation, message)
        .with_hint("choose another location, or move the files away"))
}
