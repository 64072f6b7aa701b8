//! The writer of a local directory.

pub(crate) mod apply;
pub mod checkpoints;
pub(crate) mod columns;
mod copy_flows;
mod entrance;
pub(crate) mod host_node;
mod loads;
pub mod origin;
mod paced;
pub(crate) mod recovery;
mod removed_files;
mod replay;
mod retry;
mod rounds;
pub mod seeds;
pub(crate) mod sink;
pub mod statements;
pub(crate) mod stops;
#[cfg(test)]
mod tests;
mod tracked;
pub(crate) mod upkeep;

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use tidegate_apply::Limits;
use tidegate_change::clock::{Clock, Random, SystemClock, SystemRandom};
use tidegate_change::spec::{ResolvedSpec, TableSpec};
use tidegate_change::{Result, TableVersion, Warning};
use tidegate_cluster::catalog::CatalogWriter;
use tidegate_cluster::coordinator::{ClusterAccess, DeriveSpec};
use tidegate_cluster::heads::HeadsWriter;
use tidegate_cluster::metadata::replicated::{Member, MemberOptions};
use tidegate_cluster::{
    ConflictCounts, Consensus, Coordinator, CoordinatorOptions, CoordinatorParts, LocalWorkers,
    Workers, WriterContext,
};
use tidegate_delta::store::StepHook;
use tidegate_expression::check_conditions;

use crate::config::RAFT_DIRECTORY;
use crate::data_directory::{self, PIPELINES_DIRECTORY};
use crate::embedded::checkpoints::CheckpointReader;
use crate::embedded::upkeep::optimize::Scheduling;
use crate::embedded::upkeep::{EntryFiles, Upkeep};
use crate::lake::Lake;
use crate::memory::{MemoryBudget, MemoryPlan, MemorySettings};
use crate::monitoring::CommitLog;
use crate::reader::Reader;
use crate::reader::description::{HistoryLine, TableDescription, TableListing};
use crate::spool::{RangeReader, Spool};
use crate::storage::StorageMeter;
use crate::stores::RemoteStores;
use crate::views::{ViewCache, ViewSurvey};

pub use self::rounds::ledger_keys;
pub use apply::{IdentifiedBatch, Submission, check_options};
pub use copy_flows::EndedCopies;
pub use entrance::Entrance;
pub use upkeep::Publications;
pub use upkeep::optimize::BackgroundUpkeep;

/// Directory of input that came by stream.
const SPOOL_DIRECTORY: &str = "spool";
/// Directory of what the memory of batches does not hold.
const SPILL_DIRECTORY: &str = "spill";

/// How to open an [`TableEngine`].
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// Who executes batches.
    pub workers: Arc<dyn Workers>,
    /// The time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub random: Arc<dyn Random>,
    /// Wait while another process holds the directory.
    pub wait_lock: bool,
    /// Called around every durable step.
    pub step_hook: Option<Arc<dyn StepHook>>,
    /// Bytes of memory that the data of a batch takes, about; what exceeds it goes to temporary files.
    pub memory_bytes: u64,
    /// All budgets of the process. Without it, they follow from `memory_bytes` and the machine.
    pub memory_plan: Option<MemoryPlan>,
    /// Root of the tables, a directory or an address of a store; `lake` below the directory where it is not
    /// given. A directory remembers an address.
    pub lake: Option<String>,
    /// How object stores are reached.
    pub stores: RemoteStores,
    /// Make sure that the lake's store is safe also where it was found to be so before.
    pub probe_lake: bool,
    /// How a worker reads a range of a source database.
    pub range_reader: Option<RangeReader>,
    /// How an erasure finds the tables that pipelines fill. Required to erase in a directory that has pipelines.
    pub checkpoint_reader: Option<CheckpointReader>,
    /// How a table's description finds the errors of its pipelines.
    pub stop_reader: Option<stops::StopReader>,
    /// Finds the views that an earlier release computed with another plan. Without it, they can be `current`.
    pub plan_check: Option<crate::views::PlanCheck>,
    /// How an erasure reads the state of a table's mirror.
    pub mirror_probe: Option<checkpoints::MirrorProbe>,
    /// The locations in which an erasure looks for files that writers have staged.
    pub sources: crate::config::Sources,
    /// The least target number of keys in a key range, if not the default.
    pub keys_per_range: Option<u64>,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self::new(Arc::new(LocalWorkers))
    }
}

impl OpenOptions {
    /// The machine's clock and randomness.
    #[must_use]
    pub fn new(workers: Arc<dyn Workers>) -> Self {
        Self {
            workers,
            clock: Arc::new(SystemClock),
            random: Arc::new(SystemRandom),
            wait_lock: false,
            step_hook: None,
            memory_bytes: MemorySettings::default().plan().batch,
            memory_plan: None,
            lake: None,
            stores: RemoteStores::default(),
            probe_lake: false,
            range_reader: None,
            checkpoint_reader: None,
            stop_reader: None,
            plan_check: None,
            mirror_probe: None,
            sources: crate::config::Sources::default(),
            keys_per_range: None,
        }
    }

    /// Sets all memory budgets.
    #[must_use]
    pub fn with_memory(self, plan: MemoryPlan) -> Self {
        Self {
            memory_bytes: plan.batch,
            memory_plan: Some(plan),
            ..self
        }
    }

    /// The memory budgets.
    #[must_use]
    pub fn memory(&self) -> MemoryPlan {
        let settings = MemorySettings {
            batch: Some(self.memory_bytes),
            ..MemorySettings::default()
        };
        self.memory_plan.unwrap_or_else(|| settings.plan())
    }
}

/// The tables of a data directory, in embedded mode or on a node, held for writing. This handle writes with one [`WriterContext`].
#[derive(Debug)]
pub struct TableEngine {
    pub coordinator: Coordinator,
    open: Arc<OpenDirectory>,
}

impl Deref for TableEngine {
    type Target = OpenDirectory;

    fn deref(&self) -> &OpenDirectory {
        &self.open
    }
}

/// Whether other nodes write to the lake too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Membership {
    Alone,
    Clustered,
}

/// What all handles of an [`TableEngine`] share.
#[derive(Debug)]
pub struct OpenDirectory {
    directory: PathBuf,
    lake: Lake,
    member: Arc<Member>,
    /// Whether no other node writes: then readers find the tables by files beside the log.
    is_alone: bool,
    /// Held while one of those files is written, so that the latest state is written last.
    publishing: Mutex<(HeadsWriter, CatalogWriter)>,
    pub options: OpenOptions,
    /// Input of batches that has to lie on this machine.
    pub(crate) sources: Spool,
    pub(crate) upkeep: Upkeep,
    pub publications: Publications,
    pub(crate) entry_files: EntryFiles,
    pub(crate) scheduling: Scheduling,
    pub entrance: Entrance,
    /// Held while the node cleans up after an erasure.
    pub(crate) scrubbing: tokio::sync::Mutex<()>,
    paced_runs: paced::PacedRuns,
    views: Arc<ViewCache>,
    memory: MemoryBudget,
}

impl TableEngine {
    /// Takes a directory, makes it if need be, and ends what an earlier holder began.
    ///
    /// # Errors
    /// `DIRECTORY_HELD` when another process has it, or what the disk says.
    pub fn open(directory: &Path, options: OpenOptions) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let alone = MemberOptions {
                wait_lock: options.wait_lock,
                step_hook: options.step_hook.clone(),
                ..MemberOptions::alone(Arc::clone(&options.random))
            };
            let lake = lake_of(directory, &options)?;
            let embedded = Self::start(directory, options, lake, &alone, Membership::Alone).await?;
            if embedded.options.probe_lake {
                embedded.require_own_lake().await?;
            }
            // There is no other node to wait for.
            let copies = Box::pin(EndedCopies::end(&embedded)).await?;
            embedded.member.upgrade().await?;
            embedded.coordinator.recovery.recover().await?;
            Box::pin(copies.report(&embedded)).await?;
            Box::pin(embedded.scrub_if_due()).await?;
            embedded.write_catalog()?;
            Ok(embedded)
        })
    }

    /// Takes a directory as a member of a group, which need not have a leader yet.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_member<'a>(
        directory: &'a Path,
        options: OpenOptions,
        member: &'a MemberOptions,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let lake = lake_of(directory, &options)?.shared();
            Self::start(directory, options, lake, member, Membership::Clustered).await
        })
    }

    async fn start(
        directory: &Path,
        options: OpenOptions,
        lake: Lake,
        member: &MemberOptions,
        membership: Membership,
    ) -> Result<Self> {
        data_directory::create(directory, options.lake.as_deref())?;
        data_directory::close(directory, RAFT_DIRECTORY)?;
        let member = Member::open(&directory.join(RAFT_DIRECTORY), member).await?;
        data_directory::close(directory, PIPELINES_DIRECTORY)?;
        data_directory::clear(directory, SPOOL_DIRECTORY)?;
        data_directory::clear(directory, SPILL_DIRECTORY)?;
        let member = Arc::new(member);
        lake.take(directory, options.random.as_ref(), options.probe_lake)
            .await?;
        let parts = CoordinatorParts {
            consensus: Arc::clone(&member) as Arc<dyn Consensus>,
            workers: Arc::clone(&options.workers),
            stores: Arc::new(lake.clone()),
            clock: Arc::clone(&options.clock),
            random: Arc::clone(&options.random),
            node: member.node(),
        };
        let plan = options.memory();
        let coordinator_options = CoordinatorOptions {
            limits: Limits {
                // For jobs that rewrite a table. Each batch brings its own share.
                memory_bytes: plan.compaction,
                spill_directory: Some(directory.join(SPILL_DIRECTORY)),
                threads: None,
            },
            paces_vacuum: lake.is_local(),
            keys_per_range: options.keys_per_range,
            observer: Some(Arc::new(CommitLog)),
            ..CoordinatorOptions::default()
        };
        let coordinator = Coordinator::new(parts, coordinator_options);
        let entry_files = EntryFiles {
            lake: lake.clone(),
            member: Arc::clone(&member),
            cluster: Arc::clone(&coordinator.cluster),
        };
        let open = Arc::new(OpenDirectory {
            publications: Publications::new(entry_files.clone(), &options),
            entry_files,
            sources: Spool::new(directory.join(SPOOL_DIRECTORY).join("sources"), u64::MAX),
            directory: directory.to_owned(),
            lake,
            member,
            is_alone: membership == Membership::Alone,
            publishing: Mutex::default(),
            options,
            upkeep: Upkeep::default(),
            scheduling: Scheduling::default(),
            entrance: Entrance::default(),
            scrubbing: tokio::sync::Mutex::default(),
            paced_runs: paced::PacedRuns::default(),
            views: Arc::default(),
            memory: MemoryBudget::new(plan),
        });
        Ok(Self { coordinator, open })
    }

    /// Returns a handle to the same tables whose writes belong to a job, or have a place among the jobs.
    #[must_use]
    pub fn with_context(&self, context: WriterContext) -> Self {
        Self {
            coordinator: self.coordinator.with_context(context),
            open: Arc::clone(&self.open),
        }
    }

    /// The directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The memory budgets and their use.
    #[must_use]
    pub fn memory(&self) -> &MemoryBudget {
        &self.memory
    }

    /// The coordinator's access to the metadata and the snapshots of the tables.
    pub fn cluster(&self) -> &ClusterAccess {
        &self.coordinator.cluster
    }

    /// Where the tables lie.
    pub fn lake(&self) -> &Lake {
        &self.lake
    }

    /// The member of the metadata group that this process is.
    pub fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// Creates a table, below the lake's root by its name unless the spec gives a location.
    ///
    /// # Errors
    /// `TABLE_EXISTS`, `INVALID_LOCATION`, or what is wrong with the spec.
    pub fn create_table(&self, spec: TableSpec) -> BoxFuture<'_, Result<TableVersion>> {
        Box::pin(async move {
            statements::check_spec(&spec)?;
            statements::check_protocol(&spec, self.member.protocol())?;
            let location = self.entry_files.new_table_location(&spec).await?;
            let name = spec.name.clone();
            let version = Box::pin(self.create_with_erased_keys(spec, &location)).await?;
            self.write_catalog()?;
            self.publish(&name).await;
            Ok(version)
        })
    }

    /// Gives a table a new spec; its newest version where nothing changes.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `INVALID_ALTER`, or what is wrong with the spec.
    pub fn alter_table<'a>(
        &'a self,
        name: &'a str,
        spec: TableSpec,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            spec.validate()?;
            self.alter_table_with(name, &|_| Ok(spec.clone())).await
        })
    }

    /// Raises a table's `source.epoch` to at least `epoch`, and keeps the rest of its spec.
    ///
    /// # Errors
    /// Those of [`Self::alter_table`].
    pub fn raise_epoch<'a>(
        &'a self,
        name: &'a str,
        epoch: u32,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let derive = |stored: &ResolvedSpec| {
                let mut spec = stored.spec.clone();
                if epoch > spec.source.epoch.unwrap_or(0) {
                    spec.source.epoch = Some(epoch);
                }
                Ok(spec)
            };
            self.alter_table_with(name, &derive).await
        })
    }

    /// Like [`Self::alter_table`], with a spec that is derived from the table's current one after earlier writers have finished.
    ///
    /// # Errors
    /// Those of [`Self::alter_table`] and of `derive`.
    pub fn alter_table_with<'a>(
        &'a self,
        name: &'a str,
        derive: &'a DeriveSpec<'a>,
    ) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let checked = |stored: &ResolvedSpec| {
                let mut spec = derive(stored)?;
                spec.dialect = spec.dialect.or(stored.spec.dialect);
                check_conditions(&spec)?;
                statements::check_protocol(&spec, self.member.protocol())?;
                tidegate_apply::check_supported(&spec)?;
                self.entry_files.check_entry_location(&spec)?;
                Ok(spec)
            };
            let version = self
                .coordinator
                .definitions
                .alter_with(name, &checked)
                .await?;
            self.after_commit(name).await;
            self.compact_after_alter(name);
            Ok(version)
        })
    }

    /// Drops a table, with its files unless they are kept.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the store says.
    pub fn drop_table<'a>(&'a self, name: &'a str, keep_files: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if !keep_files {
                self.require_sole_writer(name).await?;
            }
            Box::pin(self.save_erased_keys(name)).await?;
            Box::pin(self.drop_published(name, keep_files)).await?;
            self.write_catalog()?;
            if !keep_files {
                Box::pin(self.prune_requests(name)).await?;
            }
            Ok(())
        })
    }

    /// Fails if another installation has written the table since this one last did.
    ///
    /// # Errors
    /// `FOREIGN_REWRITE`, `TABLE_NOT_FOUND`, or a storage error.
    pub fn require_sole_writer<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        self.coordinator.reconciler.require_sole_writer(name)
    }

    /// Lets a table in quarantine take writes again, once the reason is gone; its newest version.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`; the reason, when it is still there; what the store says.
    pub fn release_table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<TableVersion>> {
        Box::pin(async move {
            let version = self.coordinator.reconciler.release(name).await?;
            self.after_commit(name).await;
            Ok(version)
        })
    }

    /// Measures the space that tables take.
    #[must_use]
    pub fn storage_meter(&self) -> StorageMeter {
        StorageMeter::new(self.reader(), &self.directory, self.options.clock.now_ms())
    }

    /// Reads the status of views from this node's copy of the state, which needs no quorum.
    #[must_use]
    pub fn view_survey(&self) -> ViewSurvey<'_> {
        let flows = move |pipeline: &str, table: &str| {
            let position = self.feed_position(pipeline, table)?;
            Ok(position.map(|position| (position.source, position.next_version)))
        };
        let survey = ViewSurvey::new(
            self.reader(),
            Box::new(flows),
            self.options.plan_check,
            self.options.clock.now_ms(),
        );
        survey.on_node(self.cluster(), self.member.state(), Arc::clone(&self.views))
    }

    /// Keeps a warning with a table until it is acknowledged.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or a storage error.
    pub fn warn<'a>(&'a self, name: &'a str, warning: &'a Warning) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.coordinator.notes.warn(name, warning).await?;
            self.after_commit(name).await;
            Ok(())
        })
    }

    /// Removes a table's warnings whose cause has ended.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or a storage error.
    pub async fn withdraw(
        &self,
        name: &str,
        has_ended: impl Fn(&Warning) -> bool + Sync,
    ) -> Result<()> {
        self.coordinator.notes.withdraw(name, &has_ended).await?;
        self.after_commit(name).await;
        Ok(())
    }

    /// Forgets sources of numbered batches, and returns the names that the table had.
    ///
    /// # Errors
    /// As [`tidegate_cluster::coordinator::TableNotes::forget_sources`].
    pub fn forget_sources<'a>(
        &'a self,
        name: &'a str,
        sources: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let forgotten = self.coordinator.notes.forget_sources(name, sources).await?;
            self.after_commit(name).await;
            Ok(forgotten)
        })
    }

    /// Takes a table that lies in the lake and that this directory does not know; returns its name.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `TABLE_EXISTS`, `INVALID_LOCATION`, or what the log says.
    pub fn adopt<'a>(
        &'a self,
        location: &'a str,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let location = self.lake.confine(location)?;
            self.entry_files.check_outside_entries(&location).await?;
            let name = self.coordinator.reconciler.adopt(&location, name).await?;
            self.write_catalog()?;
            self.publish(&name).await;
            Ok(name)
        })
    }

    /// The tables in name order.
    ///
    /// # Errors
    /// What the store says.
    pub fn list(&self) -> BoxFuture<'_, Result<Vec<TableListing>>> {
        Box::pin(async move { self.current_reader().await?.list().await })
    }

    /// Everything about a table.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the log says.
    pub fn describe<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<TableDescription>> {
        Box::pin(async move { self.current_reader().await?.describe(name).await })
    }

    /// The versions of a table, newest first.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the log says.
    pub fn history<'a>(
        &'a self,
        name: &'a str,
        limit: Option<usize>,
    ) -> BoxFuture<'a, Result<Vec<HistoryLine>>> {
        Box::pin(async move { self.current_reader().await?.history(name, limit).await })
    }

    /// How often commits of other engines met those of this process.
    #[must_use]
    pub fn conflicts(&self) -> ConflictCounts {
        self.coordinator.publisher.conflicts()
    }

    /// A reader of the tables as they are now.
    #[must_use]
    pub fn reader(&self) -> Reader {
        self.reader_at(self.member.state())
    }

    /// A reader of the tables as they are in a state of the cluster.
    #[must_use]
    pub fn reader_at(&self, state: Arc<tidegate_cluster::metadata::State>) -> Reader {
        Reader::new(
            self.lake.clone(),
            state,
            self.memory.queries(),
            &self.coordinator.cluster,
        )
    }

    /// A reader that sees everything that was acknowledged by any node before the call.
    ///
    /// # Errors
    /// When the group cannot tell.
    pub fn current_reader(&self) -> BoxFuture<'_, Result<Reader>> {
        Box::pin(async move {
            let state = self.cluster().state().await?;
            Ok(self.reader_at(state))
        })
    }

    /// Where temporary files go.
    pub fn spill(&self) -> PathBuf {
        self.directory.join(SPILL_DIRECTORY)
    }

    pub fn spool(&self) -> PathBuf {
        self.directory.join(SPOOL_DIRECTORY)
    }

    /// Tells readers the newest versions; without it they only check less.
    pub(crate) fn note_heads(&self) {
        // A commit can also change the summary of its table's spec.
        if let Err(error) = self.write_catalog() {
            tracing::warn!(%error, "failed to update the catalog file");
        }
    }

    /// Updates the heads and the catalog where they differ from the state.
    fn write_catalog(&self) -> Result<()> {
        if !self.is_alone {
            return Ok(());
        }
        let mut writers = self
            .publishing
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let raft = self.directory.join(RAFT_DIRECTORY);
        let state = self.member.state();
        if let Err(error) = writers.0.write(&raft, &state) {
            tracing::warn!(%error, "failed to record the latest table versions");
        }
        writers
            .1
            .write(&raft, &state, self.options.step_hook.as_ref())
    }
}

/// Where the tables of a directory lie.
///
/// # Errors
/// `INVALID_LOCATION`, or an I/O error.
pub fn lake_of(directory: &Path, options: &OpenOptions) -> Result<Lake> {
    let hook = options.step_hook.clone();
    let lake = Lake::of(directory, options.lake.as_deref(), &options.stores, hook)?;
    Ok(lake.cached(directory, options.stores.cache()))
}
