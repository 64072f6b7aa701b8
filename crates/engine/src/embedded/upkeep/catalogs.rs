//! Keeps a table's entries in the user's catalogs.

use std::sync::{Arc, PoisonError};

use tidegate_change::{Error, Result};
use tidegate_cluster::Stores;
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_iceberg::{
    Catalog, CatalogKind, CatalogStatus, Entry, Listing, deregister, register, registered,
};

use super::spec_of;
use crate::embedded::Embedded;
use crate::lake::Lake;

impl Embedded {
    fn catalog(&self, kind: CatalogKind) -> Result<Arc<dyn Catalog>> {
        let open = self.upkeep.publications.catalogs.lock();
        let mut open = open.unwrap_or_else(PoisonError::into_inner);
        match open.get(&kind) {
            Some(catalog) => Ok(Arc::clone(catalog)),
            None => Ok(Arc::clone(
                open.entry(kind)
                    .or_insert(self.options.stores.catalog(kind)?),
            )),
        }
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
                let entered =
                    async { register(&*self.catalog(entry.kind)?, entry, table, checks).await };
                errors.extend(Box::pin(entered).await.err());
            }
        }
        joined(errors)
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
            let deleted = deregister(self.catalog(entry.kind), &entry, root, location);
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
