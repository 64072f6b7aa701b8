//! The files of a snapshot that is not committed yet.

use tidegate_change::Result;
use tidegate_delta::{TableRoot, path};

use crate::format::manifest::Origin;
use crate::names;

#[derive(Debug)]
pub(super) struct Draft<'a> {
    pub(super) root: &'a TableRoot,
    pub(super) origin: Origin,
    /// The size of its Puffin files and manifests so far.
    pub(super) written_bytes: u64,
    location: &'a str,
    files: u32,
}

impl<'a> Draft<'a> {
    pub(super) fn new(root: &'a TableRoot, location: &'a str, origin: Origin) -> Self {
        Self {
            root,
            origin,
            written_bytes: 0,
            location,
            files: 0,
        }
    }

    /// An unused path.
    pub(super) fn next_path(&mut self, name: &str) -> String {
        self.files += 1;
        let name = format!("{}-{name}", self.files);
        names::file(self.origin.sequence, self.origin.snapshot_id, &name)
    }

    /// Iceberg's paths are absolute, and not URL-encoded.
    pub(super) fn url(&self, path: &str) -> String {
        format!("{}/{path}", self.location)
    }

    /// The URL of a path of the Delta log.
    pub(super) fn data_url(&self, logged: &str) -> Result<String> {
        Ok(self.url(&path::decode(logged)?))
    }
}
