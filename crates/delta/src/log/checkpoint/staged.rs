//! A checkpoint that is written outside the log and then moved into it.

use object_store::ObjectStoreExt;
use tidegate_change::{AttemptId, Code, Error, Result, TableVersion};

use super::CheckpointBudget;
use crate::error::storage;
use crate::log::{DeltaLog, TableSnapshot};
use crate::names;
use crate::table::TableRoot;
use crate::upload::Upload;

/// A cloud store renames by one copy request, which must finish within 30 seconds, and on S3 cannot exceed 5 GB.
const RENAME_BYTES_MAX: u64 = 256 << 20;

/// The staged files of a checkpoint and its hint. Deleting them prevents their publication.
#[derive(Debug)]
pub struct StagedCheckpoint {
    root: TableRoot,
    paths: [String; 2],
}

impl DeltaLog {
    /// The staged checkpoint of an attempt; nothing is written yet.
    #[must_use]
    pub fn staged_checkpoint(&self, attempt: AttemptId) -> StagedCheckpoint {
        StagedCheckpoint {
            root: self.root().clone(),
            paths: [0, 1].map(|n| format!("{}/{attempt}-{n}.parquet", names::STAGED_DIRECTORY)),
        }
    }
}

impl StagedCheckpoint {
    /// Writes the staged files. They omit the files that were removed until `forgotten_ms`, whatever the retention.
    /// Returns the checkpoint's size.
    ///
    /// # Errors
    /// A storage error.
    pub async fn write(
        &self,
        snapshot: &TableSnapshot,
        now_ms: i64,
        forgotten_ms: Option<i64>,
        budget: &CheckpointBudget,
    ) -> Result<u64> {
        let log = DeltaLog::new(self.root.clone());
        super::write(
            &log,
            snapshot,
            (now_ms, forgotten_ms),
            self.paths.clone(),
            budget,
        )
        .await
    }

    /// Moves the staged files into the log. `bytes` is the result of [`Self::write`].
    ///
    /// # Errors
    /// `NOT_FOUND` if they were deleted, or another storage error.
    pub async fn publish(&self, version: TableVersion, bytes: u64) -> Result<()> {
        let [checkpoint, hint] = &self.paths;
        if bytes <= RENAME_BYTES_MAX {
            self.rename(checkpoint, &names::checkpoint(version)).await?;
        } else {
            Box::pin(self.move_in_parts(version)).await?;
        }
        self.rename(hint, names::LAST_CHECKPOINT).await
    }

    async fn rename(&self, from: &str, to: &str) -> Result<()> {
        let from = self.root.location(from)?;
        let to = self.root.location(to)?;
        let renamed = self.root.store().rename(&from, &to).await;
        renamed.map_err(|e| storage(&from, e))
    }

    /// Unlike a rename, an upload can complete after the staged file was deleted, if this process pauses after its
    /// last read. The checkpoint is therefore withdrawn if its commit has left the log in the meantime.
    async fn move_in_parts(&self, version: TableVersion) -> Result<()> {
        let [staged, _] = &self.paths;
        let from = self.root.location(staged)?;
        let to = names::checkpoint(version);
        let failed = |e| storage(&from, e);
        let store = self.root.store();
        let log = DeltaLog::new(self.root.clone());
        // ORDER: the commit is this table's, because the staged file still exists after it was read.
        let commit = log.read_slot(version).await?;
        let bytes = store.head(&from).await.map_err(failed)?.size;
        let mut upload = Upload::in_table(&self.root, &to)?;
        let mut start = 0;
        while start < bytes {
            let part_bytes = u64::try_from(upload.missing_bytes()).unwrap_or(bytes);
            let end = bytes.min(start + part_bytes);
            let part = store.get_range(&from, start..end).await.map_err(failed)?;
            upload.write(&part).await?;
            start = end;
            // A local store never suspends.
            tokio::task::yield_now().await;
        }
        store.head(&from).await.map_err(failed)?;
        // An upload whose response was lost may have completed too.
        let finished = upload.finish().await;
        if log.read_slot(version).await? != commit {
            self.root.delete(&to).await?;
            let message = format!("version {version}: deleted while its checkpoint was published");
            return Err(Error::new(Code::NotFound, message));
        }
        finished?;
        self.root.delete(staged).await
    }

    /// Deletes the staged files.
    ///
    /// # Errors
    /// A storage error.
    pub async fn discard(&self) -> Result<()> {
        for path in &self.paths {
            self.root.delete(path).await?;
        }
        Ok(())
    }
}
