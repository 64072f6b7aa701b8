//! An object store that fails or stalls at a chosen request.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::sync::Notify;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The process dies before the request.
    KillBefore,
    /// The request succeeds, and the process dies without its response.
    KillAfter,
    /// The request waits for [`Faulty::resume`].
    Stall,
}

#[derive(Debug)]
pub(crate) struct Faulty {
    inner: Arc<dyn ObjectStore>,
    fault: (usize, Fault),
    pub(crate) requests: AtomicUsize,
    pub(crate) stalled: Notify,
    pub(crate) resume: Notify,
}

#[derive(Clone, Debug)]
pub(crate) struct FaultyStore(pub(crate) Arc<Faulty>);

impl FaultyStore {
    pub(crate) fn new(inner: &Arc<dyn ObjectStore>, step: usize, fault: Fault) -> Self {
        Self(Arc::new(Faulty {
            inner: Arc::clone(inner),
            fault: (step, fault),
            requests: AtomicUsize::new(0),
            stalled: Notify::new(),
            resume: Notify::new(),
        }))
    }
}

impl Faulty {
    async fn run<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let (number, (step, fault)) = (self.requests.fetch_add(1, Ordering::Relaxed), self.fault);
        if number == step && fault == Fault::Stall {
            self.stalled.notify_one();
            self.resume.notified().await;
        }
        if number < step || fault == Fault::Stall {
            return request.await;
        }
        if number == step && fault == Fault::KillAfter {
            drop(request.await);
        }
        Err(Error::Generic {
            store: "faulty",
            source: "killed".into(),
        })
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faulty")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.0
            .run(self.0.inner.put_opts(path, payload, options))
            .await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.0
            .run(self.0.inner.put_multipart_opts(path, options))
            .await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.0.run(self.0.inner.get_opts(path, options)).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = Arc::clone(&self.0);
        let delete = move |path: Result<Path>| {
            let store = Arc::clone(&store);
            async move {
                let path = path?;
                store.run(store.inner.delete(&path)).await?;
                Ok(path)
            }
        };
        paths.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.run(self.0.inner.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.0.run(self.0.inner.copy_opts(from, to, options)).await
    }
}
