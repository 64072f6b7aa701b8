//! Where statements find tables and files: a local directory or a node.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use tidegate_change::{Error, Result};
use tidegate_server::extension::NodeHandle;
use tidegate_server::statements::QueryFiles;
use tidegate_server::{Embedded, OpenOptions, Reader};
use tokio::sync::OnceCell;

use crate::error::unsupported;

#[async_trait]
pub(crate) trait Host: Debug + Send + Sync {
    /// Sees every acknowledged commit.
    async fn reader(&self) -> Result<Reader>;

    async fn writer(&self) -> Result<Arc<Embedded>>;

    /// The files at a path that a statement names.
    async fn files(&self, path: &str) -> Result<QueryFiles>;

    fn node(&self) -> Option<&NodeHandle> {
        None
    }
}

/// A local directory, which is locked when the first statement writes.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) options: OpenOptions,
    pub(crate) writer: OnceCell<Arc<Embedded>>,
}

#[async_trait]
impl Host for Directory {
    async fn reader(&self) -> Result<Reader> {
        match self.writer.get() {
            Some(writer) => Ok(writer.reader()),
            None => Reader::open_in(
                &self.path,
                self.options.lake.as_deref(),
                &self.options.stores,
            ),
        }
    }

    async fn writer(&self) -> Result<Arc<Embedded>> {
        let open = || async {
            Box::pin(Embedded::open(&self.path, self.options.clone()))
                .await
                .map(Arc::new)
        };
        self.writer.get_or_try_init(open).await.cloned()
    }

    async fn files(&self, path: &str) -> Result<QueryFiles> {
        QueryFiles::anywhere(path, &self.options.stores).await
    }
}

#[async_trait]
impl Host for NodeHandle {
    async fn reader(&self) -> Result<Reader> {
        Self::reader(self).await
    }

    async fn writer(&self) -> Result<Arc<Embedded>> {
        Ok(Arc::clone(self.embedded()))
    }

    async fn files(&self, path: &str) -> Result<QueryFiles> {
        QueryFiles::confined(path, self).await
    }

    fn node(&self) -> Option<&NodeHandle> {
        Some(self)
    }
}

/// A pipeline's transform reads tables and nothing else.
#[async_trait]
impl Host for Reader {
    async fn reader(&self) -> Result<Reader> {
        Ok(self.clone())
    }

    async fn writer(&self) -> Result<Arc<Embedded>> {
        Err(Error::internal("a transform cannot write"))
    }

    async fn files(&self, _: &str) -> Result<QueryFiles> {
        Err(unsupported("read_files() as the lookup side of a flow")
            .with_hint("load the files into a table"))
    }
}
