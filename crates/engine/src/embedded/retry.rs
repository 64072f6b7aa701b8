//! Retries of a committed batch whose files were archived or renamed since.

use futures::future::BoxFuture;
use tidegate_change::spec::Mask;
use tidegate_change::{
    BatchId, BatchResult, Code, Digest, Error, Result, TableVersion, Warning, WarningCode,
};

use tidegate_cluster::metadata::{BatchKey, TableState};

use crate::embedded::TableEngine;
use crate::embedded::apply::Submission;
use crate::input::DigestKeys;
use crate::input::source::SourceSet;

/// A warning if a batch cannot be compared with the earlier ones, because the key of their digests is lost.
pub(super) fn lost_key_warning(
    key: &BatchKey,
    table: &TableState,
    keys: &DigestKeys,
) -> Option<Warning> {
    let is_new_content =
        key.id.0.starts_with("content-") && table.marks.iter().all(|mark| mark.id != key.id);
    let effect = if keys.has_lost_key(key.input_digest) {
        "this batch was skipped by its id; if its content differs, apply it under a new id"
    } else if is_new_content
        && table
            .marks
            .iter()
            .any(|mark| keys.has_lost_key(mark.input_digest))
    {
        "a batch from before then is applied again unless it has a batch id"
    } else {
        return None;
    };
    let message =
        format!("the secret of the table's input digests was lost or changed, so {effect}");
    Some(Warning::new(WarningCode::ReplayMismatch, message))
}

impl TableEngine {
    /// The stored result of a batch whose sources no longer exist; `error` if its id is not committed.
    ///
    /// # Errors
    /// `error`, or a storage error.
    pub fn without_sources<'a>(
        &'a self,
        table: &'a str,
        id: Option<&'a str>,
        error: Error,
    ) -> BoxFuture<'a, Result<BatchResult>> {
        Box::pin(async move {
            let Some(id) = id.filter(|id| !id.is_empty() && error.code() == Code::NotFound) else {
                return Err(error);
            };
            self.coordinator
                .result_of(table, &BatchId(id.to_owned()))
                .await?
                .map(BatchResult::into_repeated)
                .ok_or(error)
        })
    }

    /// The version and the input digest of the batch with this id, if the table still knows one.
    pub(super) async fn committed_version(
        &self,
        table: &str,
        id: &BatchId,
    ) -> Result<Option<(TableVersion, Digest)>> {
        let (_, state) = self.cluster().known_table_named(table).await?;
        if let Some(mark) = state.marks.iter().rev().find(|mark| mark.id == *id) {
            return Ok(Some((mark.version, mark.input_digest)));
        }
        let batch = self.coordinator.committed_batch(table, id).await?;
        Ok(batch.map(|batch| (batch.version, batch.digest)))
    }

    /// Whether a committed batch cannot be compared with a retry, because the key of its digest is lost.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub async fn has_lost_digest(&self, table: &str, id: &BatchId) -> Result<bool> {
        let digest = self
            .committed_version(table, id)
            .await?
            .map(|(_, digest)| digest);
        let Some(digest) =
            digest.filter(|digest| digest.to_hex().starts_with(DigestKeys::HEX_PREFIX))
        else {
            return Ok(false);
        };
        // A table with hashes cannot lose its secret, and this node need not have it.
        let resolved = self.readable_spec(table).await?;
        if resolved
            .is_none_or(|resolved| resolved.spec.mask.values().any(|mask| *mask == Mask::Hash))
        {
            return Ok(false);
        }
        let keys = self.input_keys(table).await?;
        Ok(!keys.is_empty() && keys.has_lost_key(digest))
    }

    /// The digest of a submission: that of the committed batch with its id, if only file names or the digest's key differ.
    pub(crate) async fn digest_of(
        &self,
        submission: &Submission,
        id: &BatchId,
        keys: &DigestKeys,
    ) -> Result<Digest> {
        let complete = |files| submission.options.with_snapshot(files);
        let table = submission.table.as_str();
        let files = &submission.sources.files;
        let content = complete(submission.input_digest);
        let sent = keys.stored(content);
        if keys.is_empty() && submission.options.named_id().is_none() {
            return Ok(sent);
        }
        let committed = self.coordinator.committed_batch(table, id).await?;
        // The name of uploaded rows depends on the key.
        let has_same_names = committed.as_ref().is_none_or(|batch| {
            batch.sources.is_empty()
                || files.iter().map(|file| &file.name).eq(&batch.sources)
                || files
                    .iter()
                    .all(|file| keys.upload_name(&file.name).is_some())
        });
        // A mark outlives its commit.
        let (_, state) = self.cluster().known_table_named(table).await?;
        let mark = state.marks.iter().rev().find(|mark| mark.id == *id);
        match mark
            .map(|mark| mark.input_digest)
            .or_else(|| committed.as_ref().map(|batch| batch.digest))
        {
            Some(known) if keys.forms(content).contains(&known) => return Ok(known),
            Some(known) if keys.has_lost_key(known) && has_same_names => return Ok(known),
            _ => {}
        }
        let Some(committed) = committed.filter(|batch| batch.sources.len() == files.len()) else {
            return Ok(sent);
        };
        if files.iter().map(|file| &file.name).eq(&committed.sources) {
            return Ok(sent);
        }
        let mut renamed = SourceSet::default();
        renamed.files.clone_from(files);
        for (file, name) in renamed.files.iter_mut().zip(committed.sources) {
            file.name = name;
        }
        let renamed = renamed
            .digest_with(&*self.options.workers, &submission.table)
            .await?;
        Ok(
            if keys.forms(complete(renamed)).contains(&committed.digest) {
                committed.digest
            } else {
                sent
            },
        )
    }
}
