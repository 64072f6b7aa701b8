//! Finds the latest metadata file, and creates the next one.

use bytes::Bytes;
use tidegate_change::outcome::CommitOverhead;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::{CreateOutcome, TableRoot};

use super::TRIES_MAX;
use crate::format::metadata::{Snapshot, TableMetadata};
use crate::names;

/// A metadata file.
#[derive(Clone, Debug)]
pub struct Published {
    pub(crate) number: u64,
    pub(crate) version: TableVersion,
    pub(crate) current: Snapshot,
    pub(crate) metadata: TableMetadata,
    pub(crate) bytes: Bytes,
}

impl Published {
    /// The latest publication of the table with this id, if it has one.
    ///
    /// # Errors
    /// A storage error.
    pub async fn latest(root: &TableRoot, table_id: &str) -> Result<Option<Self>> {
        let published = Latest::find(root).await?.published;
        Ok(published.filter(|own| own.metadata.table_uuid == table_id))
    }

    /// The Delta version that it equals.
    #[must_use]
    pub fn version(&self) -> TableVersion {
        self.version
    }

    /// The file's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!(
            "{}/{}",
            self.metadata.location,
            names::metadata(self.number)
        )
    }

    /// What a v3 publication has written. It copies each changed vector whole, so fewer publications write less.
    #[must_use]
    pub fn overhead(&self) -> Option<CommitOverhead> {
        self.metadata.last_overhead()
    }

    pub(super) fn new(number: u64, metadata: TableMetadata) -> Result<Self> {
        let bytes = metadata.encode()?.into();
        Self::of(number, metadata, bytes)
            .ok_or_else(|| Error::internal("a snapshot has no Delta version"))
    }

    /// None for a file that is corrupt or from another writer.
    pub(super) fn parse(number: u64, bytes: Bytes) -> Option<Self> {
        Self::of(number, serde_json::from_slice(&bytes).ok()?, bytes)
    }

    fn of(number: u64, metadata: TableMetadata, bytes: Bytes) -> Option<Self> {
        let current = metadata.snapshots.last()?.clone();
        Some(Self {
            number,
            version: current.delta_version()?,
            current,
            metadata,
            bytes,
        })
    }
}

/// The end of the sequence of metadata files.
#[derive(Debug)]
pub(super) struct Latest {
    /// The highest number; None without metadata files.
    pub(super) number: Option<u64>,
    /// That file, unless it is unusable.
    pub(super) published: Option<Published>,
    pub(super) hint: Option<u64>,
}

impl Latest {
    pub(super) async fn find(root: &TableRoot) -> Result<Self> {
        let hint = root.read_if_there(names::HINT).await?;
        let hint = hint.and_then(|bytes| std::str::from_utf8(&bytes).ok()?.trim().parse().ok());
        let mut found = read_from(root, hint).await?;
        if found.is_none() {
            found = read_from(root, highest_number(root).await?).await?;
        }
        Ok(Self {
            number: found.as_ref().map(|(number, _)| *number),
            published: found.and_then(|(number, bytes)| Published::parse(number, bytes)),
            hint,
        })
    }

    /// The number of the next metadata file.
    pub(super) async fn next_number(&self, root: &TableRoot) -> Result<u64> {
        if let Some(number) = self.number {
            return Ok(number + 1);
        }
        // Spark's VACUUM deletes `metadata/`. Sequence numbers must not fall, and concurrent publishers must choose
        // the same number, although each sees the other's files.
        let files = root.list(names::FILES_DIRECTORY).await?;
        let numbers = files
            .iter()
            .filter_map(|own| names::file_number(own.location.as_ref()));
        Ok(numbers.max().unwrap_or(1))
    }

    /// Creates the next metadata file and points the hint to it.
    ///
    /// # Errors
    /// `COMMIT_CONFLICT` if another publisher was first.
    pub(super) async fn commit(&self, root: &TableRoot, next: &Published) -> Result<()> {
        let path = names::metadata(next.number);
        let conflict = || {
            Error::new(
                Code::CommitConflict,
                format!("{path}: another publication was first"),
            )
        };
        match root.create(&path, next.bytes.clone()).await {
            CreateOutcome::Created => {}
            CreateOutcome::Exists => return Err(conflict()),
            CreateOutcome::Unknown(error) => return Err(error),
        }
        // The name may have been free only because this publisher was stalled and vacuum deleted the file that had it.
        // Then the hint must not lead there. Vacuum deletes in ascending order, so the predecessor is missing too.
        let was_taken = match self.number {
            Some(previous) => !root.exists(&names::metadata(previous)).await?,
            None => highest_number(root).await? > Some(next.number),
        };
        if was_taken {
            return Err(conflict());
        }
        write_hint(root, next.number).await
    }
}

/// Points the hint to a metadata file. A slow write may replace the hint of a later file, which is then restored.
pub(super) async fn write_hint(root: &TableRoot, mut number: u64) -> Result<()> {
    for _ in 0..TRIES_MAX {
        root.write(names::HINT, number.to_string()).await?;
        let (own, next) = (names::metadata(number), names::metadata(number + 1));
        let (exists, has_successor) = futures::try_join!(root.exists(&own), root.exists(&next))?;
        if exists && !has_successor {
            break;
        }
        match highest_number(root).await? {
            Some(highest) if highest > number => number = highest,
            _ => break,
        }
    }
    Ok(())
}

async fn highest_number(root: &TableRoot) -> Result<Option<u64>> {
    let files = root.list(names::METADATA_DIRECTORY).await?;
    let paths = files.iter().map(|own| own.location.as_ref());
    Ok(paths.filter_map(names::metadata_number).max())
}

/// The last of the consecutive metadata files that begin with `first`.
async fn read_from(root: &TableRoot, first: Option<u64>) -> Result<Option<(u64, Bytes)>> {
    let Some(mut number) = first else {
        return Ok(None);
    };
    while root
        .exists(&names::metadata(number.saturating_add(1)))
        .await?
    {
        number += 1;
    }
    let bytes = root.read_if_there(&names::metadata(number)).await?;
    Ok(bytes.map(|bytes| (number, bytes)))
}
