//! Keeps a table's entries in the user's catalogs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::Stores;
use tidegate_cluster::metadata::replicated::Member;
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_iceberg::{
    Catalog, CatalogKind, CatalogStatus, Entry, LOG_TARGET, Listing, deregister, register,
    registered,
};

use super::spec_of;
use crate::lake::Lake;
use crate::stores::RemoteStores;
use crate::{OpenOptions, OwnerFile};

/// A call that fails after this long has timed out. The catalog is then not called for as long.
const TIMED_OUT_NS: u64 = 10_000_000_000;

/// The clients of a process.
#[derive(Debug)]
pub(super) struct Catalogs {
    lake: Lake,
    member: Arc<Member>,
    stores: RemoteStores,
    clock: Arc<dyn Clock>,
    open: Mutex<BTreeMap<CatalogKind, Arc<dyn Catalog>>>,
    /// When a call last timed out, on the monotonic clock.
    timeouts_ns: Mutex<BTreeMap<CatalogKind, u64>>,
}

impl Catalogs {
    pub(super) fn new(lake: Lake, member: Arc<Member>, options: &OpenOptions) -> Self {
        Self {
            lake,
            member,
            stores: options.stores.clone(),
            clock: Arc::clone(&options.clock),
            open: Mutex::default(),
            timeouts_ns: Mutex::default(),
        }
    }

    /// A client exists only once the lake is known to be this deployment's.
    async fn catalog(&self, kind: CatalogKind) -> Result<Arc<dyn Catalog>> {
        let open = || self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(catalog) = open().get(&kind) {
            return Ok(Arc::clone(catalog));
        }
        let catalog = self.stores.catalog(kind)?;
        let owner = OwnerFile::new(&self.lake, &self.member.state());
        Box::pin(owner.claim()).await?.require_own()?;
        Ok(Arc::clone(open().entry(kind).or_insert(catalog)))
    }

    /// Brings the entries up to date, each whatever becomes of the others. Returns one error with the text of all.
    pub(super) async fn enter_catalogs(
        &self,
        entries: &[Entry],
        table: Listing<'_>,
        checks: bool,
    ) -> Result<()> {
        let mut errors = Vec::new();
        for entry in entries {
            if table.published.is_some() || !entry.kind.is_iceberg() {
                errors.extend(
                    Box::pin(self.enter_catalog(entry, table, checks))
                        .await
                        .err(),
                );
            }
        }
        joined(errors)
    }

    /// Fails at once after a recent timeout, so that many tables do not each wait for one.
    async fn enter_catalog(&self, entry: &Entry, table: Listing<'_>, checks: bool) -> Result<()> {
        let timeouts_ns = &self.timeouts_ns;
        let timeouts_ns = || timeouts_ns.lock().unwrap_or_else(PoisonError::into_inner);
        let started_ns = self.clock.monotonic_ns();
        let last_ns = timeouts_ns().get(&entry.kind).copied();
        if last_ns.is_some_and(|last_ns| started_ns < last_ns + TIMED_OUT_NS) {
            let message =
                format!("catalog entry {entry}: no response from the catalog to an earlier call");
            return Err(Error::new(Code::Unavailable, message));
        }
        let outcome = register(&*self.catalog(entry.kind).await?, entry, table, checks).await;
        let ended_ns = self.clock.monotonic_ns();
        if ended_ns >= started_ns + TIMED_OUT_NS
            && outcome
                .as_ref()
                .is_err_and(|error| error.code() == Code::Unavailable)
        {
            timeouts_ns().insert(entry.kind, ended_ns);
        }
        outcome
    }

    /// Deletes all entries of a table. Nothing retries a failure, so the user is told how to finish.
    pub(super) async fn leave_catalogs_for_drop(&self, table: &str, root: &TableRoot, url: &str) {
        for kind in CatalogKind::ALL {
            match registered(root, kind).await {
                Ok(None) => {}
                Ok(Some(entry)) => {
                    if let Err(error) =
                        Box::pin(deregister(self.catalog(kind).await, &entry, root, url)).await
                    {
                        tracing::warn!(target: LOG_TARGET, table, %error, "a catalog entry may remain; {}", entry.removal_advice());
                    }
                }
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, table, %error, "failed to check for a catalog entry, which may remain");
                }
            }
        }
    }

    /// Deletes the table's entries that are not `wanted`.
    pub(super) async fn leave_catalogs(
        &self,
        (root, location): (&TableRoot, &str),
        wanted: &[Entry],
    ) -> Result<()> {
        let known =
            futures::future::try_join_all(CatalogKind::ALL.map(|kind| registered(root, kind)))
                .await?;
        let mut errors = Vec::new();
        for entry in known
            .into_iter()
            .flatten()
            .filter(|entry| !wanted.contains(entry))
        {
            let deleted = deregister(self.catalog(entry.kind).await, &entry, root, location);
            errors.extend(Box::pin(deleted).await.err());
        }
        joined(errors)
    }
}

fn joined(errors: Vec<Error>) -> Result<()> {
    let joined = errors
        .into_iter()
        .reduce(|first, next| next.context(format!("{first}; also")));
    joined.map_or(Ok(()), Err)
}

impl Lake {
    /// The status of each catalog entry that a table should have.
    pub(crate) async fn catalog_statuses(
        &self,
        (table, location): (&str, &str),
        snapshot: &TableSnapshot,
        now_ms: i64,
    ) -> Result<Vec<CatalogStatus>> {
        let mut statuses = Vec::new();
        for entry in Entry::wanted(table, &spec_of(table, snapshot)?) {
            statuses.push(
                Box::pin(CatalogStatus::read(
                    &self.open(location)?,
                    snapshot,
                    &entry,
                    now_ms,
                ))
                .await?,
            );
        }
        Ok(statuses)
    }
}
