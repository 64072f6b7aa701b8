//! Restoring a table to an earlier version, and recovering the metadata of a whole lake.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use serde::Serialize;
use tidegate_change::{BatchResult, Code, Error, Result, TableVersion};
use tidegate_cluster::catalog::Catalog;
use tidegate_cluster::coordinator::is_undone;
use tidegate_cluster::metadata::Passage;
use tidegate_cluster::{Restored, Stores};
use tidegate_delta::DeltaLog;
use tidegate_query::LoggedBatch;

use crate::embedded::TableEngine;
use crate::reader::Reader;
use crate::{OwnerChoice, OwnerFile};

/// What recovery did with one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RecoveredTable {
    /// Path within the lake.
    pub location: String,
    /// `adopted`, `updated`, `current`, `skipped` (not a Tidegate table) or `failed`.
    pub status: String,
    /// The name, if the table is registered.
    pub table: Option<String>,
    /// The latest version.
    pub version: Option<TableVersion>,
    /// Why it was skipped or failed.
    pub error: Option<String>,
}

impl RecoveredTable {
    const FAILED: &str = "failed";

    /// Whether the table needs an operator.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.status == Self::FAILED
    }

    fn note(&mut self, status: &str, error: &Error) {
        let hint = error
            .hint()
            .map(|hint| format!("; {hint}"))
            .unwrap_or_default();
        self.status = status.to_owned();
        self.error = Some(format!("{}: {error}{hint}", error.code()));
    }
}

impl Reader {
    /// The result of a batch that is in a table and was not undone by a restore.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub fn batch<'a>(
        &'a self,
        table: &'a str,
        id: &'a str,
    ) -> BoxFuture<'a, Result<Option<BatchResult>>> {
        Box::pin(async move {
            let snapshot = self.snapshot(table, None).await?;
            let mut batches = tidegate_query::batches(self.log(table)?, None);
            while let Some(LoggedBatch { result, .. }) = batches.try_next().await? {
                if result.batch_id.0 == id && !is_undone(&snapshot, result.version)? {
                    return Ok(Some(result));
                }
            }
            Ok(None)
        })
    }
}

impl TableEngine {
    /// Returns a table to an earlier version, as [`tidegate_cluster::coordinator::Reconciler::restore`].
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `INVALID_VERSION`, `EXPIRED`, or a storage error.
    pub fn restore<'a>(
        &'a self,
        table: &'a str,
        version: TableVersion,
    ) -> BoxFuture<'a, Result<Restored>> {
        Box::pin(async move {
            let restored = self.in_order(table, Passage::Edit, move |ordered| {
                Box::pin(
                    async move { ordered.coordinator.reconciler.restore(table, version).await },
                )
            });
            let restored = restored.await;
            self.after_commit(table).await;
            restored
        })
    }

    /// Adopts every unknown Tidegate table of the lake and brings the known ones up to date. `choice` is for a lake at a
    /// new place.
    ///
    /// # Errors
    /// If the lake cannot be listed or holds no table. The failure of one table is reported in its entry.
    pub fn recover_lake(
        &self,
        choice: Option<OwnerChoice>,
    ) -> BoxFuture<'_, Result<Vec<RecoveredTable>>> {
        Box::pin(async move {
            let mut locations = BTreeSet::from_iter(self.lake().table_locations().await?);
            if locations.is_empty() {
                let message = format!("lake {}: found no Delta table", self.lake().shown_root());
                return Err(Error::new(Code::NotFound, message)
                    .with_hint("check --lake, and that the lake is mounted"));
            }
            let state = self.cluster().state().await?;
            let former_url = match choice {
                Some(choice) => {
                    let unique = self.options.random.next_u64();
                    OwnerFile::new(self.lake(), &state)
                        .choose(choice, unique)
                        .await?
                }
                None => None,
            };
            let has_inherited = choice == Some(OwnerChoice::AsCopy) || former_url.is_some();

            let known = Catalog::of(&state).tables;
            locations.extend(known.iter().map(|table| table.location.clone()));
            let mut report = Vec::new();
            for location in locations {
                let table = known
                    .iter()
                    .find(|table| table.location == location)
                    .map(|table| table.name.clone());
                let mut entry = RecoveredTable {
                    location,
                    table,
                    ..RecoveredTable::default()
                };
                let recovered = async {
                    if has_inherited {
                        self.publications
                            .disinherit(&entry.location, former_url.as_deref())
                            .await?;
                    }
                    self.recover_table(&mut entry).await
                };
                match Box::pin(recovered).await {
                    Ok(status) => entry.status = status.to_owned(),
                    Err(error)
                        if matches!(error.code(), Code::InvalidArgument | Code::TableNotFound) =>
                    {
                        entry.note("skipped", &error);
                    }
                    Err(error) => entry.note(RecoveredTable::FAILED, &error),
                }
                report.push(entry);
            }
            self.note_heads();
            Ok(report)
        })
    }

    async fn recover_table(&self, entry: &mut RecoveredTable) -> Result<&'static str> {
        let Some(name) = &entry.table else {
            let name = self.adopt(&entry.location, None).await?;
            entry.version = self.newest_version(&name).await?;
            entry.table = Some(name);
            return Ok("adopted");
        };
        let before = self.newest_version(name).await?;
        entry.version = Some(self.coordinator.reconciler.synchronize(name).await?);
        self.publish(name).await;
        Ok(if entry.version == before {
            "current"
        } else {
            "updated"
        })
    }

    /// Rejects a lake that holds none of the known tables, such as an empty mount point.
    pub(crate) async fn require_own_lake(&self) -> Result<()> {
        let tables = Catalog::of(&*self.cluster().state().await?).tables;
        for table in &tables {
            if DeltaLog::new(self.lake().open(&table.location)?)
                .latest_version()
                .await?
                .is_some()
            {
                return Ok(());
            }
        }
        let Some(table) = tables.first() else {
            return Ok(());
        };
        let message = format!(
            "lake {}: holds none of this node's tables, such as {}",
            self.lake().shown_root(),
            table.name
        );
        Err(Error::new(Code::InvalidArgument, message).with_hint(
            "check --lake, and that the lake is mounted; use a new data directory for a new lake",
        ))
    }
}
