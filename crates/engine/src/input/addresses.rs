//! Sources that nodes open themselves: `file://` addresses below configured directories, objects below
//! configured prefixes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use tidegate_apply::{FileAdmission, FileStamp, SourceFile, SourceInput};
use tidegate_change::file_trace::FileTrace;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::worker::{ObjectGate, SourceGate};
use tidegate_decode::FileFormat;

use crate::config::Sources;
use crate::input::FileSelection;
use crate::input::source::{SourceSet, expand, object_files};
use crate::spool::Spool;
use crate::spool::staging::{STAGED_SOURCE, StagedFiles};
use crate::stores::{Address, RemoteStores};

/// An address with the format of its files; told by content and name without it.
pub(crate) type Source = (String, Option<FileFormat>);

/// Places that may be named, and what reaches them.
#[derive(Clone, Copy, Debug)]
pub struct Places<'a> {
    pub sources: &'a Sources,
    pub stores: &'a RemoteStores,
    pub spool: &'a Spool,
}

/// Addresses that are looked up concurrently.
const CONCURRENT_LOOKUPS: usize = 64;

/// Allows every bucket. It is not valid in a configuration file.
const ANY_PREFIX: &str = "*";

impl Sources {
    /// Everything that the process can reach, as in embedded mode.
    pub fn anywhere() -> Self {
        Self {
            directories: vec!["/".into()],
            prefixes: vec![ANY_PREFIX.to_owned()],
        }
    }

    /// Rejects the location of an export unless it is within these places. It need not exist yet.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, or `INVALID_ARGUMENT` if it is not a URL.
    pub fn allow_export(&self, url: &str) -> Result<()> {
        let allowed = match url.strip_prefix("file://").map(Path::new) {
            Some(path) => {
                let is_plain = path.is_absolute()
                    && path
                        .components()
                        .all(|part| part != std::path::Component::ParentDir);
                let existing = path
                    .ancestors()
                    .find(|path| path.symlink_metadata().is_ok());
                existing.is_some_and(|existing| {
                    is_plain && confined(url, existing, &self.directories).is_ok()
                })
            }
            None if Address::is_one(url) => {
                Address::parse(url).map(|_| self.confined(url).is_ok())?
            }
            None => {
                let message = format!(
                    "location {url}: expected a URL, such as file:///path or s3://bucket/prefix"
                );
                return Err(Error::new(Code::InvalidArgument, message));
            }
        };
        if allowed {
            return Ok(());
        }
        let message = format!("location {url} is outside the allowed export locations");
        Err(Error::new(Code::PermissionDenied, message).with_hint(
            "add it to exports.directories or exports.prefixes in the configuration of the nodes",
        ))
    }

    /// The address, if it lies below a configured prefix.
    pub(crate) fn confined(&self, url: &str) -> Result<Address> {
        let address = Address::parse(url)?;
        for prefix in &self.prefixes {
            if prefix == ANY_PREFIX || Address::parse(prefix)?.holds(&address) {
                return Ok(address);
            }
        }
        let message = format!("source {address} is outside the allowed prefixes");
        Err(Error::new(Code::PermissionDenied, message)
            .with_hint("add its bucket or prefix to sources.prefixes in the node's configuration"))
    }
}

impl SourceSet {
    /// The files of the addresses, in their order; directories in name order.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for what is no address, `UNSUPPORTED` for a store that is not configured,
    /// `PERMISSION_DENIED` for a place outside the directories, `NOT_FOUND`.
    pub fn of_addresses<'a>(
        addresses: &'a [Source],
        selection: FileSelection,
        places: &'a Places<'a>,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let mut set = Self::default();
            for group in addresses.chunks(CONCURRENT_LOOKUPS) {
                set.add(group, selection, places).await?;
                // Local files are looked up on this thread.
                tokio::task::yield_now().await;
            }
            if set.files.is_empty() {
                let message = "a batch requires at least one source";
                return Err(Error::new(Code::InvalidArgument, message));
            }
            Ok(set)
        })
    }

    async fn add(
        &mut self,
        addresses: &[Source],
        selection: FileSelection,
        places: &Places<'_>,
    ) -> Result<()> {
        let mut lookups: Vec<BoxFuture<'_, Result<Vec<SourceFile>>>> = Vec::new();
        for (url, format) in addresses {
            if Address::is_one(url) {
                let directory = self.download_directory(places.spool)?;
                lookups.push(Box::pin(async move {
                    let address = places.sources.confined(url)?;
                    object_files(&address, selection, *format, places.stores, &directory).await
                }));
            } else {
                let files = shared_files(url, selection, *format, &places.sources.directories);
                lookups.push(Box::pin(std::future::ready(files)));
            }
        }
        for files in join_all(lookups).await {
            self.files.extend(files?);
        }
        Ok(())
    }
}

/// The files of a `file://` URL.
fn shared_files(
    url: &str,
    selection: FileSelection,
    format: Option<FileFormat>,
    directories: &[PathBuf],
) -> Result<Vec<SourceFile>> {
    let path = confined(url, &path_of(url)?, directories)?;
    let mut files = Vec::new();
    for (name, path) in expand(&path.to_string_lossy(), selection)? {
        // A link below the directory may lead elsewhere.
        let path = confined(url, &path, directories)?;
        files.push(SourceFile {
            name,
            stamp: FileStamp::of(&path).map_err(|e| Error::io(path.display(), e))?,
            trace: FileTrace::of_file(&path),
            admission: FileAdmission::default(),
            input: SourceInput::Shared(path),
            format,
            origin: None,
            written_ms: None,
        });
    }
    Ok(files)
}

/// Lets other nodes name what clients may name: files below the directories.
pub fn gate_of(sources: &Sources) -> SourceGate {
    let directories = sources.directories.clone();
    Arc::new(move |path| confined(&path.to_string_lossy(), path, &directories))
}

/// The same for staged uploads and objects below the prefixes, which are downloaded to `directory`.
pub fn object_gate_of(
    sources: &Sources,
    stores: &RemoteStores,
    staged: StagedFiles,
    directory: &Path,
) -> ObjectGate {
    let (sources, stores, directory) = (sources.clone(), stores.clone(), directory.to_owned());
    Arc::new(move |version| {
        if version.source == STAGED_SOURCE {
            return staged.open(version, None, &directory);
        }
        sources.confined(&version.source)?;
        stores.object(version, &directory)
    })
}

fn path_of(url: &str) -> Result<PathBuf> {
    let Some((scheme, rest)) = url.split_once("://") else {
        let message = format!("source {url}: expected a URL");
        return Err(Error::new(Code::InvalidArgument, message)
            .with_hint("upload local files with `tidegate apply` or Flight DoPut"));
    };
    if scheme != "file" {
        let message = format!("source {url}: store {scheme} is not configured");
        return Err(Error::new(Code::Unsupported, message));
    }
    if !rest.starts_with('/') || rest.contains(['%', '*', '?']) {
        let message =
            format!("source {url}: expected file:///path without percent-encoding or wildcards");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    Ok(PathBuf::from(rest))
}

/// The path without links, if it lies below a directory.
pub(crate) fn confined(url: &str, path: &Path, directories: &[PathBuf]) -> Result<PathBuf> {
    let refused = || {
        let message = format!("source {url} is outside the allowed directories");
        Error::new(Code::PermissionDenied, message)
            .with_hint("add its directory to sources.directories in the node's configuration")
    };
    // Where a path is outside, nothing is said of what is there.
    let real = path
        .canonicalize()
        .map_err(|e| match is_below(path, directories) {
            true => Error::io(format!("source {url}"), e),
            false => refused(),
        })?;
    let is_inside = directories
        .iter()
        .filter_map(|directory| directory.canonicalize().ok())
        .any(|directory| real.starts_with(directory));
    if is_inside { Ok(real) } else { Err(refused()) }
}

fn is_below(path: &Path, directories: &[PathBuf]) -> bool {
    let climbs = path
        .components()
        .any(|part| part == std::path::Component::ParentDir);
    !climbs
        && directories
            .iter()
            .any(|directory| path.starts_with(directory))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn collected(url: &str, directory: &Path) -> Result<Vec<String>> {
        let sources = Sources {
            directories: vec![directory.to_owned()],
            prefixes: vec!["s3://bucket/in".to_owned()],
        };
        let places = Places {
            sources: &sources,
            stores: &RemoteStores::default(),
            spool: &Spool::new(directory.join(".spool"), 1 << 20),
        };
        let asked = [(url.to_owned(), None)];
        let set = futures::executor::block_on(SourceSet::of_addresses(
            &asked,
            FileSelection::Finished,
            &places,
        ))?;
        Ok(set.files.iter().map(|file| file.name.clone()).collect())
    }

    #[test]
    fn other_nodes_open_no_more_than_clients() {
        let dir = tempfile::tempdir().unwrap();
        let inside = dir.path().join("in");
        fs::create_dir_all(&inside).unwrap();
        fs::write(inside.join("a.jsonl"), "{}").unwrap();
        fs::write(dir.path().join("secret"), "{}").unwrap();
        let gate = gate_of(&Sources {
            directories: vec![inside.clone()],
            prefixes: Vec::new(),
        });
        let file = inside.join("a.jsonl").canonicalize().unwrap();
        assert_eq!(gate(&file).unwrap(), file);
        for denied in [dir.path().join("secret"), inside.join("../secret")] {
            let error = gate(&denied).unwrap_err();
            assert_eq!(error.code(), Code::PermissionDenied, "{denied:?}");
        }
    }

    #[test]
    fn only_files_below_the_directories_are_opened() {
        let dir = tempfile::tempdir().unwrap();
        let inside = dir.path().join("in");
        fs::create_dir_all(inside.join("day")).unwrap();
        for name in ["in/a.jsonl", "in/day/b.jsonl", "secret"] {
            fs::write(dir.path().join(name), "{}").unwrap();
        }
        let url = |below: &str| format!("file://{}/{below}", dir.path().display());
        assert_eq!(collected(&url("in/a.jsonl"), &inside).unwrap(), ["a.jsonl"]);
        assert_eq!(
            collected(&url("in/"), &inside).unwrap(),
            ["a.jsonl", "day/b.jsonl"]
        );
        std::os::unix::fs::symlink(dir.path().join("secret"), inside.join("link")).unwrap();
        let denied = ["secret", "in/../secret", "in/link", "in/", "absent"];
        for below in denied {
            let error = collected(&url(below), &inside).unwrap_err();
            assert_eq!(error.code(), Code::PermissionDenied, "{below}");
        }
        assert_eq!(
            collected(&url("in/absent"), &inside).unwrap_err().code(),
            Code::NotFound
        );
        let refused = [
            ("ftp://bucket/a", Code::Unsupported),
            ("s3://bucket/a", Code::PermissionDenied),
            ("s3://bucket/in/../a", Code::InvalidLocation),
            ("s3://bucket/in2/a", Code::PermissionDenied),
            ("a.jsonl", Code::InvalidArgument),
            ("file://%2e%2e/a", Code::InvalidArgument),
        ];
        for (url, code) in refused {
            assert_eq!(collected(url, &inside).unwrap_err().code(), code, "{url}");
        }
    }
}
