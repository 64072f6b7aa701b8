//! How much log lies behind the newest checkpoint.

use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt};
use tidegate_change::{Result, TableVersion};

use super::{DeltaLog, checkpoint};
use crate::error::storage;
use crate::names;

/// The checkpoint that readers begin with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastCheckpoint {
    /// Its version.
    pub version: TableVersion,
    /// Its size; 0 if its writer did not record it.
    pub bytes: u64,
}

impl DeltaLog {
    /// The checkpoint that readers begin with; None before the first.
    ///
    /// # Errors
    /// What the store says.
    pub async fn last_checkpoint(&self) -> Result<Option<TableVersion>> {
        Ok(self
            .describe_last_checkpoint()
            .await?
            .map(|last| last.version))
    }

    /// The same with its size.
    ///
    /// # Errors
    /// A storage error.
    pub async fn describe_last_checkpoint(&self) -> Result<Option<LastCheckpoint>> {
        let hint = checkpoint::read_hint(&self.root).await?;
        Ok(hint.map(|hint| LastCheckpoint {
            version: TableVersion(hint.version),
            bytes: hint.size_in_bytes.unwrap_or(0),
        }))
    }

    /// Bytes of all commits behind a checkpoint, by a listing.
    ///
    /// # Errors
    /// What the store says.
    pub async fn bytes_behind(&self, checkpoint: Option<TableVersion>) -> Result<u64> {
        let root = &self.root;
        let directory = root.location(names::LOG_DIRECTORY)?;
        let listed = match checkpoint {
            None => root.store().list(Some(&directory)),
            Some(version) => {
                let behind = root.location(&names::commit(version))?;
                root.store().list_with_offset(Some(&directory), &behind)
            }
        };
        let sum = listed.try_fold(0, |sum, object| {
            let counts = object.location.as_ref().ends_with(".json");
            std::future::ready(Ok(if counts { sum + object.size } else { sum }))
        });
        sum.await.map_err(|e| storage(&directory, e))
    }

    /// Bytes of one commit.
    ///
    /// # Errors
    /// `NOT_FOUND` when it is not there, else what the store says.
    pub async fn commit_bytes(&self, version: TableVersion) -> Result<u64> {
        let location = self.root.location(&names::commit(version))?;
        let found = self.root.store().head(&location).await;
        found
            .map(|object| object.size)
            .map_err(|e| storage(&location, e))
    }
}
