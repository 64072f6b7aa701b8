//! Where an export goes, and how it replaces the previous one.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tidegate_apply::job::EXPORT_MARKER;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::error::storage;
use tidegate_delta::store::LocalStore;
use tidegate_delta::{TableRoot, names};

use super::Exported;
use crate::stores::{Address, RemoteStores};

const CONCURRENT_COPIES: usize = 32;
/// Lists the files of the complete export.
const SUCCESS: &str = "_SUCCESS";
/// Query engines skip names that begin with an underscore.
const STAGING: &str = "_tidegate-export";
/// A local staging directory becomes the export, so workers write to another: a repeated task leaves files that do not count.
const WORKERS: &str = "_tidegate-tasks";

/// Where workers stage the files of an export, as this node sees it.
pub(super) fn workers_directory(location: &str, stores: &RemoteStores) -> Result<TableRoot> {
    if let Some(path) = location.strip_prefix("file://") {
        let directory = fs::canonicalize(path).map_err(|e| Error::io(path, e))?;
        return Ok(TableRoot::local(sibling(&directory, WORKERS)));
    }
    let address = Address::parse(location)?;
    Ok(TableRoot::new(
        stores.open(&address)?,
        address.path().clone().join(STAGING),
    ))
}

fn sibling(directory: &Path, prefix: &str) -> PathBuf {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    directory.with_file_name(format!("{prefix}-{name}"))
}

fn is_of_export(name: &str) -> bool {
    name == SUCCESS || is_data_file(name)
}

pub(super) fn is_data_file(name: &str) -> bool {
    let stem = name
        .strip_prefix("export-")
        .and_then(|rest| rest.strip_suffix(".parquet"));
    stem.and_then(|stem| stem.split_once('-'))
        .is_some_and(|(token, number)| {
            token.len() == 16
                && u64::from_str_radix(token, 16).is_ok()
                && number.parse::<u32>().is_ok()
        })
}

#[derive(Debug)]
pub(super) struct Target {
    staging: TableRoot,
    place: Place,
}

#[derive(Debug)]
enum Place {
    /// Staged in a sibling directory, so that one rename replaces it. The lock keeps other exports out of that.
    Local {
        directory: PathBuf,
        staging: PathBuf,
        _lock: fs::File,
    },
    Remote(TableRoot),
}

impl Target {
    /// Checks that the location holds at most an export, and deletes what a killed export has staged.
    pub(super) async fn open(location: &str, stores: &RemoteStores) -> Result<Self> {
        let path = location.strip_prefix("file://").unwrap_or(location);
        let (target, names) = match path.contains("://") {
            true => Self::remote(&Address::parse(location)?, stores).await?,
            false => Self::local(Path::new(path))?,
        };
        if let Some(name) = names.iter().find(|name| !is_of_export(name)) {
            let message =
                format!("location {location}: contains {name}, which is not part of an export");
            return Err(Error::new(Code::InvalidLocation, message)
                .with_hint("export to an empty directory"));
        }
        target.clear_staging().await?;
        Ok(target)
    }

    fn local(path: &Path) -> Result<(Self, Vec<String>)> {
        let failed = |e| Error::io(path.display(), e);
        check_directory(path)?;
        fs::create_dir_all(path).map_err(failed)?;
        let directory = path.canonicalize().map_err(failed)?;
        let lock = fs::File::open(&directory).map_err(failed)?;
        if matches!(lock.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            let message = format!("location {}: another export is running", path.display());
            return Err(Error::new(Code::DirectoryHeld, message));
        }
        let entries = fs::read_dir(&directory).map_err(failed)?;
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let names = names.collect::<io::Result<_>>().map_err(failed)?;
        let staging = sibling(&directory, STAGING);
        let target = Self {
            staging: TableRoot::local(&staging),
            place: Place::Local {
                directory,
                staging,
                _lock: lock,
            },
        };
        Ok((target, names))
    }

    async fn remote(address: &Address, stores: &RemoteStores) -> Result<(Self, Vec<String>)> {
        let (store, path) = (stores.open(address)?, address.path());
        let listed = store.list_with_delimiter(Some(path)).await;
        let listed = listed.map_err(|e| storage(address, e))?;
        let files = listed.objects.iter().map(|object| &object.location);
        // A console's "create folder" leaves an empty object with the name of the prefix.
        let entries = files
            .chain(&listed.common_prefixes)
            .filter(|own| *own != path);
        let names = entries
            .filter_map(|own| own.filename())
            .filter(|name| *name != STAGING);
        let names = names.map(str::to_owned).collect();
        let target = Self {
            staging: TableRoot::new(Arc::clone(&store), path.clone().join(STAGING)),
            place: Place::Remote(TableRoot::new(store, path.clone())),
        };
        Ok((target, names))
    }

    pub(super) fn staging(&self) -> &TableRoot {
        &self.staging
    }

    pub(super) async fn admit_workers(&self, token: u64) -> Result<()> {
        let root = match &self.place {
            Place::Local { directory, .. } => TableRoot::local(sibling(directory, WORKERS)),
            Place::Remote(_) => self.staging.clone(),
        };
        root.write(EXPORT_MARKER, token.to_string().into_bytes())
            .await
    }

    /// Makes the staged files the export. `staged` has their current names, which differ if a worker wrote them.
    pub(super) async fn replace(&self, exported: &Exported, staged: &[String]) -> Result<()> {
        let summary = serde_json::to_vec(exported)
            .map_err(|e| Error::internal("failed to describe the export").with_source(e))?;
        match &self.place {
            Place::Local {
                directory, staging, ..
            } => {
                let workers = sibling(directory, WORKERS);
                let failed = |e| Error::io(staging.display(), e);
                fs::create_dir_all(staging).map_err(failed)?;
                for (from, to) in staged
                    .iter()
                    .zip(&exported.files)
                    .filter(|(from, to)| from != to)
                {
                    fs::rename(workers.join(from), staging.join(to)).map_err(failed)?;
                }
                self.staging.write(SUCCESS, summary).await?;
                exchange(staging, directory).map_err(|e| Error::io(directory.display(), e))
            }
            Place::Remote(root) => self.commit(root, staged, &exported.files, summary).await,
        }
    }

    /// Writing `_SUCCESS` is the commit. Afterwards, or after a failure, only the files that it lists remain.
    async fn commit(
        &self,
        root: &TableRoot,
        staged: &[String],
        files: &[String],
        summary: Vec<u8>,
    ) -> Result<()> {
        let new: HashSet<&str> = files.iter().map(String::as_str).collect();
        let failure = match self.copy_in(root, staged, files).await {
            Err(error) => Some(error),
            Ok(()) => match root.write(SUCCESS, summary.clone()).await {
                Ok(()) => None,
                // The write may have succeeded although its response was lost.
                Err(error) => {
                    let stored = root
                        .read_if_there(SUCCESS)
                        .await
                        .map_err(with_two_exports)?;
                    stored.is_none_or(|own| own != summary).then_some(error)
                }
            },
        };
        let deleted = delete_files(root, |name| new.contains(name) == failure.is_some()).await;
        match (failure, deleted) {
            (None, deleted) => deleted.map_err(with_two_exports),
            (Some(error), Ok(())) => Err(error),
            (Some(error), Err(cleanup)) => {
                tracing::warn!(error = %cleanup, "failed to delete the files of a failed export");
                Err(with_two_exports(error))
            }
        }
    }

    async fn copy_in(&self, root: &TableRoot, staged: &[String], names: &[String]) -> Result<()> {
        let copy = async |number: usize| {
            let from = self.staging.location(&staged[number])?;
            let to = root.location(&names[number])?;
            root.store()
                .copy(&from, &to)
                .await
                .map_err(|e| storage(&to, e))
        };
        // All copies end before a failure is returned, so that none appears after the cleanup.
        for first in (0..names.len()).step_by(CONCURRENT_COPIES) {
            let numbers = (first..names.len()).take(CONCURRENT_COPIES);
            let copied = futures::future::join_all(numbers.map(copy)).await;
            copied.into_iter().collect::<Result<()>>()?;
        }
        Ok(())
    }

    pub(super) async fn clear_staging(&self) -> Result<()> {
        if let Place::Local { directory, .. } = &self.place {
            let workers = sibling(directory, WORKERS);
            if workers.is_dir() {
                fs::remove_dir_all(&workers).map_err(|e| Error::io(workers.display(), e))?;
            }
        }
        match &self.place {
            Place::Local { staging, .. } if !staging.is_dir() => Ok(()),
            Place::Local {
                directory, staging, ..
            } => {
                let temporaries = LocalStore::new(staging).remove_temporaries(self.staging.path());
                temporaries.map_err(|e| storage(staging.display(), e))?;
                remove_export(staging, directory).map_err(|e| Error::io(staging.display(), e))
            }
            Place::Remote(_) => delete_files(&self.staging, |_| true).await,
        }
    }
}

fn with_two_exports(error: Error) -> Error {
    error.with_hint(
        "the location may hold the files of two exports; read only those that _SUCCESS lists, or export again",
    )
}

/// Deletes a staged or replaced export. Other files arrived while an export ran, and go back to `directory`.
fn remove_export(staging: &Path, directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(staging)? {
        let name = entry?.file_name();
        match name.to_str().is_some_and(is_of_export) {
            true => fs::remove_file(staging.join(name))?,
            false => fs::rename(staging.join(&name), directory.join(&name))?,
        }
    }
    fs::remove_dir(staging)
}

fn check_directory(path: &Path) -> Result<()> {
    let absolute = std::path::absolute(path).map_err(|e| Error::io(path.display(), e))?;
    let is_table = |directory: &Path| directory.join(names::LOG_DIRECTORY).is_dir();
    let why = if path.is_file() {
        "is a file"
    } else if absolute.ancestors().any(is_table) {
        "is within a Delta table"
    } else if path
        .canonicalize()
        .is_ok_and(|own| std::env::current_dir().is_ok_and(|current| own == current))
    {
        "is the working directory, which an export would replace"
    } else {
        return Ok(());
    };
    let message = format!("location {}: {why}", path.display());
    Err(Error::new(Code::InvalidLocation, message).with_hint("export to a new directory"))
}

/// Swaps two directories atomically, or by three renames on a file system that cannot, such as NFS.
fn exchange(staging: &Path, directory: &Path) -> io::Result<()> {
    fs::set_permissions(staging, fs::metadata(directory)?.permissions())?;
    match renameat_with(CWD, staging, CWD, directory, RenameFlags::EXCHANGE) {
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => {
            let previous = staging.with_added_extension("previous");
            fs::rename(directory, &previous)?;
            fs::rename(staging, directory)?;
            fs::rename(&previous, staging)?;
        }
        result => result?,
    }
    fs::File::open(directory.parent().unwrap_or(directory))?.sync_all()
}

/// Deletes the chosen data files of a directory in bulk, and the marker for workers.
async fn delete_files(root: &TableRoot, is_chosen: impl Fn(&str) -> bool) -> Result<()> {
    let files = root.list("").await?.into_iter().map(|file| file.location);
    let files = files.filter(|own| {
        own.filename()
            .is_some_and(|name| name == EXPORT_MARKER || (is_data_file(name) && is_chosen(name)))
    });
    let files: Vec<_> = files.map(Ok).collect();
    let deleted = root
        .store()
        .delete_stream(Box::pin(futures::stream::iter(files)));
    let deleted: Result<Vec<_>, _> = deleted.try_collect().await;
    deleted.map(drop).map_err(|e| storage(root.path(), e))
}
