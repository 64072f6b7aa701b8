//! What SQL statements need beyond batches: row edits, and files to query.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use tempfile::TempDir;
use tidegate_apply::SourceFile;
use tidegate_apply::edit::RowEditor;
use tidegate_change::{BatchResult, Digest, Error, Result, TableSpec};
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::Passage;

use crate::embedded::apply::{ApplyOptions, IdentifiedBatch, Submission};
use crate::embedded::host_node::HostNode;
use crate::embedded::{TableEngine, check_conditions};
use crate::input::FileSelection;
use crate::input::addresses::Places;
use crate::input::source::{SourceArgument, SourceSet};
use crate::spool::Spool;
use crate::stores::RemoteStores;

pub use tidegate_cluster::coordinator::ViewCounts;

/// A statement that edits rows.
#[derive(Debug)]
pub struct Edit {
    /// Computes the edits.
    pub editor: Arc<dyn RowEditor>,
    /// A batch id and a digest, with which a retry commits nothing more.
    pub retry_key: Option<(String, Digest)>,
    /// Where the editor counts the expectations of views.
    pub view_counts: ViewCounts,
}

impl TableEngine {
    /// Commits the edits of a statement like a batch.
    ///
    /// # Errors
    /// Those of the editor, and those of [`Self::apply`].
    pub fn edit<'a>(&'a self, table: &'a str, edit: Edit) -> BoxFuture<'a, Result<BatchResult>> {
        Box::pin(async move {
            if let Some(spec) = edit.editor.replacement() {
                check_spec(spec)?;
                check_protocol(spec, self.member().protocol())?;
            }
            self.run(&self.batch_of(table, edit).await?).await
        })
    }

    /// Runs a statement that commits more than once, so that no later job comes between its commits.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or those of the statement.
    pub fn as_one_statement<'a, T: Send + 'a>(
        &'a self,
        table: &'a str,
        statement: impl FnOnce(Self) -> BoxFuture<'a, Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        self.in_order(table, Passage::Edit, statement)
    }

    /// Creates the table that the editor defines. Version 0 has its rows, and a failure leaves no table.
    ///
    /// # Errors
    /// Those of [`Self::create_table`] and of [`Self::edit`].
    pub fn create_table_as(&self, edit: Edit) -> BoxFuture<'_, Result<BatchResult>> {
        Box::pin(async move {
            let spec = edit.editor.replacement().cloned();
            let spec = spec.ok_or_else(|| Error::internal("the statement defines no table"))?;
            check_spec(&spec)?;
            check_protocol(&spec, self.member().protocol())?;
            let location = self.entry_files.new_table_location(&spec).await?;
            let unborn = self
                .coordinator
                .definitions
                .reserve(&spec, &location)
                .await?;
            let created = Box::pin(async {
                let mut batch = self.batch_of(&spec.name, edit).await?;
                batch.request.table_id = Some(unborn.id.clone());
                self.run(&batch).await
            });
            let created = created.await;
            if created.is_err()
                && let Err(error) = self
                    .coordinator
                    .definitions
                    .cancel_reservation(&unborn.id)
                    .await
            {
                tracing::warn!(table = spec.name, %error, "failed to remove a table that was not created");
            }
            self.write_catalog()?;
            self.publish(&spec.name).await;
            created
        })
    }

    async fn batch_of(&self, table: &str, edit: Edit) -> Result<IdentifiedBatch> {
        let unique = || {
            (
                format!("sql-{:016x}", self.options.random.next_u64()),
                Digest::of(&[]),
            )
        };
        let (id, input_digest) = edit.retry_key.unwrap_or_else(unique);
        let submission = Submission {
            table: table.to_owned(),
            sources: SourceSet::default(),
            input_digest,
            offsets: BTreeMap::new(),
            options: ApplyOptions {
                batch_id: Some(id),
                view_counts: edit.view_counts,
                ..ApplyOptions::default()
            },
        };
        let mut batch = self.identify(submission).await?;
        batch.request.editor = Some(edit.editor);
        Ok(batch)
    }

    /// Whether a table has ever committed a batch of this producer.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub fn has_producer<'a>(
        &'a self,
        table: &'a str,
        producer: &'a str,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            Ok(self
                .cluster()
                .table_named(table)
                .await?
                .1
                .producers
                .contains_key(producer))
        })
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

pub(super) fn check_spec(spec: &TableSpec) -> Result<()> {
    check_conditions(spec)?;
    tidegate_apply::check_supported(spec)?;
    spec.validate()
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
    pub fn anywhere<'a>(path: &'a str, stores: &'a RemoteStores) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let downloads = TempDir::new().map_err(|e| Error::io("the temporary directory", e))?;
            let spool = Spool::new(downloads.path().to_owned(), u64::MAX);
            let source = [SourceArgument::Path(
                path.strip_prefix("file://").unwrap_or(path).to_owned(),
            )];
            let set = Box::pin(SourceSet::collect(
                &source,
                FileSelection::Finished,
                None,
                &spool,
                stores,
            ))
            .await?;
            Ok(Self {
                set,
                _downloads: Some(downloads),
            })
        })
    }

    /// The files of a path or URL within the configured sources of a node.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` outside of them, `NOT_FOUND`, or storage errors.
    pub fn confined<'a>(path: &'a str, node: &'a dyn HostNode) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            if node.is_hosted() {
                return Self::anywhere(path, &node.embedded().options.stores).await;
            }
            let url = if path.contains("://") {
                path.to_owned()
            } else {
                format!("file://{path}")
            };
            let places = Places {
                sources: node.sources(),
                stores: &node.embedded().options.stores,
                spool: node.spool(),
            };
            let set =
                SourceSet::of_addresses(&[(url, None)], FileSelection::Finished, &places).await?;
            Ok(Self {
                set,
                _downloads: None,
            })
        })
    }

    /// The files, in name order.
    #[must_use]
    pub fn files(&self) -> &[SourceFile] {
        &self.set.files
    }
}

/// Rejects a setting that an older member of the cluster could not read.
pub(super) fn check_protocol(spec: &TableSpec, active: u32) -> Result<()> {
    spec.tied_deletes
        .map_or(Ok(()), |_| Feature::RERUNS.require(active))
}
