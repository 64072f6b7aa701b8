//! The cache over a store in memory. An object that is readable after its deletion from that store came from the cache.

use std::fs;

use object_store::ObjectStoreExt;
use object_store::memory::InMemory;

use super::*;

struct Rig {
    inner: Arc<dyn ObjectStore>,
    directory: tempfile::TempDir,
}

impl Rig {
    fn new() -> Self {
        Self {
            inner: Arc::new(InMemory::new()),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// The cache as a new process opens it.
    fn open(&self, capacity: u64) -> CachedStore {
        CachedStore::new(
            Arc::clone(&self.inner),
            "s3://lake",
            self.directory.path().into(),
            capacity,
        )
    }

    fn files(&self) -> Vec<PathBuf> {
        fs::read_dir(&self.directory)
            .unwrap()
            .map(|file| file.unwrap().path())
            .collect()
    }
}

const LARGE: u64 = 1 << 30;

fn run(number: u32) -> Path {
    format!("t/_tidegate/index/0000000a-7-{number}.run").into()
}

fn content(bytes: usize) -> Bytes {
    (0..251).collect::<Vec<u8>>().repeat(bytes / 251 + 1)[..bytes]
        .to_vec()
        .into()
}

async fn read(store: &CachedStore, location: &Path) -> Option<Bytes> {
    Some(store.get(location).await.ok()?.bytes().await.unwrap())
}

#[tokio::test]
async fn writes_and_reads_fill_the_cache_for_later_processes() {
    let (rig, bytes) = (Rig::new(), content(9 << 20));
    let store = rig.open(LARGE);
    store.put(&run(0), bytes.clone().into()).await.unwrap();
    let mut upload = store.put_multipart(&run(1)).await.unwrap();
    let first = upload.put_part(bytes.slice(..20_000).into());
    upload.put_part(bytes.slice(20_000..).into()).await.unwrap();
    first.await.unwrap();
    upload.complete().await.unwrap();
    rig.inner.put(&run(2), bytes.clone().into()).await.unwrap();
    store.get_range(&run(2), 0..1).await.unwrap();
    let store = rig.open(LARGE);
    for location in (0..3).map(run) {
        rig.inner.delete(&location).await.unwrap();
        assert!(read(&store, &location).await.unwrap() == bytes);
        let found = store
            .get_ranges(&location, &[3..9, 16_000..40_000])
            .await
            .unwrap();
        assert_eq!(found, [bytes.slice(3..9), bytes.slice(16_000..40_000)]);
        assert!(store.head(&location).await.is_err());
        store.delete(&location).await.unwrap();
    }
    assert!(rig.files().is_empty());
}

#[tokio::test]
async fn the_log_and_foreign_files_are_not_cached() {
    let rig = Rig::new();
    for name in [
        "t/_delta_log/00000000000000000001.json",
        "t/_tidegate/staged/0000000a-7/1.json",
        "t/part-0.parquet",
    ] {
        rig.open(LARGE).put(&name.into(), "x".into()).await.unwrap();
    }
    assert!(rig.files().is_empty());
}

#[tokio::test]
async fn a_corrupt_entry_is_read_from_the_store() {
    let (rig, bytes) = (Rig::new(), content(40_000));
    rig.open(LARGE)
        .put(&run(0), bytes.clone().into())
        .await
        .unwrap();
    let path = rig.files().remove(0);
    let whole = fs::read(&path).unwrap();
    for at in [0, 20_000].into_iter().chain(39_999..whole.len()) {
        let mut flipped = whole.clone();
        flipped[at] ^= 0x80;
        for damaged in [&flipped[..], &whole[..at]] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(read(&rig.open(LARGE), &run(0)).await.unwrap(), bytes);
        }
    }
}

#[tokio::test]
async fn eviction_keeps_the_limit_and_spares_open_and_unrelated_files() {
    let rig = Rig::new();
    let (store, notes) = (rig.open(500_000), rig.directory.path().join("notes.txt"));
    fs::write(&notes, "").unwrap();
    store.put(&run(0), content(100_000).into()).await.unwrap();
    let mut options = GetOptions::default();
    options.extensions.insert(FileWanted);
    let _mapped = store.get_opts(&run(0), options).await.unwrap();
    for number in 1..20 {
        store
            .put(&run(number), content(100_000).into())
            .await
            .unwrap();
        let sizes = rig
            .files()
            .into_iter()
            .map(|file| file.metadata().unwrap().len());
        assert!(sizes.sum::<u64>() <= 500_000);
    }
    store.put(&run(20), content(600_000).into()).await.unwrap();
    assert_eq!(read(&store, &run(20)).await.unwrap().len(), 600_000);
    for (number, is_cached) in [(0, true), (19, true), (20, false)] {
        rig.inner.delete(&run(number)).await.unwrap();
        assert_eq!(read(&store, &run(number)).await.is_some(), is_cached);
    }
    assert!(notes.is_file());
}

#[tokio::test]
async fn an_unusable_directory_fails_no_request() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = CachedStore::new(
        Arc::new(InMemory::new()),
        "s3://lake",
        file.path().into(),
        LARGE,
    );
    store.put(&run(0), "bytes".into()).await.unwrap();
    assert_eq!(read(&store, &run(0)).await.unwrap(), "bytes");
}

#[tokio::test]
async fn a_restarted_cluster_node_notices_a_reused_name() {
    let rig = Rig::new();
    rig.open(LARGE).put(&run(0), "old".into()).await.unwrap();
    rig.inner.put(&run(0), "new".into()).await.unwrap();
    assert_eq!(
        read(&rig.open(LARGE).shared(), &run(0)).await.unwrap(),
        "new"
    );
}
