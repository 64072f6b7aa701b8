//! Compares the names and sizes of a version's files with a listing of the store.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::TryStreamExt;
use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::Result;
use tidegate_delta::actions::{AddFile, DeletionVectorDescriptor};

use super::{TableCheck, VerifyWork};
use crate::maintenance::references::hidden_files;

/// Files that a version names, by where they lie.
type Expected = HashMap<Path, Bytes>;

/// How long a file is.
#[derive(Clone, Copy, Debug)]
enum Bytes {
    Exactly(u64),
    /// Of a file with several parts of which only some are known.
    AtLeast(u64),
}

impl Bytes {
    fn agrees_with(self, found: u64) -> bool {
        match self {
            Self::Exactly(bytes) => found == bytes,
            Self::AtLeast(bytes) => found >= bytes,
        }
    }

    fn number(self) -> u64 {
        match self {
            Self::Exactly(bytes) | Self::AtLeast(bytes) => bytes,
        }
    }
}

fn expected_files(work: &VerifyWork, check: &mut TableCheck) -> Result<Expected> {
    let (root, mut expected) = (&work.root, Expected::new());
    for file in work.snapshot.files.iter() {
        let bytes = u64::try_from(file.size).unwrap_or_default();
        check.files += 1;
        check.bytes += bytes;
        let location = root.location(&file.relative_path()?)?;
        expected.insert(location, Bytes::Exactly(bytes));
        if let Some(vector) = &file.deletion_vector
            && let Some(path) = vector.relative_path()
        {
            let end = i64::from(vector.offset.unwrap_or(1)) + i64::from(vector.size_in_bytes);
            let end = u64::try_from(end).unwrap_or_default();
            let known = expected.entry(root.location(&path)?);
            let known = known.or_insert(Bytes::AtLeast(end));
            *known = Bytes::AtLeast(known.number().max(end));
        }
        if let Some(part) = file.floors()? {
            expected.insert(root.location(&part.path)?, Bytes::AtLeast(1));
        }
    }
    for (path, bytes) in hidden_files(&work.snapshot)? {
        check.hidden_files += 1;
        let bytes = bytes.map_or(Bytes::AtLeast(0), Bytes::Exactly);
        expected.insert(root.location(&path)?, bytes);
    }
    Ok(expected)
}

/// Reports the files that are missing or have another size. Returns the data files whose deletion vector is in none of them.
///
/// # Errors
/// Failures of storage.
pub(crate) async fn check_listing(
    work: &VerifyWork,
    check: &mut TableCheck,
) -> Result<Vec<Arc<AddFile>>> {
    let mut expected = expected_files(work, check)?;
    let mut faulty = BTreeSet::new();
    let root = &work.root;
    let mut objects = root.store().list(Some(root.path()));
    let failed = |e| tidegate_delta::error::failed(format!("failed to list {}", root.path()), e);
    while let Some(object) = objects.try_next().await.map_err(failed)? {
        if let Some(bytes) = expected.remove(&object.location)
            && !bytes.agrees_with(object.size)
        {
            let (path, found, known) = (&object.location, object.size, bytes.number());
            check.differ(format!(
                "file {path}: expected {known} bytes, found {found}"
            ));
            faulty.insert(object.location);
        }
    }
    let missing: BTreeSet<Path> = expected.into_keys().collect();
    for path in &missing {
        check.differ(format!("file {path}: missing"));
    }
    faulty.extend(missing);
    let is_readable = |file: &&Arc<AddFile>| {
        let vector = file.deletion_vector.as_ref();
        let path = vector.and_then(DeletionVectorDescriptor::relative_path);
        let location = path.and_then(|path| root.location(&path).ok());
        location.is_none_or(|location| !faulty.contains(&location))
    };
    Ok(work
        .snapshot
        .files
        .iter()
        .filter(is_readable)
        .cloned()
        .collect())
}
