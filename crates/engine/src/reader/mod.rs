//! Reading without a lock: tables are found by the catalog file, versions in their own logs.

pub(crate) mod description;
mod explain;
pub(crate) mod key_ranges;
mod scans;
pub mod tickets;

use std::path::Path;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use tidegate_apply::job::Peer;
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_cluster::Stores;
use tidegate_cluster::catalog::{Catalog, CatalogTable};
use tidegate_cluster::coordinator::ClusterAccess;
use tidegate_cluster::heads::{Head, Heads};
use tidegate_cluster::metadata::{SpecSummary, State, TableId};
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot};
use tidegate_query::{QueryMemory, require_unexpired};

use crate::access::Caller;
use crate::config::RAFT_DIRECTORY;
use crate::lake::Lake;
use crate::reader::description::{HistoryLine, TableDescription, TableListing};
use crate::reader::key_ranges::KeyRangeInfo;
use crate::stores::RemoteStores;

pub use description::resolved_spec;
pub use scans::require_version;

/// The tables of a directory as they were when it was opened; their versions are always the newest.
#[derive(Clone, Debug)]
pub struct Reader {
    pub(crate) lake: Lake,
    tables: Tables,
    pub(crate) memory: QueryMemory,
    /// The caches of the process that holds the directory. A reader must not keep that open.
    cluster: Weak<ClusterAccess>,
}

/// Where a reader finds tables.
#[derive(Clone, Debug)]
enum Tables {
    /// The catalog, in name order, and the heads.
    Files(Arc<[CatalogTable]>, Arc<Heads>),
    State(Arc<State>),
}

impl Reader {
    /// Opens a directory for reading; one that does not exist holds no tables.
    ///
    /// # Errors
    /// `CORRUPT` when the catalog cannot be read, or an I/O error.
    pub fn open(directory: &Path) -> Result<Self> {
        let stores = RemoteStores::default();
        Self::open_in(directory, None, &stores)
    }

    /// The same with the address of a lake that the directory may not have used yet.
    ///
    /// # Errors
    /// As [`Self::open`], and [`Lake::of`].
    pub fn open_in(directory: &Path, lake: Option<&str>, stores: &RemoteStores) -> Result<Self> {
        let raft = directory.join(RAFT_DIRECTORY);
        let catalog = Catalog::read(&raft)?;
        let tables = catalog.map(|catalog| catalog.tables).unwrap_or_default();
        Ok(Self {
            lake: Lake::of(directory, lake, stores, None)?,
            tables: Tables::Files(tables.into(), Arc::new(Heads::read(&raft))),
            memory: QueryMemory::default(),
            cluster: Weak::new(),
        })
    }

    pub(crate) fn new(
        lake: Lake,
        state: Arc<State>,
        memory: QueryMemory,
        cluster: &Arc<ClusterAccess>,
    ) -> Self {
        Self {
            // `verify` must see what the store has, and scans must not displace the index.
            lake: lake.uncached(),
            tables: Tables::State(state),
            memory,
            cluster: Arc::downgrade(cluster),
        }
    }

    /// The replicated state that it reads; None if it reads a directory without holding it.
    #[must_use]
    pub fn metadata(&self) -> Option<&State> {
        match &self.tables {
            Tables::State(state) => Some(state),
            Tables::Files(..) => None,
        }
    }

    /// Sets the memory in which ordered reads sort.
    #[must_use]
    pub fn with_memory(self, memory: QueryMemory) -> Self {
        Self { memory, ..self }
    }

    /// The tables in name order.
    ///
    /// # Errors
    /// What the store says.
    pub fn list(&self) -> BoxFuture<'_, Result<Vec<TableListing>>> {
        Box::pin(async move {
            let mut listings = Vec::new();
            for name in Vec::from_iter(self.names_after(None)) {
                listings.push(self.listing(name).await?);
            }
            Ok(listings)
        })
    }

    /// A table as lists show it.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the store says.
    pub fn listing<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<TableListing>> {
        Box::pin(async move {
            let location = self.lake.shown(&self.table(name)?.location);
            let version = self.log(name)?.latest_version().await?;
            Ok(TableListing {
                name: name.to_owned(),
                location,
                version: version.unwrap_or_default(),
            })
        })
    }

    pub(crate) fn lake(&self) -> &Lake {
        &self.lake
    }

    /// The names of the tables behind a name, in order; of all without one.
    pub fn names_after(&self, name: Option<&str>) -> impl Iterator<Item = &str> {
        let names: Box<dyn Iterator<Item = &String> + Send> = match &self.tables {
            Tables::Files(tables, _) => Box::new(tables.iter().map(|table| &table.name)),
            Tables::State(state) => {
                let names = state.names.iter_from(name.unwrap_or_default());
                Box::new(
                    names
                        .map(|(own, _)| own)
                        .filter(|own| self.table(own).is_ok()),
                )
            }
        };
        let names = names.map(String::as_str);
        let names = names.filter(|name| !name.starts_with(crate::lineage::STATE_PREFIX));
        names.filter(move |known| name.is_none_or(|name| *known > name))
    }

    /// Everything about a table that does not depend on the caller.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the log says.
    pub fn describe<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<TableDescription>> {
        Box::pin(async move {
            let snapshot = self.snapshot(name, None).await?;
            self.describe_snapshot(name, &snapshot).await
        })
    }

    /// As [`Self::describe`], with the key ranges that these workers own.
    ///
    /// # Errors
    /// As [`Self::describe`].
    pub fn describe_for<'a>(
        &'a self,
        name: &'a str,
        workers: &'a [Peer],
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<TableDescription>> {
        Box::pin(async move {
            let snapshot = self.scan(name, None).await?.snapshot;
            let mut described = self.describe_snapshot(name, &snapshot).await?;
            described.key_ranges = KeyRangeInfo::list(name, &snapshot, workers, caller)?;
            Ok(described)
        })
    }

    async fn describe_snapshot(
        &self,
        name: &str,
        snapshot: &TableSnapshot,
    ) -> Result<TableDescription> {
        let log = self.log(name)?;
        let log_bytes = log.bytes_behind(log.last_checkpoint().await?).await?;
        let table = self.table(name)?;
        let location = self.lake.shown(&table.location);
        let place = (name, table.location.as_str());
        let now_ms = SystemClock.now_ms();
        Ok(TableDescription {
            iceberg: self.lake.iceberg_status(place, snapshot, now_ms).await?,
            catalogs: self.lake.catalog_statuses(place, snapshot, now_ms).await?,
            ..TableDescription::of(name, location, snapshot, log_bytes)?
        })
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
        Box::pin(async move {
            self.check(name).await?;
            let entries = self.log(name)?.history(limit).await?;
            entries.into_iter().map(HistoryLine::of).collect()
        })
    }

    /// Where a table lies.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub fn root(&self, name: &str) -> Result<TableRoot> {
        self.lake.open(&self.table(name)?.location)
    }

    /// The location of a table, as the metadata names it.
    pub(crate) fn location(&self, name: &str) -> Result<String> {
        Ok(self.table(name)?.location)
    }

    /// The id of a table, and its location as other engines open it.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub fn identify(&self, name: &str) -> Result<(TableId, String)> {
        let table = self.table(name)?;
        Ok((table.id, self.lake.shown(&table.location)))
    }

    /// The summary of a table's spec, if it is known without reading the log.
    #[must_use]
    pub fn summary(&self, name: &str) -> Option<SpecSummary> {
        self.table(name).ok()?.summary
    }

    /// The log of a table.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub fn log(&self, name: &str) -> Result<DeltaLog> {
        Ok(DeltaLog::new(self.root(name)?))
    }

    /// Compares a table's log with the newest version that was acknowledged when the directory was opened,
    /// so that nobody reads an older table for the newest one.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`; `LOG_BEHIND_RAFT` when that version is not there, `CORRUPT` when it was changed.
    pub fn check<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let table = self.table(name)?;
            match self.head(name)? {
                Some(head) => {
                    let checked = head.check(&table.id, &self.log(name)?).await;
                    checked.map_err(|e| e.context(format!("table {name}")))
                }
                None => Ok(()),
            }
        })
    }

    /// The newest version that was acknowledged when the directory was opened.
    pub(crate) fn head(&self, name: &str) -> Result<Option<Head>> {
        let id = self.table(name)?.id;
        Ok(match &self.tables {
            Tables::Files(_, heads) => heads.get(&id),
            Tables::State(state) => state.tables.get(&id).and_then(|own| Head::of(own)),
        })
    }

    /// A version of a table, the newest without a number.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the log says.
    pub fn snapshot<'a>(
        &'a self,
        name: &'a str,
        version: Option<TableVersion>,
    ) -> BoxFuture<'a, Result<TableSnapshot>> {
        Box::pin(async move {
            self.check(name).await?;
            let snapshot = self.log(name)?.snapshot(version).await;
            snapshot.map_err(|e| e.context(format!("table {name}")))
        })
    }

    /// The sources of a table's numbered batches, in name order.
    ///
    /// # Errors
    /// As [`Self::snapshot`].
    pub async fn sources(&self, name: &str) -> Result<Vec<tidegate_rpc::v1::TableSource>> {
        tidegate_cluster::coordinator::sources_of(&self.snapshot(name, None).await?)
    }

    /// Like [`Self::snapshot`], for a caller that reads the version's rows.
    ///
    /// # Errors
    /// Also `EXPIRED`, if vacuum has deleted some of its files.
    pub fn readable_snapshot<'a>(
        &'a self,
        name: &'a str,
        version: Option<TableVersion>,
    ) -> BoxFuture<'a, Result<TableSnapshot>> {
        Box::pin(async move {
            let snapshot = self.snapshot(name, version).await?;
            if version.is_some() {
                let checked = Box::pin(require_unexpired(&self.log(name)?, &snapshot)).await;
                checked.map_err(|e| e.context(format!("table {name}")))?;
            }
            Ok(snapshot)
        })
    }

    /// The spec that a table had at a version.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `EXPIRED`, or a storage error.
    pub fn resolved_at<'a>(
        &'a self,
        name: &'a str,
        version: TableVersion,
    ) -> BoxFuture<'a, Result<ResolvedSpec>> {
        Box::pin(async move { resolved_spec(name, &self.snapshot(name, Some(version)).await?) })
    }

    /// The spec that a table has at its newest version.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what the log says.
    pub fn resolved<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<ResolvedSpec>> {
        Box::pin(async move { resolved_spec(name, &self.snapshot(name, None).await?) })
    }

    fn table(&self, name: &str) -> Result<CatalogTable> {
        let found = match &self.tables {
            Tables::Files(tables, _) => {
                let at = tables.binary_search_by(|table| table.name.as_str().cmp(name));
                at.ok().and_then(|at| tables.get(at)).cloned()
            }
            Tables::State(state) => {
                (state.table_named(name)).and_then(|(id, own)| CatalogTable::of(id, own))
            }
        };
        found
            .ok_or_else(|| Error::new(Code::TableNotFound, format!("table {name}: does not exist")))
    }
}
