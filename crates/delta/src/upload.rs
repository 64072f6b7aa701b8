//! A file written as its bytes come: small ones by one put, large ones in parts.

use std::task::{Context, Waker};

use bytes::Bytes;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, PutMode, PutPayload};
use tidegate_change::Result;

use crate::error::storage;
use crate::table::TableRoot;

/// Bytes of every part but the last: object stores take at least 5 MiB and at most 10,000 parts, and some of them
/// only parts of one size.
const PART_BYTES: usize = 8 << 20;

/// A file on its way to the store. Memory holds one part. Dropped unfinished, it leaves no file, and the store
/// is told to forget its parts; what a process that was killed leaves there, a rule of the bucket takes.
#[derive(Debug)]
pub(crate) struct Upload {
    root: TableRoot,
    location: Path,
    /// Less than a part, in the buffers that the bytes came in.
    waiting: Vec<Bytes>,
    multipart: Option<Box<dyn MultipartUpload>>,
    bytes: u64,
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(mut multipart) = self.multipart.take() else {
            return;
        };
        // Without a runtime there is nobody to tell; a local file goes with the value.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let mut aborting = Box::pin(async move { multipart.abort().await });
        let mut context = Context::from_waker(Waker::noop());
        if aborting.as_mut().poll(&mut context).is_pending() {
            runtime.spawn(aborting);
        }
    }
}

impl Upload {
    pub(crate) fn new(root: &TableRoot, relative: &str) -> Result<Self> {
        let location = root.location(relative)?;
        Ok(Self {
            root: root.clone(),
            location,
            waiting: Vec::new(),
            multipart: None,
            bytes: 0,
        })
    }

    /// Bytes that wait until they fill a part.
    pub(crate) fn held_bytes(&self) -> usize {
        self.waiting.iter().map(Bytes::len).sum()
    }

    /// Takes the bytes out of an encoder's buffer and sends them once they fill a part.
    pub(crate) async fn take(&mut self, buffer: &mut Vec<u8>) -> Result<()> {
        self.bytes += u64::try_from(buffer.len()).unwrap_or_default();
        let mut rest = Bytes::from(std::mem::take(buffer));
        let length = rest.len();
        while self.held_bytes() + rest.len() >= PART_BYTES {
            let missing = PART_BYTES - self.held_bytes();
            self.waiting.push(rest.split_to(missing));
            self.send().await?;
        }
        match rest.len() {
            0 => {}
            // A small remainder must not keep a large buffer alive.
            left if left < length / 2 => self.waiting.push(Bytes::copy_from_slice(&rest)),
            _ => self.waiting.push(rest),
        }
        Ok(())
    }

    /// Ends the file; returns its bytes.
    pub(crate) async fn finish(mut self) -> Result<u64> {
        if self.multipart.is_none() {
            let payload = PutPayload::from_iter(self.waiting.drain(..));
            let store = self.root.store();
            let put = store
                .put_opts(&self.location, payload, PutMode::Overwrite.into())
                .await;
            put.map_err(|e| storage(&self.location, e))?;
            return Ok(self.bytes);
        }
        if !self.waiting.is_empty() {
            self.send().await?;
        }
        if let Some(multipart) = &mut self.multipart {
            let completed = multipart.complete().await;
            completed.map_err(|e| storage(&self.location, e))?;
            self.multipart = None;
        }
        Ok(self.bytes)
    }

    async fn send(&mut self) -> Result<()> {
        let failed = |e| storage(&self.location, e);
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            slot => {
                let store = self.root.store();
                let made = store
                    .put_multipart_opts(&self.location, Default::default())
                    .await;
                slot.insert(made.map_err(failed)?)
            }
        };
        let part = PutPayload::from_iter(self.waiting.drain(..));
        multipart.put_part(part).await.map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, Mutex};

    use async_trait::async_trait;
    use futures::stream::BoxStream;
    use object_store::memory::InMemory;
    use object_store::{
        CopyOptions, GetOptions, GetResult, ListResult, ObjectMeta, PutMultipartOptions,
        PutOptions, PutResult, Result as StoreResult, UploadPart,
    };

    use super::*;

    /// Takes one part of each upload and refuses the next.
    #[derive(Debug, Default)]
    struct RefusingStore {
        inner: InMemory,
        aborted: Arc<AtomicU64>,
        /// Sizes of all parts that were sent.
        sent: Arc<Mutex<Vec<usize>>>,
    }

    #[derive(Debug)]
    struct RefusingUpload {
        parts: u64,
        aborted: Arc<AtomicU64>,
        sent: Arc<Mutex<Vec<usize>>>,
    }

    impl std::fmt::Display for RefusingStore {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("RefusingStore")
        }
    }

    fn refused() -> object_store::Error {
        object_store::Error::Generic {
            store: "refusing",
            source: "no more".into(),
        }
    }

    #[async_trait]
    impl MultipartUpload for RefusingUpload {
        fn put_part(&mut self, part: PutPayload) -> UploadPart {
            self.sent.lock().unwrap().push(part.content_length());
            self.parts += 1;
            let is_taken = self.parts == 1;
            Box::pin(async move { if is_taken { Ok(()) } else { Err(refused()) } })
        }

        async fn complete(&mut self) -> StoreResult<PutResult> {
            Err(refused())
        }

        async fn abort(&mut self) -> StoreResult<()> {
            // An answer takes a while.
            tokio::task::yield_now().await;
            self.aborted.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
    }

    #[async_trait]
    impl ObjectStore for RefusingStore {
        async fn put_opts(
            &self,
            location: &Path,
            payload: PutPayload,
            options: PutOptions,
        ) -> StoreResult<PutResult> {
            self.inner.put_opts(location, payload, options).await
        }

        async fn put_multipart_opts(
            &self,
            _: &Path,
            _: PutMultipartOptions,
        ) -> StoreResult<Box<dyn MultipartUpload>> {
            Ok(Box::new(RefusingUpload {
                parts: 0,
                aborted: Arc::clone(&self.aborted),
                sent: Arc::clone(&self.sent),
            }))
        }

        async fn get_opts(&self, location: &Path, options: GetOptions) -> StoreResult<GetResult> {
            self.inner.get_opts(location, options).await
        }

        fn delete_stream(
            &self,
            locations: BoxStream<'static, StoreResult<Path>>,
        ) -> BoxStream<'static, StoreResult<Path>> {
            self.inner.delete_stream(locations)
        }

        fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
            self.inner.list(prefix)
        }

        async fn list_with_delimiter(&self, prefix: Option<&Path>) -> StoreResult<ListResult> {
            self.inner.list_with_delimiter(prefix).await
        }

        async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> StoreResult<()> {
            self.inner.copy_opts(from, to, options).await
        }
    }

    #[tokio::test]
    async fn an_upload_that_fails_is_taken_back() {
        let store = Arc::new(RefusingStore::default());
        let aborted = Arc::clone(&store.aborted);
        let root = TableRoot::new(store, Path::from("t"));
        // Given up after a part, refused a part, refused its end.
        for (parts, ends) in [(1, false), (2, false), (1, true)] {
            let before = aborted.load(Ordering::Relaxed);
            let mut upload = Upload::new(&root, "a.parquet").unwrap();
            for part in 1..=parts {
                let taken = upload.take(&mut vec![7; PART_BYTES]).await;
                assert_eq!(taken.is_ok(), part == 1);
            }
            match ends {
                true => assert!(upload.finish().await.is_err()),
                false => drop(upload),
            }
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            assert_eq!(aborted.load(Ordering::Relaxed), before + 1);
        }
    }

    #[tokio::test]
    async fn pieces_of_any_size_arrive_in_order() {
        let root = TableRoot::new(Arc::new(InMemory::new()), Path::from("t"));
        let part = PART_BYTES;
        for sizes in [&[3, 0, 5][..], &[part], &[1, part + 9, part / 2, 2 * part]] {
            let (mut upload, mut expected) = (Upload::new(&root, "a").unwrap(), Vec::new());
            for (byte, size) in (0..).zip(sizes) {
                let mut piece = vec![byte; *size];
                expected.extend_from_slice(&piece);
                upload.take(&mut piece).await.unwrap();
                assert_eq!(upload.held_bytes(), expected.len() % part);
            }
            assert_eq!(
                upload.finish().await.unwrap().try_into(),
                Ok(expected.len())
            );
            assert!(root.read("a").await.unwrap() == expected, "{sizes:?}");
        }
    }

    #[tokio::test]
    async fn a_large_piece_goes_in_parts_of_one_size() {
        let store = Arc::new(RefusingStore::default());
        let sent = Arc::clone(&store.sent);
        let root = TableRoot::new(store, Path::from("t"));
        let mut upload = Upload::new(&root, "a.parquet").unwrap();
        upload.take(&mut vec![7; PART_BYTES - 1]).await.unwrap();
        // The second part is refused.
        let taken = upload.take(&mut vec![7; 2 * PART_BYTES]).await;
        assert!(taken.is_err());
        assert_eq!(*sent.lock().unwrap(), [PART_BYTES; 2]);
    }
}
