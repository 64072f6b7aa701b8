//! Keeps the other users of the machine out of a data directory.
//!
//! A new data directory has mode 0700. An existing one keeps its mode, and so does its lake, because engines that run
//! as other users may read it. In both cases, the subdirectories that hold metadata or rows are closed one by one.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::process::{getegid, geteuid};
use tidegate_change::{Error, Result};

use crate::config::RAFT_DIRECTORY;

/// The subdirectory in which pipelines publish their state.
pub const PIPELINES_DIRECTORY: &str = "pipelines";

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const GROUP_WRITES: u32 = 0o020;
const SET_GROUP_ID: u32 = 0o2000;

/// Creates a data directory unless it exists. If the user named a `lake` inside it, it follows the umask as that lake does.
///
/// # Errors
/// `IO`.
pub fn create(data: &Path, lake: Option<&str>) -> Result<()> {
    let create = || {
        let data = std::path::absolute(data)?;
        let lake = lake.filter(|lake| !lake.is_empty() && !lake.contains("://"));
        let lake = lake.map(std::path::absolute).transpose()?;
        let has_lake = lake.is_some_and(|lake| lake.starts_with(&data));
        if let Some(parent) = data.parent() {
            fs::create_dir_all(parent)?;
        }
        let mode = if has_lake { 0o777 } else { 0o700 };
        DirBuilder::new().recursive(true).mode(mode).create(&data)
    };
    create().map_err(|e| Error::io(data.display(), e))
}

/// Creates a subdirectory unless it exists, and closes it to other users. A symbolic link, or a directory of another
/// user, stays as it is.
///
/// # Errors
/// `IO` if it cannot be created. A full disk, or a file system that has no modes, causes only a warning in the log.
pub fn close(data: &Path, name: &str) -> Result<()> {
    let path = data.join(name);
    let inspect = || -> io::Result<_> {
        fs::create_dir_all(&path)?;
        Ok((fs::metadata(data)?, fs::symlink_metadata(&path)?))
    };
    let (volume, own) = match inspect() {
        // A command that frees space must still open the directory.
        Err(e) if matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            tracing::warn!(error = %Error::io(path.display(), e), "failed to create a directory");
            return Ok(());
        }
        inspected => inspected.map_err(|e| Error::io(path.display(), e))?,
    };
    // Kubernetes' `fsGroup` and OpenShift give a volume to a group, because the next pod may have another user id.
    let is_shared =
        volume.mode() & (GROUP_WRITES | SET_GROUP_ID) != 0 || volume.gid() != getegid().as_raw();
    let closed = match is_shared && own.gid() == volume.gid() {
        true => OTHERS,
        false => GROUP | OTHERS,
    };
    if own.is_dir()
        && own.uid() == geteuid().as_raw()
        && own.mode() & closed != 0
        && let Err(e) = fs::set_permissions(&path, Permissions::from_mode(own.mode() & !closed))
    {
        let error = Error::io(path.display(), e);
        tracing::warn!(%error, "failed to close a directory to other users");
    }
    Ok(())
}

/// Replaces a subdirectory of temporary files, which a process that has ended may have left, with an empty, closed one.
///
/// # Errors
/// As [`close`].
pub fn clear(data: &Path, name: &str) -> Result<()> {
    let path = data.join(name);
    if let Err(e) = fs::remove_dir_all(&path)
        && e.kind() != ErrorKind::NotFound
    {
        let error = Error::io(path.display(), e);
        tracing::warn!(%error, "failed to delete temporary files");
    }
    close(data, name)
}

/// The data directory that contains a table's location, if only its owner can enter it.
#[must_use]
pub fn private_ancestor(location: &Path) -> Option<&Path> {
    location.ancestors().find(|data| {
        data.is_absolute()
            && data.join(RAFT_DIRECTORY).is_dir()
            && fs::metadata(data).is_ok_and(|own| own.mode() & (GROUP | OTHERS) == 0)
    })
}
