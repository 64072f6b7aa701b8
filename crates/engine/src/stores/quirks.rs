//! Makes up for what a store or its client does differently from the others.

use std::fmt;
use std::future::ready;
use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::single_deletes::SingleDeletes;

const CONCURRENT_DELETES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Quirks {
    /// An S3 directory bucket lists in no order, and rejects `start-after`.
    pub(super) is_unordered: bool,
    /// Set for a container of Azure without batch deletes.
    pub(super) single_deletes: Option<Arc<SingleDeletes>>,
}

impl Quirks {
    pub(super) fn wrap(self, inner: impl ObjectStore) -> Arc<dyn ObjectStore> {
        Arc::new(AdaptedStore {
            inner: Box::new(inner),
            quirks: self,
        })
    }
}

#[derive(Debug)]
struct AdaptedStore {
    inner: Box<dyn ObjectStore>,
    quirks: Quirks,
}

impl fmt::Display for AdaptedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

/// A rename is the trait's own copy and delete, so that both are adapted.
#[async_trait]
impl ObjectStore for AdaptedStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.inner.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let Some(single) = self.quirks.single_deletes.clone() else {
            return self.inner.delete_stream(locations);
        };
        let deletes = locations.map(move |location| {
            let single = Arc::clone(&single);
            async move { single.delete(location?).await }
        });
        deletes.buffered(CONCURRENT_DELETES).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        if !self.quirks.is_unordered {
            return self.inner.list_with_offset(prefix, offset);
        }
        let offset = offset.clone();
        let later = self
            .list(prefix)
            .try_filter(move |own| ready(own.location > offset));
        let sorted = later.try_collect().map_ok(|mut objects: Vec<ObjectMeta>| {
            objects.sort_unstable_by(|a, b| a.location.cmp(&b.location));
            stream::iter(objects).map(Ok)
        });
        sorted.try_flatten_stream().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
