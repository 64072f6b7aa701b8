//! What vacuum keeps for Iceberg readers, and the removal of the whole Iceberg table.
//!
//! A metadata file is kept until its successor is older than the retention, and while the hint or a catalog names it or an
//! earlier one. The oldest such file decides the rest: vacuum keeps every Delta version from its version on, which
//! includes whatever a running publication has read.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectMeta;
use tidegate_change::{Result, TableVersion};
use tidegate_delta::TableRoot;

use super::latest::{Latest, Published};
use super::{is_lost, retry_conflicts};
use crate::catalog::CatalogKind;
use crate::catalog::registration::Registration;
use crate::format::manifest::{decode_files, decode_list};
use crate::{LOG_TARGET, names};

/// Files that are deleted concurrently.
const CONCURRENT_DELETES: usize = 16;

/// The Iceberg files that no retained snapshot needs.
#[derive(Debug)]
pub struct Expiry {
    /// The oldest metadata file to keep.
    oldest: Published,
    /// The files of its snapshot; None if they cannot be read, and then all are kept.
    referenced: Option<BTreeSet<String>>,
}

impl Expiry {
    /// Plans to keep what has been current since `since_ms`. None if the table has no readable publication.
    ///
    /// # Errors
    /// A storage error.
    pub async fn plan(root: &TableRoot, since_ms: i64) -> Result<Option<Self>> {
        let latest = Latest::find(root).await?;
        let Some(current) = latest.published else {
            return Ok(None);
        };
        let mut listed = Vec::new();
        for kind in CatalogKind::ALL
            .into_iter()
            .filter(|kind| kind.is_iceberg())
        {
            listed.extend(
                Registration::read(root, kind)
                    .await?
                    .map(|known| known.number),
            );
        }
        let files = metadata_files(root).await?;
        let is_recent = |file: &ObjectMeta| file.last_modified.timestamp_millis() > since_ms;
        let recent = files.iter().find(|(_, file)| is_recent(file));
        let replaced = recent.map(|(number, _)| number.saturating_sub(1));
        let first = [replaced, latest.hint]
            .into_iter()
            .flatten()
            .chain(listed)
            .fold(current.number, u64::min);
        let mut oldest = current;
        for (number, _) in &files {
            if (first..oldest.number).contains(number)
                && let Some(bytes) = root.read_if_there(&names::metadata(*number)).await?
                && let Some(earlier) = Published::parse(*number, bytes)
            {
                // After a rollback of the Delta log, a later file can have an earlier version.
                let version = earlier.version.min(oldest.version);
                oldest = Published { version, ..earlier };
            }
        }
        let referenced = match files_of(root, &oldest).await {
            Ok(files) => Some(files),
            Err(error) if is_lost(&error) => {
                tracing::warn!(%error, "an Iceberg snapshot is unreadable; keeping older manifests");
                None
            }
            Err(error) => return Err(error),
        };
        Ok(Some(Self { oldest, referenced }))
    }

    /// The oldest Delta version whose files Iceberg readers need.
    #[must_use]
    pub fn oldest_version(&self) -> TableVersion {
        self.oldest.version
    }

    /// Whether a path below the table's root is an Iceberg file that may be deleted, after [`Self::commit`].
    #[must_use]
    pub fn is_expired(&self, path: &str) -> bool {
        if names::is_metadata_file(path) {
            return names::metadata_number(path).is_some_and(|number| number < self.oldest.number);
        }
        let Some(number) = names::file_number(path).filter(|_| names::file_of_url(path) == path)
        else {
            return false;
        };
        // The snapshot's state has its number and id, as has nothing of a publication that lost against it.
        let current = &self.oldest.current;
        let is_current = path.starts_with(&names::file(
            current.sequence_number,
            current.snapshot_id,
            "",
        ));
        let is_unreferenced = self
            .referenced
            .as_ref()
            .is_some_and(|files| !files.contains(path));
        number <= self.oldest.number && !is_current && is_unreferenced
    }

    /// Removes the expired snapshots from the latest metadata, and deletes the expired metadata files. Returns the
    /// sizes of those.
    ///
    /// # Errors
    /// `COMMIT_CONFLICT` if publications were first repeatedly, or a storage error.
    pub async fn commit(&self, root: &TableRoot) -> Result<Vec<u64>> {
        retry_conflicts(|| self.drop_snapshots(root)).await?;
        let mut files = metadata_files(root).await?;
        files.retain(|(number, _)| *number < self.oldest.number);
        // ORDER: ascending and one at a time, which a stalled publisher relies on.
        for (number, _) in &files {
            root.delete(&names::metadata(*number)).await?;
        }
        Ok(files.iter().map(|(_, file)| file.size).collect())
    }

    async fn drop_snapshots(&self, root: &TableRoot) -> Result<()> {
        let latest = Latest::find(root).await?;
        let Some(current) = &latest.published else {
            return Ok(());
        };
        let mut metadata = current.metadata.clone();
        metadata.expire_before(
            self.oldest
                .current
                .sequence_number
                .min(current.current.sequence_number),
        );
        if metadata.snapshots.len() == current.metadata.snapshots.len() {
            return Ok(());
        }
        latest
            .commit(root, &Published::new(current.number + 1, metadata)?)
            .await
    }
}

/// Deletes the Iceberg table, because `version` has none. Readers then fail instead of reading stale rows.
///
/// # Errors
/// A storage error. What remains is found by the next call.
pub async fn withdraw(root: &TableRoot, version: TableVersion) -> Result<()> {
    let files = root.list(names::FILES_DIRECTORY).await?;
    if files.is_empty() {
        return Ok(());
    }
    // A later version has turned Iceberg on again.
    let latest = Latest::find(root).await?.published;
    if latest.as_ref().is_some_and(|own| own.version > version) {
        return Ok(());
    }
    if let Some(latest) = &latest {
        let location = &latest.metadata.location;
        tracing::warn!(target: LOG_TARGET, location, "deleting the Iceberg table, because the spec no longer has `iceberg: true`");
    }
    root.delete(names::HINT).await?;
    // ORDER: ascending, so that the latest metadata file never becomes an older one.
    for (number, _) in metadata_files(root).await? {
        root.delete(&names::metadata(number)).await?;
    }
    let paths: Vec<_> = files
        .iter()
        .map(|file| names::file_of_url(file.location.as_ref()))
        .collect();
    let deletes: Vec<_> = paths.iter().map(|path| root.delete(path)).collect();
    stream::iter(deletes)
        .buffer_unordered(CONCURRENT_DELETES)
        .try_collect()
        .await
}

/// The metadata files, by ascending number.
async fn metadata_files(root: &TableRoot) -> Result<Vec<(u64, ObjectMeta)>> {
    let listed = root.list(names::METADATA_DIRECTORY).await?.into_iter();
    let numbered =
        listed.filter_map(|file| Some((names::metadata_number(file.location.as_ref())?, file)));
    let mut files: Vec<_> = numbered.collect();
    files.sort_by_key(|(number, _)| *number);
    Ok(files)
}

/// The paths of the manifest list, manifests and delete files of the current snapshot.
async fn files_of(root: &TableRoot, published: &Published) -> Result<BTreeSet<String>> {
    let list = names::file_of_url(&published.current.manifest_list);
    let mut files = BTreeSet::new();
    for (url, has_deletes) in decode_list(&list, &root.read(&list).await?)? {
        let manifest = names::file_of_url(&url);
        if has_deletes {
            let deletes = decode_files(&manifest, &root.read(&manifest).await?)?;
            files.extend(deletes.iter().map(|url| names::file_of_url(url)));
        }
        files.insert(manifest);
    }
    files.insert(list);
    Ok(files)
}
