//! When Iceberg metadata and catalog entries are published: after each commit in a one-shot command, and coalesced in the
//! background.
//!
//! Metadata and entries are two steps with separate locks, so that a catalog that does not respond delays only entries.
//! A failure is logged and stored for `table describe`, and never fails the commit that it follows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::embedded::stops::TableProblems;
use futures::future::BoxFuture;
use tidegate_change::clock::{Clock, Random};
use tidegate_change::{Code, Error, Result, TableSpec, TableVersion};
use tidegate_cluster::Stores;
use tidegate_cluster::coordinator::ClusterAccess;
use tidegate_cluster::metadata::replicated::Member;
use tidegate_cluster::metadata::{TableId, TableStatus};
use tidegate_delta::{TableRoot, TableSnapshot, properties};
use tidegate_iceberg::{
    DIRECTORIES, Entry, EntryLocation, LOG_TARGET, Listing, Published, Publisher, Status, withdraw,
};
use tidegate_rpc::status::causes_of;
use tokio::sync::{OwnedMutexGuard, Semaphore};

use super::catalogs::Catalogs;
use super::entry_files::EntryFiles;
use super::spec_of;
use crate::embedded::{OpenOptions, TableEngine};
use crate::lake::Lake;
use crate::reader::Reader;

/// The default of `iceberg_interval`. After an expensive v3 publication, it is longer, up to the maximum.
const INTERVAL: Duration = Duration::from_secs(10);
const PACED_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// How long a publication is trusted to exist: Spark's `VACUUM` deletes the metadata of an idle table.
const TRUSTED: Duration = Duration::from_secs(3_600);
const CONCURRENT_PUBLICATIONS: usize = 4;

/// Publishes the tables of a process, and remembers how far it has come. It never commits.
#[derive(Debug)]
pub struct Publications {
    lake: Lake,
    member: Arc<Member>,
    cluster: Arc<ClusterAccess>,
    entry_files: EntryFiles,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    tables: Mutex<BTreeMap<String, Progress>>,
    running: Semaphore,
    registering: Semaphore,
    /// Has a further reference for each pipeline that is running.
    deferrals: Arc<()>,
    catalogs: Catalogs,
}

#[derive(Debug, Default)]
struct Progress {
    /// Held while the table is published or dropped.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while its entries are updated or it is dropped. It is taken before `turn`.
    entries_turn: Arc<tokio::sync::Mutex<()>>,
    /// Held by the background task that waits for `entries_turn`.
    entries_queue: Arc<tokio::sync::Mutex<()>>,
    /// The latest version whose entries have yet to be updated.
    pending: Option<Box<EntryUpdate>>,
    /// Whether a publication waits for the interval to pass.
    is_scheduled: bool,
    /// When the last one began, on the monotonic clock.
    started_ns: Option<u64>,
    /// The interval that the cost of the last one asks for.
    paced_interval: Duration,
    /// When one last found that the published files exist.
    checked_ns: Option<u64>,
    /// The version that the last one published, if it succeeded.
    done: Option<(String, TableVersion)>,
}

/// A version whose metadata is published, or has failed to be.
#[derive(Debug)]
struct EntryUpdate {
    location: String,
    snapshot: Arc<TableSnapshot>,
    published: Option<Published>,
    has_failed: bool,
    /// Whether to call the catalogs even if no entry must change.
    checks: bool,
}

impl Publications {
    pub(crate) fn new(entry_files: EntryFiles, options: &OpenOptions) -> Self {
        let (lake, member) = (&entry_files.lake, &entry_files.member);
        Self {
            catalogs: Catalogs::new(lake.clone(), Arc::clone(member), options),
            lake: lake.clone(),
            member: Arc::clone(member),
            cluster: Arc::clone(&entry_files.cluster),
            entry_files,
            clock: Arc::clone(&options.clock),
            random: Arc::clone(&options.random),
            tables: Mutex::default(),
            running: Semaphore::new(CONCURRENT_PUBLICATIONS),
            registering: Semaphore::new(CONCURRENT_PUBLICATIONS),
            deferrals: Arc::default(),
        }
    }

    fn tables(&self) -> MutexGuard<'_, BTreeMap<String, Progress>> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, table: &str, action: impl FnOnce(&mut Progress) -> T) -> T {
        action(self.tables().entry(table.to_owned()).or_default())
    }

    /// Lets no commit wait for a catalog while the result is held. Without background maintenance, entries are then updated
    /// by [`Self::publish_before_exit`].
    #[must_use]
    pub fn defer_catalogs(&self) -> impl Send + Sync + use<> {
        Arc::clone(&self.deferrals)
    }

    /// Ends the catalog entries that a table of a moved or copied lake has inherited. Those of a lake that was taken over
    /// from `former_url` are deleted, so that they can be created for the new place. A copy only forgets them.
    pub(crate) async fn disinherit(&self, location: &str, former_url: Option<&str>) -> Result<()> {
        let root = self.lake.open(location)?;
        match former_url {
            Some(url) => {
                self.catalogs
                    .leave_catalogs((&root, &format!("{url}/{location}")), &[])
                    .await
            }
            None => tidegate_iceberg::forget_registrations(&root).await,
        }
    }

    /// Brings the Iceberg table up to date, and leaves the update of the entries pending.
    pub(super) async fn publish_metadata(&self, table: &str) {
        let turn = self.with(table, |own| Arc::clone(&own.turn));
        let _turn = turn.lock().await;
        let started_ns = Some(self.clock.monotonic_ns());
        self.with(table, |own| {
            (own.is_scheduled, own.started_ns) = (false, started_ns);
        });
        let Some((location, snapshot)) = self.head_to_publish(table).await else {
            return self.with(table, |own| own.done = None);
        };
        if !is_ever_published(&snapshot) {
            let done = Some((snapshot.metadata.id.clone(), snapshot.version));
            return self.with(table, |own| own.done = done);
        }
        let mut update = Box::new(EntryUpdate {
            location,
            snapshot,
            published: None,
            has_failed: false,
            checks: self.with(table, |own| self.since(own.checked_ns) >= TRUSTED),
        });
        let _running = self.running.acquire().await;
        let outcome = Box::pin(self.publish_version(table, &mut update)).await;
        match outcome {
            Ok(()) if update.checks => self.with(table, |own| own.checked_ns = started_ns),
            Ok(()) => {}
            Err(error) => {
                update.has_failed = true;
                Box::pin(self.report_failure(table, &update, &error)).await;
            }
        }
        self.with(table, |own| {
            update.checks |= own.pending.as_ref().is_some_and(|replaced| replaced.checks);
            let overhead = update.published.as_ref().and_then(Published::overhead);
            own.paced_interval = overhead.unwrap_or_default().paced_interval();
            own.pending = Some(update);
            own.done = None;
        });
    }

    /// As [`Self::update_entries`], unless another task already waits to do that.
    pub(super) async fn update_entries_unless_queued(&self, table: &str) {
        let queue = self.with(table, |own| Arc::clone(&own.entries_queue));
        if let Ok(queued) = queue.try_lock_owned() {
            self.update_entries(table, Some(queued)).await;
        }
    }

    /// Waits for a running update of the table's entries, and runs the pending one.
    async fn update_entries(&self, table: &str, queued: Option<OwnedMutexGuard<()>>) {
        let turn = self.with(table, |own| Arc::clone(&own.entries_turn));
        let _turn = turn.lock().await;
        drop(queued);
        let Some(update) = self.with(table, |own| own.pending.take()) else {
            return;
        };
        match Box::pin(self.register_version(table, &update)).await {
            // The earlier failure is reported, and both steps are retried.
            _ if update.has_failed => {}
            Ok(()) => {
                let done = (update.snapshot.metadata.id.clone(), update.snapshot.version);
                self.with(table, |own| {
                    own.done = own.pending.is_none().then_some(done);
                });
            }
            Err(error) => Box::pin(self.report_failure(table, &update, &error)).await,
        }
    }

    /// Makes the next publication repair what lost files or a killed publication left.
    pub(super) async fn distrust_publication(&self, table: &str) {
        if let Err(error) = self.remove_temporaries(table).await {
            tracing::warn!(table, %error, "failed to delete temporary Iceberg files");
        }
        self.with(table, |own| own.checked_ns = None);
    }

    /// Repairs and publishes the Iceberg table, and waits for its catalogs.
    pub(crate) async fn check_and_publish(&self, table: &str) {
        self.distrust_publication(table).await;
        self.publish_metadata(table).await;
        self.update_entries(table, None).await;
    }

    async fn remove_temporaries(&self, table: &str) -> Result<()> {
        let Some((location, _)) = self.head_to_publish(table).await else {
            return Ok(());
        };
        let turn = self.with(table, |own| Arc::clone(&own.turn));
        let _turn = turn.lock().await;
        for directory in DIRECTORIES {
            let path = format!("{location}/{directory}");
            self.lake.remove_temporaries(&path)?;
        }
        Ok(())
    }

    /// Publishes what is outstanding for these tables, and for those that this process has committed to.
    pub fn publish_before_exit<'a>(&'a self, tables: &'a [String]) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            for table in self.unpublished().into_keys() {
                if tables.contains(&table) || self.tables().contains_key(&table) {
                    self.publish_metadata(&table).await;
                    self.update_entries(&table, None).await;
                }
            }
        })
    }

    /// The location and latest version of a table, unless it is being dropped or is unreadable.
    async fn head_to_publish(&self, table: &str) -> Option<(String, Arc<TableSnapshot>)> {
        let read = async {
            let (_, state) = self.cluster.known_table_named(table).await?;
            Ok::<_, Error>((state, self.cluster.known_snapshot(table).await?))
        };
        // Batches and scrapes report an unreadable table, which may have nothing to do with Iceberg.
        let log =
            |error: &Error| tracing::debug!(table, %error, "failed to read a table to publish");
        let (state, snapshot) = Box::pin(read).await.inspect_err(log).ok()?;
        let is_dropping = matches!(state.status, TableStatus::Dropping { .. });
        (!is_dropping).then(|| (state.location.clone(), snapshot))
    }

    async fn report_failure(&self, table: &str, update: &EntryUpdate, error: &Error) {
        if error.code() == Code::TableNotFound {
            return;
        }
        let parts = [format!("{}: {error}", error.code())]
            .into_iter()
            .chain(causes_of(error).pop());
        let parts: Vec<_> = parts.chain(error.hint().map(str::to_owned)).collect();
        let reason = parts.join("; ");
        tracing::warn!(target: LOG_TARGET, table, reason, "publication failed");
        let record = async {
            Status::record_failure(
                &self.lake.open(&update.location)?,
                update.snapshot.version,
                reason,
            )
            .await
        };
        if let Err(error) = record.await {
            tracing::warn!(target: LOG_TARGET, table, %error, "failed to record why an Iceberg publication failed");
        }
    }

    async fn entry_location(
        &self,
        table: &str,
        update: &EntryUpdate,
        spec: &TableSpec,
    ) -> Result<Option<EntryLocation>> {
        let (files, root) = (&self.entry_files, self.lake.open(&update.location)?);
        let entries = Entry::wanted(table, spec);
        let is_shared = EntryFiles::keeps_shared_location(&root, &update.snapshot, spec, &entries);
        if is_shared.await? {
            return Ok(None);
        }
        let directory = files.entry_directory(table, spec)?;
        directory
            .map(|directory| self.lake.entry_location(directory, &update.location))
            .transpose()
    }

    async fn publish_version(&self, table: &str, update: &mut EntryUpdate) -> Result<()> {
        let spec = spec_of(table, &update.snapshot)?;
        if !spec.iceberg {
            return Ok(());
        }
        let root = self.lake.open(&update.location)?;
        let url = self.lake.url(&update.location);
        // An invalid location fails only the entries.
        if !update.checks
            && let Ok(Some(separate)) = self.entry_location(table, update, &spec).await
        {
            update.checks = separate
                .is_purged(&root, &Entry::wanted(table, &spec))
                .await?;
        }
        update.published = Some(
            self.publish_iceberg((&root, &url), &update.snapshot, update.checks)
                .await?,
        );
        Ok(())
    }

    async fn register_version(&self, table: &str, update: &EntryUpdate) -> Result<()> {
        let snapshot = &*update.snapshot;
        let spec = spec_of(table, snapshot)?;
        let entries = Entry::wanted(table, &spec);
        let _registering = match entries.is_empty() {
            true => None,
            false => Some(self.registering.acquire().await),
        };
        let head = self.head_to_publish(table).await;
        if head.is_none_or(|(_, head)| head.metadata.id != snapshot.metadata.id) {
            return Err(Error::new(Code::TableNotFound, "the table was dropped"));
        }
        let root = self.lake.open(&update.location)?;
        let url = self.lake.url(&update.location);
        let left = self.catalogs.leave_catalogs((&root, &url), &entries).await;
        // ORDER: this also deletes the records of the entries.
        let withdrawn = match !spec.iceberg && ever_had_iceberg(snapshot) {
            true => self.withdraw_iceberg(table, &root, snapshot.version).await,
            false => Ok(()),
        };
        let entry_location = self.entry_location(table, update, &spec).await?;
        let listing = Listing {
            root: &root,
            location: &url,
            snapshot,
            published: update.published.as_ref(),
            entry_location: entry_location.as_ref(),
        };
        let registered = self
            .catalogs
            .enter_catalogs(&entries, listing, update.checks)
            .await;
        withdrawn.and(left).and(registered)
    }

    async fn withdraw_iceberg(
        &self,
        table: &str,
        root: &TableRoot,
        version: TableVersion,
    ) -> Result<()> {
        let turn = self.with(table, |own| Arc::clone(&own.turn));
        let _turn = turn.lock().await;
        withdraw(root, version).await?;
        self.entry_files.expire_entry_files(table).await.map(drop)
    }

    async fn publish_iceberg(
        &self,
        (root, location): (&TableRoot, &str),
        snapshot: &TableSnapshot,
        checks_files: bool,
    ) -> Result<Published> {
        let publisher = Publisher {
            fresh_from: tidegate_apply::erasure::Erasures::of(snapshot)?
                .last_start()
                .map(|start| TableVersion(start.version)),
            checks_files,
            root,
            location,
            random: self.random.as_ref(),
            now_ms: self.clock.now_ms(),
        };
        Box::pin(publisher.publish(snapshot)).await
    }

    /// Claims the table's next publication, and returns how long it must wait. None if there is nothing to publish,
    /// or if one is waiting already.
    pub(super) async fn schedule_publication(&self, table: &str) -> Option<Duration> {
        let (_, snapshot) = self.head_to_publish(table).await?;
        if !is_ever_published(&snapshot) {
            let started_ns = Some(self.clock.monotonic_ns());
            let done = Some((snapshot.metadata.id.clone(), snapshot.version));
            self.with(table, |own| (own.started_ns, own.done) = (started_ns, done));
            return None;
        }
        // The publication reports an invalid spec.
        let interval = spec_of(table, &snapshot)
            .ok()
            .and_then(|spec| spec.iceberg_interval?.ms());
        self.with(table, |own| {
            let paced = own.paced_interval.clamp(INTERVAL, PACED_INTERVAL_MAX);
            let interval = interval.map_or(paced, |ms| Duration::from_millis(ms.unsigned_abs()));
            let wait = interval.saturating_sub(self.since(own.started_ns));
            (!std::mem::replace(&mut own.is_scheduled, true)).then_some(wait)
        })
    }

    fn since(&self, time_ns: Option<u64>) -> Duration {
        let now_ns = self.clock.monotonic_ns();
        let since = |then_ns| Duration::from_nanos(now_ns.saturating_sub(then_ns));
        time_ns.map_or(Duration::MAX, since)
    }

    /// Whether this process has recently published that version, or found nothing to publish.
    fn has_published(&self, table: &str, id: &str, version: TableVersion) -> bool {
        self.tables().get(table).is_some_and(|own| {
            let is_done = own
                .done
                .as_ref()
                .is_some_and(|done| done.0 == id && done.1 == version);
            is_done && self.since(own.started_ns) < TRUSTED
        })
    }

    /// The lags in seconds of a table's Iceberg publication and of its slowest catalog entry, if it has those.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub fn publication_lags<'a>(
        &'a self,
        table: &'a str,
    ) -> BoxFuture<'a, Result<[Option<f64>; 2]>> {
        Box::pin(async move {
            let snapshot = self.cluster.known_snapshot(table).await?;
            if !is_ever_published(&snapshot) {
                return Ok([None; 2]);
            }
            if self.has_published(table, &snapshot.metadata.id, snapshot.version) {
                let spec = spec_of(table, &snapshot)?;
                return Ok([spec.iceberg, !Entry::wanted(table, &spec).is_empty()]
                    .map(|has| has.then_some(0.0)));
            }
            let (_, state) = self.cluster.known_table_named(table).await?;
            let (place, now_ms) = ((table, state.location.as_str()), self.clock.now_ms());
            let status = self.lake.iceberg_status(place, &snapshot, now_ms).await?;
            let entries = self.lake.catalog_statuses(place, &snapshot, now_ms).await?;
            let slowest = entries
                .iter()
                .map(|entry| entry.lag_seconds)
                .reduce(f64::max);
            Ok([status.map(|status| status.lag_seconds), slowest])
        })
    }

    /// The tables whose latest version may be unpublished. Forgets the tables that were dropped.
    pub(super) fn unpublished(&self) -> BTreeMap<String, (TableId, TableVersion)> {
        let state = self.member.state();
        let is_needed = |name: &String, own: &mut Progress| {
            state.names.contains_key(name)
                || Arc::strong_count(&own.turn) > 1
                || Arc::strong_count(&own.entries_turn) > 1
        };
        self.tables().retain(is_needed);
        let tables = state.tables.iter();
        let heads =
            tables.filter_map(|(id, table)| Some((table.name.clone(), (id.clone(), table.head?))));
        heads
            .filter(|(name, (id, head))| !self.has_published(name, &id.0, *head))
            .collect()
    }
}

impl TableEngine {
    /// To be called after a commit that is neither a batch nor a compaction.
    pub fn after_commit<'a>(&'a self, table: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.note_heads();
            self.publish(table).await;
        })
    }

    /// Brings the Iceberg table and the catalog entries up to date, if the table has or had them.
    pub(crate) async fn publish(&self, table: &str) {
        self.publications.publish_metadata(table).await;
        let publications = &self.publications;
        if Arc::strong_count(&publications.deferrals) == 1 {
            return self.publications.update_entries(table, None).await;
        }
        let background = self.scheduling.background().upgrade();
        if let Some(background) = background
            && publications.with(table, |own| own.pending.is_some())
        {
            background.update_entries(table);
        }
    }

    /// Drops a table and its catalog entries while none of its publications runs. Kept files keep their entries.
    pub(crate) async fn drop_published(&self, table: &str, keep_files: bool) -> Result<()> {
        let (_, state) = self.cluster().table_named(table).await?;
        // State goes first: a view can rebuild it, but nothing would remove it after the view.
        self.drop_state_tables(&self.state_tables(table)).await?;
        let publications = &self.publications;
        let entries_turn = publications.with(table, |own| Arc::clone(&own.entries_turn));
        let _entries_turn = entries_turn.lock().await;
        let turn = publications.with(table, |own| Arc::clone(&own.turn));
        let _turn = turn.lock().await;
        if !keep_files {
            let root = self.lake().open(&state.location)?;
            publications
                .catalogs
                .leave_catalogs_for_drop(table, &root, &self.lake().url(&state.location))
                .await;
            if let Err(error) = self.lake().delete_entry_files(&state.location).await {
                tracing::warn!(target: LOG_TARGET, table, %error, "metadata files may remain in the table's iceberg_location");
            }
        }
        self.coordinator
            .definitions
            .drop_table(table, keep_files)
            .await
    }
}

impl Lake {
    /// The status of a table's Iceberg publication; None for a table without.
    pub(crate) async fn iceberg_status(
        &self,
        (table, location): (&str, &str),
        snapshot: &TableSnapshot,
        now_ms: i64,
    ) -> Result<Option<Status>> {
        let spec = spec_of(table, snapshot)?;
        if !spec.iceberg {
            return Ok(None);
        }
        let (root, entries) = (self.open(location)?, Entry::wanted(table, &spec));
        Box::pin(Status::read(&root, snapshot, &entries, now_ms))
            .await
            .map(Some)
    }
}

impl Reader {
    /// The warnings of a table's latest version, and why Iceberg readers or a catalog entry are behind it, as
    /// `CODE: message`.
    ///
    /// # Errors
    /// That of `latest`, or a storage error.
    pub fn problems<'a>(
        &'a self,
        table: &'a str,
        latest: Result<Arc<TableSnapshot>>,
    ) -> BoxFuture<'a, Result<TableProblems>> {
        Box::pin(async move {
            let snapshot = latest?;
            let mut problems = TableProblems::of(&snapshot)?;
            if !is_ever_published(&snapshot) || !Status::has_ever_failed(&self.root(table)?).await?
            {
                return Ok(problems);
            }
            let description = self.describe(table).await?;
            let of_iceberg = description.iceberg.and_then(|status| status.error);
            let of_entries = description
                .catalogs
                .into_iter()
                .find_map(|status| status.error);
            problems.publication_error = of_iceberg.or(of_entries);
            Ok(problems)
        })
    }
}

pub(super) fn ever_had_iceberg(snapshot: &TableSnapshot) -> bool {
    snapshot.property(properties::MAX_FIELD_ID).is_some()
}

fn is_ever_published(snapshot: &TableSnapshot) -> bool {
    ever_had_iceberg(snapshot) || snapshot.property(properties::UNITY_CATALOG).is_some()
}
