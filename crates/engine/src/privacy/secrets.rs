//! Chooses the keys of stored digests: a table's `mask_secret`, or else the secret of the metadata.

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_apply::load_masks;
use tidegate_change::spec::{Mask, ResolvedSpec};
use tidegate_change::{Result, TableSpec};
use tidegate_cluster::metadata::Job;

use crate::embedded::TableEngine;
use crate::input::DigestKeys;
use crate::reader::resolved_spec;

impl TableEngine {
    /// The keys of digests that belong to no table.
    ///
    /// # Errors
    /// Those of the metadata log.
    pub async fn metadata_keys(&self) -> Result<DigestKeys> {
        let secret = self.coordinator.privacy.secret().await?;
        Ok(DigestKeys::default().with_secret(&secret.0))
    }

    /// The keys of a table's digests.
    ///
    /// # Errors
    /// Those of the metadata log.
    pub async fn table_keys(&self, spec: &TableSpec) -> Result<DigestKeys> {
        Ok(self.metadata_keys().await?.with_table_secret(spec))
    }

    /// Keys the digests in the records of finished jobs. Returns whether any record changed.
    ///
    /// # Errors
    /// Those of the metadata log.
    pub async fn key_jobs(&self, jobs: &[Arc<Job>], keys: &DigestKeys) -> Result<bool> {
        let mut keyed = Vec::new();
        for job in jobs {
            keyed.extend(keys.keyed_job(job)?);
        }
        if keyed.is_empty() {
            return Ok(false);
        }
        self.coordinator.privacy.redact_jobs(keyed).await?;
        Ok(true)
    }

    /// The keys of the digests of a table's input; none unless that input has hidden values.
    ///
    /// # Errors
    /// A storage failure, or a missing secret.
    pub fn input_keys<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<DigestKeys>> {
        Box::pin(async move {
            let resolved = self.readable_spec(table).await?;
            let Some(resolved) = resolved.filter(|resolved| resolved.spec.guards_rejects()) else {
                return Ok(DigestKeys::default());
            };
            load_masks(&resolved)?;
            let mut keys = self.table_keys(&resolved.spec).await?;
            keys.requires_secret = resolved.spec.mask.values().any(|mask| *mask == Mask::Hash);
            Ok(keys)
        })
    }

    /// None if the log is invalid. The batch then fails too, and quarantines the table.
    pub(crate) async fn readable_spec(&self, table: &str) -> Result<Option<ResolvedSpec>> {
        let snapshot = match self.cluster().known_snapshot(table).await {
            // Stale metadata can name a version that has expired.
            Err(error) if !error.code().is_io_failure() => {
                let log = self.reader().log(table)?;
                log.snapshot(None).await.map(Arc::new)
            }
            snapshot => snapshot,
        };
        match snapshot.and_then(|snapshot| resolved_spec(table, &snapshot)) {
            Err(error) if error.code().is_io_failure() => Err(error),
            resolved => Ok(resolved.ok()),
        }
    }
}
