//! How much space tables take in the lake, and whether a local one will fill its disk.
//!
//! A listing of a table gives a `measurement`, which the data directory keeps in `usage/`. Requests share it until it is
//! outdated, so their number does not decide how often a table is listed. The files are only a cache.

mod measurement;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use tidegate_change::usage::StorageUsage;
use tidegate_change::{Error, LastingWarning, Result, TableVersion};
use tidegate_cluster::coordinator::files_of_version;
use tokio::sync::Semaphore;

use crate::reader::description::TableDescription;
use crate::reader::{Reader, resolved_spec};
use crate::runtime::within;
use measurement::{HOUR_MS, MINUTE_MS, Measurement, Tally, disk_warning};

const DIRECTORY: &str = "usage";
/// How long a request for one table, and for many, waits for listings. They continue afterwards.
const TABLE_TIMEOUT: Duration = Duration::from_secs(5);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The age of the figures that a page with many tables accepts, and any request if listings are billed.
const TOTAL_AGE_MS: i64 = 10_000;
const REMOTE_AGE_MS: i64 = 5 * MINUTE_MS;
/// The commits after which a writer lists a local table again.
const BUSY_VERSIONS: u64 = 64;
/// A disk keeps this much free, which holds a large batch and the commit of a vacuum.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// A small disk keeps its size divided by this, so that most of it stays usable.
const RESERVE_DIVISOR: u64 = 20;

/// The listings that a process runs or has queued, by the file of their result.
static PENDING: std::sync::Mutex<BTreeSet<PathBuf>> = std::sync::Mutex::new(BTreeSet::new());
static RUNNING: Semaphore = Semaphore::const_new(2);

/// Measures the tables of a data directory. It takes no lock.
#[derive(Clone, Debug)]
pub struct StorageMeter {
    reader: Reader,
    directory: Arc<Path>,
    now_ms: i64,
}

/// Marks a listing as pending until it is dropped.
struct Pending(PathBuf);

impl Pending {
    fn start(path: PathBuf) -> Option<Self> {
        let mut pending = PENDING
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        pending.insert(path.clone()).then(|| Self(path))
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut pending = PENDING
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        pending.remove(&self.0);
    }
}

impl StorageMeter {
    /// A meter for one request.
    #[must_use]
    pub fn new(reader: Reader, data: &Path, now_ms: i64) -> Self {
        Self {
            reader,
            directory: data.join(DIRECTORY).into(),
            now_ms,
        }
    }

    /// Adds a table's usage to its description, and the disk's warning if the table contributes to it.
    pub async fn complete(&self, table: &mut TableDescription) {
        table.storage = self.usage(&[&table.name], 0, TABLE_TIMEOUT).await[0];
        if table
            .storage
            .is_some_and(|usage| usage.growth_bytes_per_day > 0)
        {
            table.warnings.extend(self.warning());
        }
    }

    /// The usage of each table. It is None until a first listing has succeeded.
    pub async fn of_tables(&self, tables: &[&str]) -> Vec<Option<StorageUsage>> {
        self.usage(tables, TOTAL_AGE_MS, TOTAL_TIMEOUT).await
    }

    /// The total of those tables that exist, if all are known.
    pub async fn total(&self, tables: impl IntoIterator<Item = &str>) -> Option<StorageUsage> {
        let existing = tables
            .into_iter()
            .filter(|table| self.reader.identify(table).is_ok());
        let existing = Vec::from_iter(BTreeSet::from_iter(existing));
        self.of_tables(&existing).await.into_iter().sum()
    }

    /// The warning for a local lake that will fill its disk, judged by the latest listings.
    #[must_use]
    pub fn warning(&self) -> Option<LastingWarning> {
        let disk = self.disk()?;
        let tables = self.reader.names_after(None);
        let tables = Vec::from_iter(tables.filter_map(|table| self.cached(table)));
        let warning = disk_warning(&tables, disk.f_bavail * disk.f_frsize, self.now_ms)?;
        Some(LastingWarning::at(warning, self.now_ms))
    }

    /// The free bytes that a local lake keeps for vacuum and for the commits in progress, if it has no more than those.
    #[must_use]
    pub fn exhausted_reserve(&self) -> Option<u64> {
        let disk = self.disk()?;
        let reserve = (disk.f_blocks * disk.f_frsize / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX);
        (disk.f_bavail * disk.f_frsize < reserve).then_some(reserve)
    }

    /// The file system of a local lake.
    fn disk(&self) -> Option<rustix::fs::StatVfs> {
        let lake = self.reader.lake();
        let disk = lake
            .is_local()
            .then(|| rustix::fs::statvfs(lake.shown_root()))?;
        disk.inspect_err(
            |error| tracing::debug!(%error, "failed to read the free space of the lake"),
        )
        .ok()
    }

    /// Lists a table of a local lake after many commits, so that the warning needs no request. Returns whether it did.
    pub(crate) async fn after_commit(&self, table: &str, head: TableVersion) -> bool {
        let is_due = self.reader.lake().is_local()
            && head.0 >= BUSY_VERSIONS
            && self.cached(table).is_none_or(|last| {
                let is_busy = head.0 >= last.version.0 + BUSY_VERSIONS;
                last.is_outdated(
                    Some(head),
                    if is_busy { MINUTE_MS } else { HOUR_MS },
                    self.now_ms,
                )
            });
        is_due && self.clone().refresh(table.to_owned()).await.is_some()
    }

    /// Discards the figures of a table whose files were deleted, and those of dropped tables.
    pub(crate) fn forget(&self, table: &str) -> Result<()> {
        let failed = |error| Error::io(self.directory.display(), error);
        let entries = match std::fs::read_dir(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(failed)?,
        };
        let others = self.reader.names_after(None).filter(|name| *name != table);
        let kept = BTreeSet::from_iter(others.filter_map(|name| self.path(name)));
        for entry in entries {
            let path = entry.map_err(failed)?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == "json")
                && !kept.contains(&path)
                && let Err(error) = std::fs::remove_file(&path)
                && error.kind() != ErrorKind::NotFound
            {
                return Err(failed(error));
            }
        }
        Ok(())
    }

    async fn usage(
        &self,
        tables: &[&str],
        accepted_ms: i64,
        timeout: Duration,
    ) -> Vec<Option<StorageUsage>> {
        let accepted_ms = if self.reader.lake().is_local() {
            accepted_ms
        } else {
            REMOTE_AGE_MS
        };
        let mut found = Vec::from_iter(tables.iter().map(|table| self.cached(table)));
        let mut listings = futures::stream::FuturesUnordered::new();
        for (position, table) in tables.iter().enumerate() {
            let head = self
                .reader
                .head(table)
                .ok()
                .flatten()
                .map(|head| head.version);
            if found[position].is_none_or(|last| last.is_outdated(head, accepted_ms, self.now_ms)) {
                let listing = tokio::spawn(self.clone().refresh((*table).to_owned()));
                listings.push(async move { (position, listing.await) });
            }
        }
        let collect = async {
            while let Some((position, listed)) = listings.next().await {
                found[position] = listed.ok().flatten().or(found[position]);
            }
        };
        within(timeout, collect).await;
        Vec::from_iter(found.into_iter().map(|table| Some(table?.usage)))
    }

    /// Lists a table and saves the result. None if that fails, or if another task is at it.
    async fn refresh(self, table: String) -> Option<Measurement> {
        let pending = Pending::start(self.path(&table)?)?;
        let _running = RUNNING.acquire().await;
        let measured = match Box::pin(self.list(&table)).await {
            Ok(measured) => measured,
            Err(error) => {
                tracing::debug!(table, %error, "failed to list a table");
                return None;
            }
        };
        if let Err(error) = self.save(&pending.0, &measured) {
            tracing::debug!(table, %error, "failed to save the size of a table");
        }
        Some(measured)
    }

    async fn list(&self, table: &str) -> Result<Measurement> {
        let snapshot = self.reader.snapshot(table, None).await?;
        let root = self.reader.root(table)?;
        let live = files_of_version(&snapshot)?;
        let live = live
            .iter()
            .map(|path| root.location(path))
            .collect::<Result<BTreeSet<_>>>()?;
        let retention = resolved_spec(table, &snapshot)?.spec.deleted_file_retention;

        let mut tally = Tally::new(snapshot.version, retention.ms(), self.now_ms);
        let mut files = root.store().list(Some(root.path()));
        let failed = |error| tidegate_delta::error::failed("failed to list the files", error);
        while let Some(file) = files.try_next().await.map_err(failed)? {
            tally.add(
                file.size,
                file.last_modified.timestamp_millis(),
                live.contains(&file.location),
            );
        }
        Ok(tally.finish())
    }

    fn path(&self, table: &str) -> Option<PathBuf> {
        let (id, _) = self.reader.identify(table).ok()?;
        let name = tidegate_change::Digest::of(id.0.as_bytes()).to_hex();
        Some(self.directory.join(format!("{name}.json")))
    }

    /// A missing or damaged file only means another listing.
    fn cached(&self, table: &str) -> Option<Measurement> {
        serde_json::from_slice(&std::fs::read(self.path(table)?).ok()?).ok()
    }

    fn save(&self, path: &Path, measured: &Measurement) -> std::io::Result<()> {
        std::fs::create_dir_all(&self.directory)?;
        let file = tempfile::NamedTempFile::new_in(&self.directory)?;
        std::fs::write(&file, serde_json::to_vec(measured)?)?;
        file.persist(path)?;
        Ok(())
    }
}
