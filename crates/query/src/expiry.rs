//! Whether the files of an earlier version still exist.

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::actions::AddFile;
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot};

/// Files whose existence is checked concurrently.
const CONCURRENT_CHECKS: usize = 32;

/// Checks the files that a version has and the latest one lacks, so that a read fails before its first row.
///
/// # Errors
/// `EXPIRED` if one of them was deleted, or a storage error.
pub async fn require_unexpired(log: &DeltaLog, snapshot: &TableSnapshot) -> Result<()> {
    if log.latest_version().await? == Some(snapshot.version) {
        return Ok(());
    }
    let latest = Box::pin(log.snapshot(None)).await?;
    let mut checks = Vec::new();
    for file in snapshot
        .files
        .iter()
        .filter(|file| !has_file(&latest, file))
    {
        let vector = file.deletion_vector.as_ref();
        checks.extend(vector.and_then(|vector| vector.relative_path()));
        checks.extend(file.relative_path().ok());
    }
    let (root, version) = (log.root().clone(), snapshot.version);
    let checks = stream::iter(checks).map(move |path| require_file(root.clone(), version, path));
    checks
        .buffer_unordered(CONCURRENT_CHECKS)
        .boxed()
        .try_collect()
        .await
}

async fn require_file(root: TableRoot, version: TableVersion, path: String) -> Result<()> {
    match root.exists(&path).await? {
        true => Ok(()),
        false => Err(expired(version)),
    }
}

/// Whether a version has this file with the same deleted rows.
pub(crate) fn has_file(snapshot: &TableSnapshot, file: &AddFile) -> bool {
    let own = snapshot.files.get(&file.path);
    own.is_some_and(|own| own.deletion_vector == file.deletion_vector)
}

pub(crate) fn expired(version: TableVersion) -> Error {
    let message = format!("version {version}: its files were deleted after their retention period");
    Error::new(Code::Expired, message)
}
