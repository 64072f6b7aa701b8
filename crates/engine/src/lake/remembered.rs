//! What a data directory remembers of its lake, so that `--lake` is needed only once.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::catalog::Catalog;

use super::LAKE_DIRECTORY;
use crate::config::RAFT_DIRECTORY;
use crate::stores::Address;

/// Holds the address of a lake in an object store.
const ADDRESS_FILE: &str = "lake.address";
/// Holds the path of a lake in another directory, and on a second line the path of the data directory.
const ROOT_FILE: &str = "lake.directory";

/// The address of the lake that a directory began with.
pub(super) fn address(directory: &Path) -> Result<Option<Address>> {
    let path = directory.join(ADDRESS_FILE);
    let parsed = read(&path)?.map(|text| Address::parse(text.trim()));
    parsed
        .transpose()
        .map_err(|e| Error::corrupt(path.display().to_string()).with_source(e))
}

pub(super) fn set_address(directory: &Path, address: &Address) -> Result<()> {
    write(directory, ADDRESS_FILE, &format!("{address}\n"))
}

/// The local lake for a command that names none.
pub(super) fn root(directory: &Path) -> Result<PathBuf> {
    let Some((root, owner)) = stored_root(directory)? else {
        return Ok(directory.join(LAKE_DIRECTORY));
    };
    let current = canonical(directory)?;
    // A copy of a project must not change the tables of the original.
    let problem = if owner.is_some_and(|owner| owner != current) {
        "was moved or copied since it used the lake"
    } else if is_vacant(&root) && !locations(directory)?.is_empty() {
        "failed to find its lake"
    } else {
        return Ok(root);
    };
    let message = format!(
        "directory {}: {problem} {}",
        directory.display(),
        root.display()
    );
    Err(Error::new(Code::InvalidArgument, message).with_hint(
        "check where the tables are, and pass that as --lake; the next write remembers it",
    ))
}

/// Rejects another lake that has none of the tables, because a write would quarantine them. The previous lake is always
/// accepted by name, so that lost tables can be dropped.
pub(super) fn check_root(directory: &Path, root: &Path) -> Result<()> {
    let stored = stored_root(directory)?.map(|(root, _)| root);
    let is_stored = stored.is_some();
    let previous = stored.unwrap_or_else(|| directory.join(LAKE_DIRECTORY));
    if normalized(&previous)? == normalized(root)? {
        return Ok(());
    }
    let locations = locations(directory)?;
    let has_tables = |root: &Path| locations.iter().any(|own| root.join(own).is_dir());
    if locations.is_empty() || has_tables(root) || !(is_stored || has_tables(&previous)) {
        return Ok(());
    }
    let message = format!(
        "directory {}: uses a different lake; its tables are stored in {}",
        directory.display(),
        previous.display()
    );
    Err(Error::new(Code::InvalidArgument, message)
        .with_hint("check --lake, or use a separate data directory for each lake"))
}

/// Records the local lake that a directory writes to. Its own lake needs no record, and moves with it.
pub(super) fn set_root(directory: &Path, root: &Path) -> Result<()> {
    let (root, owner, path) = (
        normalized(root)?,
        canonical(directory)?,
        directory.join(ROOT_FILE),
    );
    let is_own = root == normalized(&directory.join(LAKE_DIRECTORY))?;
    let text = format!("{}\n{}", root.display(), owner.display());
    match read(&path)? {
        Some(_) if is_own => fs::remove_file(&path).map_err(|e| Error::io(path.display(), e)),
        stored if is_own || stored.as_ref() == Some(&text) => Ok(()),
        _ => write(directory, ROOT_FILE, &text),
    }
}

/// The lake, and where the data directory was when it last wrote to it.
fn stored_root(directory: &Path) -> Result<Option<(PathBuf, Option<PathBuf>)>> {
    let text = read(&directory.join(ROOT_FILE))?.unwrap_or_default();
    let mut paths = text.lines().map(PathBuf::from);
    Ok(paths.next().map(|root| (root, paths.next())))
}

/// Whether a directory is missing, unreadable, or empty like a mount point without its disk.
fn is_vacant(root: &Path) -> bool {
    !fs::read_dir(root).is_ok_and(|mut entries| entries.next().is_some())
}

fn locations(directory: &Path) -> Result<Vec<String>> {
    let catalog = Catalog::read(&directory.join(RAFT_DIRECTORY))?;
    let tables = catalog.into_iter().flat_map(|own| own.tables);
    Ok(tables.map(|own| own.location).collect())
}

/// An absolute path without `..`, which would depend on the working directory. Later symbolic links are kept.
fn normalized(path: &Path) -> Result<PathBuf> {
    let mut normal = PathBuf::new();
    let absolute = std::path::absolute(path).map_err(|e| Error::io(path.display(), e))?;
    for part in absolute.components() {
        normal.push(part);
        if part == Component::ParentDir && normal.is_dir() {
            normal = canonical(&normal)?;
        }
    }
    Ok(normal)
}

fn canonical(path: &Path) -> Result<PathBuf> {
    fs::canonicalize(path).map_err(|e| Error::io(path.display(), e))
}

fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Error::io(path.display(), e)),
    }
}

/// Writes a small file durably.
fn write(directory: &Path, name: &str, content: &str) -> Result<()> {
    let (path, new) = (directory.join(name), directory.join(format!("{name}.new")));
    let sync = |path: &Path| fs::File::open(path)?.sync_all();
    fs::write(&new, content)
        .and_then(|()| sync(&new))
        .and_then(|()| fs::rename(&new, &path))
        .and_then(|()| sync(directory))
        .map_err(|e| Error::io(path.display(), e))
}
