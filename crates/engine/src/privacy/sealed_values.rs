//! Values that the job of a statement keeps for its retries, such as the variables of a script.
//!
//! They are encrypted, and no list shows them. Nothing tells whose they are, so every erasure discards them all.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_apply::passing::{seal, unseal};
use tidegate_change::{Digest, Result};
use tidegate_cluster::metadata::{Job, JobOutcome};

use crate::embedded::TableEngine;

const LABEL: &str = "values of a statement";
/// The member of a statement's stored result that has this type.
const MEMBER: &str = "sealed";

/// Encrypted text, in hexadecimal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SealedValues(String);

async fn key(tables: &TableEngine) -> Result<Digest> {
    Ok(tables
        .metadata_keys()
        .await?
        .stored(Digest::of(LABEL.as_bytes())))
}

impl SealedValues {
    /// Encrypts a text. A stored result must keep it as its member `sealed`.
    ///
    /// # Errors
    /// Those of the metadata log.
    pub async fn new(tables: &TableEngine, text: String) -> Result<Self> {
        Ok(Self(hex::encode(seal(
            key(tables).await?,
            LABEL,
            text.into_bytes(),
        )?)))
    }

    /// The text, unless it is damaged.
    ///
    /// # Errors
    /// Those of the metadata log.
    pub async fn open(&self, tables: &TableEngine) -> Result<Option<String>> {
        let key = key(tables).await?;
        let plain = hex::decode(&self.0)
            .ok()
            .and_then(|sealed| unseal(key, LABEL, sealed));
        Ok(plain.and_then(|bytes| String::from_utf8(bytes).ok()))
    }

    /// Removes them from all finished jobs.
    pub(super) async fn discard_all(tables: &TableEngine) -> Result<()> {
        let without = |job: &Job| {
            let mut result: Value = serde_json::from_str(job.statement_result()?).ok()?;
            result.as_object_mut()?.remove(MEMBER)?;
            let mut job = job.clone();
            job.end.as_mut()?.0 = JobOutcome::Succeeded(result.to_string());
            Some(job)
        };
        let jobs = Vec::from_iter(
            tables
                .cluster()
                .state()
                .await?
                .jobs
                .all()
                .filter_map(|job| without(job)),
        );
        if !jobs.is_empty() {
            tables.coordinator.privacy.redact_jobs(jobs).await?;
        }
        Ok(())
    }
}
