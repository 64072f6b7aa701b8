//! A source in an object store, downloaded by whichever node decodes it.

use std::fmt::Debug;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_decode::StreamLayout;

use crate::work::{SourceFile, SourceInput};

/// Identifies one version of an object.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ObjectVersion {
    /// The URL that the user named: the object's own, or that of a prefix above it.
    pub source: String,
    /// The object's key in its bucket.
    pub key: String,
    /// Its size.
    pub bytes: u64,
    /// Its entity tag, if the store has them.
    pub etag: Option<String>,
}

/// An object with a local copy that is made on demand and deleted on drop.
pub trait RemoteObject: Debug + Send + Sync {
    /// What another node needs to read the same bytes.
    fn version(&self) -> &ObjectVersion;

    /// The messages of an Arrow stream, on the node that wrote it. Finding them would take a request for each.
    fn layout(&self) -> Option<&StreamLayout>;

    /// Starts the download in the background.
    fn prefetch(&self);

    /// Blocks until the local copy is complete.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH` if the object was overwritten, or a storage error.
    fn fetch(&self) -> Result<PathBuf>;

    /// Downloads a range of a few megabytes, without a local copy. It fails as [`Self::fetch`] does.
    fn read(&self, range: Range<u64>) -> BoxFuture<'static, Result<Bytes>>;
}

impl SourceFile {
    /// Starts downloading the source, if it is an object.
    pub fn prefetch(&self) {
        if let SourceInput::Object(object) = &self.input {
            object.prefetch();
        }
    }
}
