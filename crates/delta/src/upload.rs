//! Writes an object as its bytes arrive: a small one with one request, and a large one in parts.
//!
//! `object_store`'s own writers do not abort an upload that is dropped or whose last part fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

use bytes::Bytes;
use futures::{StreamExt, future, stream};
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload, PutPayloadMut};
use tidegate_change::{Error, Result};

use crate::error::storage;
use crate::table::TableRoot;

/// S3 requires at least 5 MiB.
const PART_BYTES_MIN: u64 = 8 << 20;
/// The limits of S3, Google Cloud Storage and Cloudflare R2.
const PART_BYTES_MAX: u64 = 5 << 30;
const PARTS_MAX: u64 = 10_000;
/// The size of the buffers that [`Upload::write`] copies to.
const BLOCK_BYTES: usize = 1 << 20;
/// The objects that [`write_concurrently`] writes at once.
pub const CONCURRENT_WRITES: usize = 32;

/// Runs writes concurrently, and returns their results in order.
///
/// # Errors
/// That of the first write that failed. No further write starts after a failure, and the running ones end before it is
/// returned, so that cleanup finds their objects.
pub async fn write_concurrently<T>(writes: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    let has_failed = AtomicBool::new(false);
    let results = stream::iter(writes)
        .take_while(|_| future::ready(!has_failed.load(Ordering::Relaxed)))
        .buffered(CONCURRENT_WRITES)
        .inspect(|result| {
            has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
        });
    results.collect::<Vec<_>>().await.into_iter().collect()
}

/// An object that is being written. All parts but the last have the same size, which Cloudflare R2 requires.
///
/// Memory holds one part. An upload that fails or is dropped leaves no object, and is aborted. The parts of a killed
/// process remain until a lifecycle rule of the bucket deletes them.
#[derive(Debug)]
pub struct Upload {
    store: Arc<dyn ObjectStore>,
    path: Path,
    convert_error: fn(&Path, object_store::Error) -> Error,
    part_bytes: usize,
    /// Less than a part.
    buffer: PutPayloadMut,
    multipart: Option<Box<dyn MultipartUpload>>,
    sent_bytes: u64,
    /// Whether it was completed or aborted.
    has_ended: bool,
}

impl Upload {
    /// An upload of up to 10,000 parts of 8 MiB. It replaces any object at `path`.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>, path: Path) -> Self {
        Self::with_bytes_max(store, path, 0)
    }

    /// An upload whose parts are large enough for an object of `bytes_max`.
    #[must_use]
    pub fn with_bytes_max(store: Arc<dyn ObjectStore>, path: Path, bytes_max: u64) -> Self {
        let part_bytes = bytes_max
            .div_ceil(PARTS_MAX)
            .clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        Self {
            store,
            path,
            convert_error: |path, error| storage(path, error),
            part_bytes: usize::try_from(part_bytes).unwrap_or(usize::MAX),
            buffer: empty_buffer(),
            multipart: None,
            sent_bytes: 0,
            has_ended: false,
        }
    }

    pub(crate) fn in_table(root: &TableRoot, relative: &str) -> Result<Self> {
        let path = root.location(relative)?;
        Ok(Self::new(Arc::clone(root.store()), path))
    }

    /// Reports the store's errors through `convert` instead of [`storage`].
    #[must_use]
    pub fn with_errors(mut self, convert: fn(&Path, object_store::Error) -> Error) -> Self {
        self.convert_error = convert;
        self
    }

    /// The object's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The bytes that wait until they fill a part.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.buffer.content_length()
    }

    /// The bytes that would fill the current part.
    #[must_use]
    pub fn missing_bytes(&self) -> usize {
        self.part_bytes - self.held_bytes()
    }

    /// Appends the content of an encoder's buffer, and leaves that empty.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn take(&mut self, buffer: &mut Vec<u8>) -> Result<()> {
        let mut rest = Bytes::from(std::mem::take(buffer));
        let length = rest.len();
        while rest.len() >= self.missing_bytes() {
            let head = rest.split_to(self.missing_bytes());
            self.buffer.push(head);
            self.send_part().await?;
        }
        match rest.len() {
            0 => {}
            // A small remainder must not keep a large buffer alive.
            left if left < length / 2 => self.buffer.push(Bytes::copy_from_slice(&rest)),
            _ => self.buffer.push(rest),
        }
        Ok(())
    }

    /// Appends a copy of some bytes.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while let Some((head, rest)) = bytes.split_at_checked(self.missing_bytes()) {
            self.buffer.extend_from_slice(head);
            self.send_part().await?;
            bytes = rest;
        }
        if !bytes.is_empty() {
            self.buffer.extend_from_slice(bytes);
        }
        Ok(())
    }

    /// Completes the object, and returns its size.
    ///
    /// # Errors
    /// Those of the store; `INTERNAL` after an earlier failure.
    pub async fn finish(&mut self) -> Result<u64> {
        if self.multipart.is_some() && !self.buffer.is_empty() {
            self.send_part().await?;
        }
        let whole = self.take_payload()?;
        let completed = match &mut self.multipart {
            Some(multipart) => multipart.complete().await,
            None => self.store.put(&self.path, whole).await,
        };
        if let Err(error) = completed {
            return Err(self.fail(error).await);
        }
        self.multipart = None;
        self.has_ended = true;
        Ok(self.sent_bytes)
    }

    /// Deletes the parts that were sent. Unlike dropping the upload, this waits for the result.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn abort(&mut self) -> Result<()> {
        self.has_ended = true;
        let Some(mut multipart) = self.multipart.take() else {
            return Ok(());
        };
        let aborted = multipart.abort().await;
        aborted.map_err(|e| (self.convert_error)(&self.path, e))
    }

    fn take_payload(&mut self) -> Result<PutPayload> {
        let payload = std::mem::replace(&mut self.buffer, empty_buffer()).freeze();
        // Continuing after a failure would create an object without its earlier parts.
        if self.has_ended {
            let message = format!("{}: the upload has already ended", self.path);
            return Err(Error::internal(message));
        }
        self.sent_bytes += u64::try_from(payload.content_length()).unwrap_or_default();
        Ok(payload)
    }

    async fn send_part(&mut self) -> Result<()> {
        let part = self.take_payload()?;
        match self.put_part(part).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.fail(error).await),
        }
    }

    async fn put_part(&mut self, part: PutPayload) -> object_store::Result<()> {
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            slot => slot.insert(self.store.put_multipart(&self.path).await?),
        };
        multipart.put_part(part).await
    }

    /// Aborts the upload, and returns the error that ended it even if the abort fails too.
    async fn fail(&mut self, error: object_store::Error) -> Error {
        let _ = self.abort().await;
        (self.convert_error)(&self.path, error)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(mut multipart) = self.multipart.take() else {
            return;
        };
        // No request can be sent without a runtime. A local file is deleted with the value.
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

fn empty_buffer() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(BLOCK_BYTES)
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

    const PART_BYTES: usize = 8 << 20;

    #[tokio::test]
    async fn a_failed_write_stops_later_ones_and_waits_for_running_ones() {
        let started = AtomicU64::new(0);
        let ended = AtomicU64::new(0);
        let write = async |number: usize| {
            started.fetch_add(1, Ordering::Relaxed);
            for _ in 0..=number {
                tokio::task::yield_now().await;
            }
            ended.fetch_add(1, Ordering::Relaxed);
            if number == 100 {
                return Err(Error::internal("refused"));
            }
            Ok(number)
        };
        let results = write_concurrently((0..100).rev().map(&write).collect()).await;
        assert_eq!(results.unwrap(), Vec::from_iter((0..100).rev()));

        let failed = write_concurrently((100..200).map(&write).collect()).await;
        assert!(failed.is_err());
        assert_eq!(started.load(Ordering::Relaxed), 132);
        assert_eq!(ended.load(Ordering::Relaxed), 132);
    }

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
            let mut upload = Upload::in_table(&root, "a.parquet").unwrap();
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
    async fn a_failed_last_part_aborts_the_upload_and_it_cannot_be_finished() {
        let store = Arc::new(RefusingStore::default());
        let path = Path::from("a");
        let mut upload = Upload::new(Arc::<RefusingStore>::clone(&store), path.clone());
        upload.write(&vec![7; PART_BYTES + 1]).await.unwrap();
        assert!(upload.finish().await.is_err());
        assert_eq!(store.aborted.load(Ordering::Relaxed), 1);
        assert!(upload.finish().await.is_err());
        assert!(store.head(&path).await.is_err());
    }

    /// R2's "Upload objects": at most 10,000 parts, of 5 MiB to 5 GiB, and 5 TiB in all.
    #[test]
    fn the_part_size_fits_the_largest_expected_object() {
        let part_bytes = |bytes_max| {
            let store = Arc::new(InMemory::new());
            let upload = Upload::with_bytes_max(store, Path::from("a"), bytes_max);
            u64::try_from(upload.missing_bytes()).unwrap()
        };
        for bytes_max in [0, 80_000 << 20, (80_000 << 20) + 1, 5 << 40] {
            assert!(part_bytes(bytes_max) >= 5 << 20);
            assert!(part_bytes(bytes_max) * 10_000 >= bytes_max);
        }
        assert_eq!(part_bytes(u64::MAX), 5 << 30);
    }

    #[tokio::test]
    async fn pieces_of_any_size_arrive_in_order() {
        let root = TableRoot::new(Arc::new(InMemory::new()), Path::from("t"));
        let part = PART_BYTES;
        for sizes in [&[3, 0, 5][..], &[part], &[1, part + 9, part / 2, 2 * part]] {
            let (mut upload, mut expected) = (Upload::in_table(&root, "a").unwrap(), Vec::new());
            for (byte, size) in (0..).zip(sizes) {
                let mut piece = vec![byte; *size];
                expected.extend_from_slice(&piece);
                if byte % 2 == 0 {
                    upload.write(&piece).await.unwrap();
                } else {
                    upload.take(&mut piece).await.unwrap();
                }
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
        let mut upload = Upload::in_table(&root, "a.parquet").unwrap();
        upload.take(&mut vec![7; PART_BYTES - 1]).await.unwrap();
        // The second part is refused.
        let taken = upload.take(&mut vec![7; 2 * PART_BYTES]).await;
        assert!(taken.is_err());
        assert_eq!(*sent.lock().unwrap(), [PART_BYTES; 2]);
    }
}
