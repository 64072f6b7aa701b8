//! A store whose answers have the length that was asked for.
//!
//! A body that ends early, or a range that comes back shorter, is a failure here and never fewer rows.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    OBJECT_STORE_COALESCE_DEFAULT, ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, RenameOptions, Result, coalesce_ranges,
};

const STORE: &str = "CheckedStore";

/// Passes everything on, and counts the bytes that come back.
#[derive(Clone, Debug)]
pub struct CheckedStore {
    inner: Arc<dyn ObjectStore>,
}

impl CheckedStore {
    /// The same store with its answers checked.
    #[must_use]
    pub fn new(inner: Arc<dyn ObjectStore>) -> Self {
        Self { inner }
    }
}

impl fmt::Display for CheckedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for CheckedStore {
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
        let (asked, is_head) = (options.range.clone(), options.head);
        let result = self.inner.get_opts(location, options).await?;
        let size = result.meta.size;
        let expected = match &asked {
            None => 0..size,
            Some(range) => range.as_range(size).map_err(|source| Error::Generic {
                store: STORE,
                source: Box::new(source),
            })?,
        };
        if is_head {
            return Ok(result);
        }
        if result.range != expected {
            return Err(short(location, expected.end - expected.start));
        }
        let bytes = expected.end - expected.start;
        let GetResult {
            payload,
            meta,
            range,
            attributes,
            extensions,
        } = result;
        let payload = match payload {
            GetResultPayload::Stream(body) => {
                GetResultPayload::Stream(counted(body, location.clone(), bytes))
            }
            // A file tells its end itself.
            file => file,
        };
        Ok(GetResult {
            payload,
            meta,
            range,
            attributes,
            extensions,
        })
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        // Neighbours come in one answer, which is cut apart again: it must be whole.
        let fetch = |range: Range<u64>| async move {
            let bytes = self.get_range(location, range.clone()).await?;
            let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            match (range.end - range.start).saturating_sub(length) {
                0 => Ok(bytes),
                missing => Err(short(location, missing)),
            }
        };
        coalesce_ranges(ranges, fetch, OBJECT_STORE_COALESCE_DEFAULT).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.inner.rename_opts(from, to, options).await
    }
}

/// The same body, which fails at its end unless it had that many bytes.
fn counted(
    body: BoxStream<'static, Result<Bytes>>,
    location: Path,
    bytes: u64,
) -> BoxStream<'static, Result<Bytes>> {
    let start = (body, bytes, location);
    stream::try_unfold(start, |(mut body, left, location)| async move {
        match body.next().await {
            None if left == 0 => Ok(None),
            None => Err(short(&location, left)),
            Some(chunk) => {
                let chunk = chunk?;
                let length = u64::try_from(chunk.len()).unwrap_or(u64::MAX);
                let left = left.checked_sub(length);
                let left = left.ok_or_else(|| short(&location, 0))?;
                Ok(Some((chunk, (body, left, location))))
            }
        }
    })
    .boxed()
}

fn short(location: &Path, missing: u64) -> Error {
    Error::Generic {
        store: STORE,
        source: format!(
            "{location}: the response has the wrong length ({missing} bytes are missing)"
        )
        .into(),
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn ranges_behind_the_end_of_a_file_are_an_error() {
        let store = CheckedStore::new(Arc::new(InMemory::new()));
        let path = Path::from("a");
        store.put(&path, "0123".into()).await.unwrap();
        let whole = store.get_ranges(&path, &[0..1, 2..4]).await.unwrap();
        assert_eq!(whole, ["0", "23"]);
        store.get_ranges(&path, &[0..1, 6..8]).await.unwrap_err();
    }
}
