//! When Iceberg metadata is published: after each commit in a one-shot command, and coalesced in the background.
//!
//! A failure is logged and stored for `table describe`, and never fails the commit that it follows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidegate_change::spec::{Retention, TableSpec};
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_cluster::Stores;
use tidegate_cluster::metadata::{TableId, TableStatus};
use tidegate_delta::{TableRoot, TableSnapshot, properties};
use tidegate_iceberg::{Glue, GlueTable, Publisher, Status, withdraw};
use tokio::sync::Semaphore;

use super::spec_of;
use crate::embedded::Embedded;
use crate::lake::Lake;

/// The default of `iceberg_interval`.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long a publication is trusted to exist: Spark's `VACUUM` deletes the metadata of an idle table.
const TRUSTED: Duration = Duration::from_secs(3_600);
const CONCURRENT_PUBLICATIONS: usize = 4;

/// What a process knows about its publications.
#[derive(Debug)]
pub(super) struct Publications {
    tables: Mutex<BTreeMap<String, Progress>>,
    running: Semaphore,
    glue: Mutex<Option<Glue>>,
}

impl Default for Publications {
    fn default() -> Self {
        Self {
            tables: Mutex::default(),
            running: Semaphore::new(CONCURRENT_PUBLICATIONS),
            glue: Mutex::default(),
        }
    }
}

#[derive(Debug, Default)]
struct Progress {
    /// Held while the table is published or dropped.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Whether a publication waits for the interval to pass.
    is_scheduled: bool,
    /// When the last one began, on the monotonic clock.
    started_ns: Option<u64>,
    /// The version that it published, if it succeeded.
    done: Option<(String, TableVersion)>,
}

impl Publications {
    fn tables(&self) -> MutexGuard<'_, BTreeMap<String, Progress>> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, table: &str, action: impl FnOnce(&mut Progress) -> T) -> T {
        action(self.tables().entry(table.to_owned()).or_default())
    }
}

impl Embedded {
    /// To be called after a commit that is neither a batch nor a compaction.
    pub(crate) async fn after_commit(&self, table: &str) {
        self.note_heads();
        self.publish(table).await;
    }

    /// Brings the Iceberg table and its Glue entry up to date, if the table has or had them.
    pub(crate) async fn publish(&self, table: &str) {
        let publications = &self.upkeep.publications;
        let turn = publications.with(table, |own| Arc::clone(&own.turn));
        let _turn = turn.lock().await;
        let started_ns = Some(self.options.clock.monotonic_ns());
        publications.with(table, |own| {
            (own.is_scheduled, own.started_ns) = (false, started_ns)
        });
        let done = match Box::pin(self.publish_head(table)).await {
            Ok(done) => Some(done),
            Err(error) if error.code() == Code::TableNotFound => None,
            Err(error) => {
                tracing::warn!(table, %error, hint = error.hint(), "Iceberg publication failed");
                None
            }
        };
        publications.with(table, |own| own.done = done);
    }

    /// Publishes what is outstanding for these tables, and for those that this process has committed to.
    pub async fn publish_before_exit(&self, tables: &[String]) {
        for table in self.unpublished().into_keys() {
            if tables.contains(&table) || self.upkeep.publications.tables().contains_key(&table) {
                self.publish(&table).await;
            }
        }
    }

    async fn publish_head(&self, table: &str) -> Result<(String, TableVersion)> {
        let (_, state) = self.coordinator.known_table_named(table).await?;
        if matches!(state.status, TableStatus::Dropping { .. }) {
            return Err(Error::new(
                Code::TableNotFound,
                "the table is being dropped",
            ));
        }
        let snapshot = self.coordinator.known_snapshot(table).await?;
        if ever_had_iceberg(&snapshot) {
            let _running = self.upkeep.publications.running.acquire().await;
            let root = self.lake().open(&state.location)?;
            let url = self.lake().url(&state.location);
            if let Err(error) = self.publish_version(table, (&root, &url), &snapshot).await {
                if error.code() != Code::TableNotFound
                    && let Err(error) =
                        Status::record_failure(&root, snapshot.version, &error).await
                {
                    tracing::warn!(table, %error, "failed to record why an Iceberg publication failed");
                }
                return Err(error);
            }
        }
        Ok((snapshot.metadata.id.clone(), snapshot.version))
    }

    async fn publish_version(
        &self,
        table: &str,
        (root, location): (&TableRoot, &str),
        snapshot: &TableSnapshot,
    ) -> Result<()> {
        let spec = spec_of(table, snapshot)?;
        let entry = glue_table(table, &spec);
        self.leave_glue(table, (root, location), entry.as_ref())
            .await?;
        if !spec.iceberg {
            return withdraw(root, snapshot.version).await;
        }
        let publisher = Publisher {
            root,
            location,
            random: self.options.random.as_ref(),
            now_ms: self.options.clock.now_ms(),
        };
        let published = Box::pin(publisher.publish(snapshot)).await?;
        match entry {
            Some(entry) => self.glue()?.register(root, &entry, &published).await,
            None => Ok(()),
        }
    }

    /// Deletes the table's Glue entry, unless it is `wanted`.
    async fn leave_glue(
        &self,
        table: &str,
        (root, location): (&TableRoot, &str),
        wanted: Option<&GlueTable>,
    ) -> Result<()> {
        let registered = GlueTable::registered(root).await?;
        let Some(entry) = registered.filter(|entry| Some(entry) != wanted) else {
            return Ok(());
        };
        let deleted = async { self.glue()?.deregister(root, &entry, location).await };
        if let Err(error) = deleted.await {
            tracing::warn!(table, %entry, %error, "failed to delete a Glue entry; delete it manually");
        }
        Ok(())
    }

    /// Drops a table and its Glue entry while none of its publications runs. Kept files keep their entry.
    pub(crate) async fn drop_published(&self, table: &str, keep_files: bool) -> Result<()> {
        let (_, state) = self.coordinator.table_named(table).await?;
        let publications = &self.upkeep.publications;
        let turn = publications.with(table, |own| Arc::clone(&own.turn));
        let _turn = turn.lock().await;
        if !keep_files {
            let (root, url) = (
                self.lake().open(&state.location)?,
                self.lake().url(&state.location),
            );
            if let Err(error) = self.leave_glue(table, (&root, &url), None).await {
                tracing::warn!(table, %error, "failed to look for a Glue entry to delete");
            }
        }
        self.coordinator.drop_table(table, keep_files).await
    }

    fn glue(&self) -> Result<Glue> {
        let glue = self.upkeep.publications.glue.lock();
        match &mut *glue.unwrap_or_else(PoisonError::into_inner) {
            Some(glue) => Ok(glue.clone()),
            none => Ok(none.insert(self.options.stores.glue()?).clone()),
        }
    }

    /// Claims the table's next publication, and returns how long it must wait. None if there is nothing to publish,
    /// or if one is waiting already.
    pub(super) async fn schedule_publication(&self, table: &str) -> Result<Option<Duration>> {
        let snapshot = self.coordinator.known_snapshot(table).await?;
        if !ever_had_iceberg(&snapshot) {
            let started_ns = Some(self.options.clock.monotonic_ns());
            let done = Some((snapshot.metadata.id.clone(), snapshot.version));
            self.upkeep
                .publications
                .with(table, |own| (own.started_ns, own.done) = (started_ns, done));
            return Ok(None);
        }
        let interval = spec_of(table, &snapshot)?
            .iceberg_interval
            .and_then(Retention::ms);
        let interval = interval.map_or(INTERVAL, |ms| Duration::from_millis(ms.unsigned_abs()));
        Ok(self.upkeep.publications.with(table, |own| {
            let wait = interval.saturating_sub(self.since_publication(own));
            (!std::mem::replace(&mut own.is_scheduled, true)).then_some(wait)
        }))
    }

    fn since_publication(&self, progress: &Progress) -> Duration {
        let now_ns = self.options.clock.monotonic_ns();
        let since = |started_ns| Duration::from_nanos(now_ns.saturating_sub(started_ns));
        progress.started_ns.map_or(Duration::MAX, since)
    }

    /// Whether this process has recently published that version, or found nothing to publish.
    fn has_published(&self, table: &str, id: &str, version: TableVersion) -> bool {
        self.upkeep
            .publications
            .tables()
            .get(table)
            .is_some_and(|own| {
                let is_done = own
                    .done
                    .as_ref()
                    .is_some_and(|done| done.0 == id && done.1 == version);
                is_done && self.since_publication(own) < TRUSTED
            })
    }

    /// The lag of a table's publication in seconds; None for a table without.
    pub(crate) async fn iceberg_lag(&self, table: &str) -> Result<Option<f64>> {
        let snapshot = self.coordinator.known_snapshot(table).await?;
        if self.has_published(table, &snapshot.metadata.id, snapshot.version) {
            return Ok(spec_of(table, &snapshot)?.iceberg.then_some(0.0));
        }
        let (_, state) = self.coordinator.known_table_named(table).await?;
        let (place, now_ms) = (
            (table, state.location.as_str()),
            self.options.clock.now_ms(),
        );
        let status = self.lake().iceberg_status(place, &snapshot, now_ms).await?;
        Ok(status.map(|status| status.lag_seconds))
    }

    /// The tables whose latest version may be unpublished. Forgets the tables that were dropped.
    pub(super) fn unpublished(&self) -> BTreeMap<String, (TableId, TableVersion)> {
        let state = self.member().state();
        let is_needed = |name: &String, own: &mut Progress| {
            state.names.contains_key(name) || Arc::strong_count(&own.turn) > 1
        };
        self.upkeep.publications.tables().retain(is_needed);
        let tables = state.tables.iter();
        let heads =
            tables.filter_map(|(id, table)| Some((table.name.clone(), (id.clone(), table.head?))));
        heads
            .filter(|(name, (id, head))| !self.has_published(name, &id.0, *head))
            .collect()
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
        let (root, entry) = (self.open(location)?, glue_table(table, &spec));
        Box::pin(Status::read(&root, snapshot, entry.as_ref(), now_ms))
            .await
            .map(Some)
    }
}

fn ever_had_iceberg(snapshot: &TableSnapshot) -> bool {
    snapshot.property(properties::MAX_FIELD_ID).is_some()
}

fn glue_table(table: &str, spec: &TableSpec) -> Option<GlueTable> {
    let database = spec.glue_database.as_deref()?;
    Some(GlueTable::new(database, table))
}
