//! Large runs on a store with the rules of Cloudflare R2.

use std::fmt;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use tidegate_index::{Entry, FileRef, Index, IndexManifest, Location, RunWriter, Spill};

use crate::support::{SEED, hash, names, present};

#[derive(Debug, Default)]
struct R2Store {
    inner: InMemory,
    /// The number of parts of each completed upload.
    part_counts: Arc<Mutex<Vec<usize>>>,
}

#[derive(Debug)]
struct R2Upload {
    inner: Box<dyn MultipartUpload>,
    part_sizes: Vec<usize>,
    part_counts: Arc<Mutex<Vec<usize>>>,
}

/// The rules of <https://developers.cloudflare.com/r2/objects/multipart-objects/>.
fn are_valid(part_sizes: &[usize]) -> bool {
    let [leading @ .., last] = part_sizes else {
        return false;
    };
    let is_valid = |size: &usize| *size == part_sizes[0] && *size >= 5 << 20 && size >= last;
    part_sizes.len() <= 10_000 && leading.iter().all(is_valid)
}

#[async_trait]
impl MultipartUpload for R2Upload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        self.part_sizes.push(part.content_length());
        self.inner.put_part(part)
    }

    async fn complete(&mut self) -> Result<PutResult> {
        if !are_valid(&self.part_sizes) {
            return Err(Error::Generic {
                store: "R2",
                source: format!("InvalidPart: {:?}", self.part_sizes).into(),
            });
        }
        self.part_counts.lock().unwrap().push(self.part_sizes.len());
        self.inner.complete().await
    }

    async fn abort(&mut self) -> Result<()> {
        self.inner.abort().await
    }
}

impl fmt::Display for R2Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("R2Store")
    }
}

#[async_trait]
impl ObjectStore for R2Store {
    async fn put_opts(
        &self,
        path: &Path,
        data: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.inner.put_opts(path, data, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Ok(Box::new(R2Upload {
            inner: self.inner.put_multipart_opts(path, options).await?,
            part_sizes: Vec::new(),
            part_counts: Arc::clone(&self.part_counts),
        }))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

#[tokio::test]
async fn a_large_run_and_its_spilled_entries_are_uploaded_in_equal_parts() {
    const KEYS: u32 = 1_500_000;
    let r2 = Arc::new(R2Store::default());
    let store: Arc<dyn ObjectStore> = Arc::<R2Store>::clone(&r2);
    let mut writer = RunWriter::with_spill(Spill {
        store: Arc::clone(&store),
        prefix: Path::from("spill"),
        memory_bytes: 24 << 20,
    });
    let file = writer.file(&FileRef::data("a.parquet"));
    for row in 0..KEYS {
        let entry = Entry::Live { file, row };
        writer.push_unranked(hash(row.into()), entry).unwrap();
        if row % 10_000 == 0 {
            writer.relieve().await.unwrap();
        }
    }
    let index = Index::new(store, Path::from("t"), IndexManifest::with_seed(SEED));
    let manifest = index.commit(writer, &mut names(1), &present).await.unwrap();

    // Only an object of three parts or more can have unequal ones. The first is spilled, and the last is the run.
    let part_counts = r2.part_counts.lock().unwrap().clone();
    assert!(
        matches!(part_counts[..], [first, .., last] if first.min(last) >= 3),
        "{part_counts:?}"
    );
    let rows: Vec<u32> = (0..KEYS).step_by(997).collect();
    let hashes: Vec<_> = rows.iter().map(|row| hash((*row).into())).collect();
    let index = index.with_manifest(manifest);
    let located = index.locate(&hashes, &present).await.unwrap();
    let expected = rows.into_iter().map(|row| Location::Live { file: 0, row });
    assert_eq!(located.locations, expected.collect::<Vec<_>>());
}
