//! Where statements find tables and files: a local directory or a node.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::Epoch;
use tidegate_engine::statements::QueryFiles;
use tidegate_engine::{OpenOptions, Reader, RemoteStores, TableEngine};
use tidegate_pipeline::ExternalTable;
use tidegate_server::extension::NodeHandle;
use tokio::sync::OnceCell;

use crate::error::unsupported;

pub(crate) trait Host: Debug + Send + Sync {
    /// Sees every acknowledged commit.
    fn reader(&self) -> BoxFuture<'_, Result<Reader>>;

    fn writer(&self) -> BoxFuture<'_, Result<Arc<TableEngine>>>;

    /// The files at a path that a statement names.
    fn files<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<QueryFiles>>;

    /// The Delta table at a path that a statement names.
    fn delta<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<ExternalTable>>;

    fn node(&self) -> Option<&NodeHandle> {
        None
    }

    /// The data directory, unless the host sees only one state of it.
    fn directory(&self) -> Option<&Path> {
        self.node().map(|node| node.embedded().directory())
    }
}

/// A local directory, which is locked when the first statement writes.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) options: OpenOptions,
    pub(crate) writer: OnceCell<Arc<TableEngine>>,
}

impl Host for Directory {
    fn reader(&self) -> BoxFuture<'_, Result<Reader>> {
        Box::pin(async move {
            match self.writer.get() {
                Some(writer) => Ok(writer.reader()),
                None => Reader::open_in(
                    &self.path,
                    self.options.lake.as_deref(),
                    &self.options.stores,
                ),
            }
        })
    }

    fn writer(&self) -> BoxFuture<'_, Result<Arc<TableEngine>>> {
        Box::pin(async move {
            let open = || async {
                TableEngine::open(&self.path, self.options.clone())
                    .await
                    .map(Arc::new)
            };
            self.writer.get_or_try_init(open).await.cloned()
        })
    }

    fn files<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<QueryFiles>> {
        Box::pin(async move { QueryFiles::anywhere(path, &self.options.stores).await })
    }

    fn delta<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<ExternalTable>> {
        Box::pin(ExternalTable::anywhere(location, &self.options.stores))
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.path)
    }
}

impl Host for NodeHandle {
    fn reader(&self) -> BoxFuture<'_, Result<Reader>> {
        Box::pin(async move { Self::reader(self).await })
    }

    fn writer(&self) -> BoxFuture<'_, Result<Arc<TableEngine>>> {
        Box::pin(async move { Ok(Arc::clone(self.embedded())) })
    }

    fn files<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<QueryFiles>> {
        Box::pin(async move { QueryFiles::confined(path, self).await })
    }

    fn delta<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<ExternalTable>> {
        Box::pin(ExternalTable::confined(location, self))
    }

    fn node(&self) -> Option<&NodeHandle> {
        Some(self)
    }
}

/// The process of a pipeline, which creates and refreshes views. Only a local one reads paths.
impl Host for tidegate_pipeline::Host {
    fn reader(&self) -> BoxFuture<'_, Result<Reader>> {
        self.sink.tables().current_reader()
    }

    fn writer(&self) -> BoxFuture<'_, Result<Arc<TableEngine>>> {
        Box::pin(async move { Ok(self.sink.shared_tables()) })
    }

    fn files<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<QueryFiles>> {
        Box::pin(async move { QueryFiles::anywhere(path, local_stores(self)?).await })
    }

    fn delta<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<ExternalTable>> {
        Box::pin(async move { ExternalTable::anywhere(location, local_stores(self)?).await })
    }

    fn directory(&self) -> Option<&Path> {
        Some(self.sink.tables().directory())
    }
}

fn local_stores(host: &tidegate_pipeline::Host) -> Result<&RemoteStores> {
    let stores = host.is_embedded.then(|| &host.sink.options().stores);
    stores.ok_or_else(|| {
        unsupported("a path in a view that a pipeline updates on a node")
            .with_hint("load it into a table")
    })
}

/// A pipeline's transform reads tables and nothing else.
impl Host for Reader {
    fn reader(&self) -> BoxFuture<'_, Result<Reader>> {
        Box::pin(async move { Ok(self.clone()) })
    }

    fn writer(&self) -> BoxFuture<'_, Result<Arc<TableEngine>>> {
        Box::pin(async move { Err(Error::internal("a transform cannot write")) })
    }

    fn files<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<QueryFiles>> {
        Box::pin(async move {
            Err(unsupported("read_files() as the lookup side of a flow")
                .with_hint("load the files into a table"))
        })
    }

    fn delta<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<ExternalTable>> {
        Box::pin(async move {
            Err(unsupported("delta.`path` as the lookup side of a flow")
                .with_hint("copy it into a materialized view"))
        })
    }
}

/// A node that works for another one. It reads no path, because the two may have different files there.
#[derive(Debug)]
pub(crate) struct DelegateHost {
    pub(crate) node: NodeHandle,
    /// The only epoch under which the statement may commit.
    pub(crate) epoch: Option<Epoch>,
}

fn path_on_delegate() -> Error {
    unsupported("reading a path for another node").with_hint("run the statement again")
}

impl Host for DelegateHost {
    /// Every attempt to commit opens a reader after it has taken its epoch. A node that lost its epoch would otherwise take a
    /// new one, and commit a statement that its sender has given up.
    fn reader(&self) -> BoxFuture<'_, Result<Reader>> {
        Box::pin(async move {
            let reader = self.node.reader().await?;
            let state = self.node.embedded().member().state();
            if self.epoch.is_some_and(|epoch| !state.is_current(&epoch)) {
                return Err(Error::new(
                    Code::Fenced,
                    "another node has taken over the statement",
                ));
            }
            Ok(reader)
        })
    }

    fn writer(&self) -> BoxFuture<'_, Result<Arc<TableEngine>>> {
        self.node.writer()
    }

    fn files<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<QueryFiles>> {
        Box::pin(async move { Err(path_on_delegate()) })
    }

    fn delta<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<ExternalTable>> {
        Box::pin(async move { Err(path_on_delegate()) })
    }

    fn node(&self) -> Option<&NodeHandle> {
        Some(&self.node)
    }
}
