//! What SQL statements need beyond batches: row edits, and files to query.

use std::collections::BTreeMap;
use std::sync::Arc;

use tempfile::TempDir;
use tidegate_apply::SourceFile;
use tidegate_apply::edit::RowEditor;
use tidegate_change::{BatchResult, Digest, Error, Result};

use crate::addresses::Places;
use crate::embedded::Embedded;
use crate::embedded::apply::{ApplyOptions, Submission};
use crate::embedded::source::{SourceArgument, SourceSet};
use crate::extension::NodeHandle;
use crate::spool::Spool;
use crate::stores::RemoteStores;

impl Embedded {
    /// Commits the edits of a statement like a batch. With an id and a digest, a retry commits nothing more.
    ///
    /// # Errors
    /// Those of the editor, and those of [`Self::apply`].
    pub async fn edit(
        &self,
        table: &str,
        editor: Arc<dyn RowEditor>,
        retry_key: Option<(String, Digest)>,
    ) -> Result<BatchResult> {
        let unique = || {
            (
                format!("sql-{:016x}", self.options.random.next_u64()),
                Digest::of(&[]),
            )
        };
        let (id, input_digest) = retry_key.unwrap_or_else(unique);
        let submission = Submission {
            table: table.to_owned(),
            sources: SourceSet::default(),
            input_digest,
            offsets: BTreeMap::new(),
            options: ApplyOptions {
                batch_id: Some(id),
                ..ApplyOptions::default()
            },
        };
        let mut batch = self.identify(submission).await?;
        batch.request.editor = Some(editor);
        Box::pin(self.run(&batch)).await
    }

    /// Whether a table has ever committed a batch of this producer.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub async fn has_producer(&self, table: &str, producer: &str) -> Result<bool> {
        Ok(self
            .coordinator
            .table_named(table)
            .await?
            .1
            .producers
            .contains_key(producer))
    }

    /// A temporary directory that a crash leaves behind only until the next start.
    ///
    /// # Errors
    /// I/O errors.
    pub fn scratch_directory(&self) -> Result<TempDir> {
        let parent = self.spill();
        let created = std::fs::create_dir_all(&parent).and_then(|()| TempDir::new_in(&parent));
        created.map_err(|e| Error::io(parent.display(), e))
    }
}

/// Files that a query reads. Objects are downloaded, and the copies are deleted with this value.
#[derive(Debug)]
pub struct QueryFiles {
    set: SourceSet,
    _downloads: Option<TempDir>,
}

impl QueryFiles {
    /// Files that are already on this machine.
    #[must_use]
    pub fn local(files: Vec<SourceFile>) -> Self {
        let mut set = SourceSet::default();
        set.files = files;
        Self {
            set,
            _downloads: None,
        }
    }

    /// The files of a path, a pattern or a URL, for a local user.
    ///
    /// # Errors
    /// `NOT_FOUND`, or storage errors.
    pub async fn anywhere(path: &str, stores: &RemoteStores) -> Result<Self> {
        let downloads = TempDir::new().map_err(|e| Error::io("the temporary directory", e))?;
        let spool = Spool::new(downloads.path().to_owned(), u64::MAX);
        let source = [SourceArgument::Path(
            path.strip_prefix("file://").unwrap_or(path).to_owned(),
        )];
        let set = Box::pin(SourceSet::collect(&source, None, &spool, stores)).await?;
        Ok(Self {
            set,
            _downloads: Some(downloads),
        })
    }

    /// The files of a path or URL within the configured sources of a node.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` outside of them, `NOT_FOUND`, or storage errors.
    pub async fn confined(path: &str, node: &NodeHandle) -> Result<Self> {
        let url = if path.contains("://") {
            path.to_owned()
        } else {
            format!("file://{path}")
        };
        let places = Places {
            sources: &node.config().sources,
            stores: &node.embedded().options.stores,
            spool: &node.serving.spool,
        };
        let set = Box::pin(SourceSet::of_addresses(&[(url, None)], &places)).await?;
        Ok(Self {
            set,
            _downloads: None,
        })
    }

    /// The files, in name order.
    #[must_use]
    pub fn files(&self) -> &[SourceFile] {
        &self.set.files
    }
}
