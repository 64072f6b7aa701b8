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

    /// Makes every entry look unused for years.
    fn age(&self) {
        for path in self.files() {
            let file = fs::File::open(path).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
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

fn data_file(number: u32) -> Path {
    format!("t/l2-0000000a-7-{number}.parquet").into()
}

async fn write_all(store: &CachedStore, locations: impl Iterator<Item = Path>) {
    for location in locations {
        store.put(&location, content(100_000).into()).await.unwrap();
    }
}

fn cached_runs(store: &CachedStore) -> Vec<u32> {
    (0..10)
        .filter(|number| store.contains(run(*number).as_ref()))
        .collect()
}

#[tokio::test]
async fn data_evicts_only_runs_that_are_replaced_or_long_unused() {
    let rig = Rig::new();
    let store = rig.open(500_000);
    write_all(&store, (0..3).map(run)).await;
    write_all(&store, (0..10).map(data_file)).await;
    assert_eq!(cached_runs(&store), [0, 1, 2]);
    assert!(store.contains(data_file(9).as_ref()));

    store.set_live_runs("t", vec![run(1).to_string()]);
    store
        .put(&data_file(10), content(350_000).into())
        .await
        .unwrap();
    assert_eq!(cached_runs(&store), [1]);

    rig.age();
    write_all(&store, (20..30).map(data_file)).await;
    assert!(cached_runs(&store).is_empty());
}

#[tokio::test]
async fn the_open_run_of_a_moved_range_gives_way_to_a_new_one() {
    let rig = Rig::new();
    let store = rig.open(500_000);
    for location in [run(0), run(1)] {
        rig.inner
            .put(&location, content(300_000).into())
            .await
            .unwrap();
    }
    let mut options = GetOptions::default();
    options.extensions.insert(FileWanted);
    let mapped = store.get_opts(&run(0), options).await.unwrap();
    rig.age();
    assert!(!store.wants_closed(run(0).as_ref()));
    read(&store, &run(1)).await.unwrap();
    assert_eq!(cached_runs(&store), [0]);
    assert!(store.wants_closed(run(0).as_ref()));

    drop(mapped);
    for _ in 0..20 {
        read(&store, &run(1)).await.unwrap();
    }
    assert_eq!(cached_runs(&store), [1]);
}

#[tokio::test]
async fn point_reads_cache_a_data_file_at_its_cost_and_scans_never() {
    let rig = Rig::new();
    let store = rig.open(LARGE);
    let file = data_file(0);
    rig.inner.put(&file, content(2 << 20).into()).await.unwrap();
    for _ in 0..3 {
        read(&store, &file).await.unwrap();
    }
    // A request costs 1 MiB, so three reads pay for the download. After an eviction it takes twice as many.
    for expected in [3, 6] {
        for paid in 0..=expected {
            store.begin_point_reads(file.as_ref(), 2 << 20);
            let found = store.get_ranges(&file, &[0..9, 20..30]).await.unwrap();
            assert_eq!(found, [content(9), content(30).slice(20..)]);
            assert_eq!(store.contains(file.as_ref()), paid == expected);
        }
        store.clear().unwrap();
    }
}

/// Waits until no background download holds a handle of the cache.
async fn downloads_ended(store: &CachedStore) {
    while Arc::strong_count(&store.fills) > 1 {
        crate::runtime::pause(std::time::Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_cluster_node_reads_a_run_whose_download_is_stalled() {
    let rig = Rig::new();
    let store = rig.open(LARGE).shared();
    rig.inner
        .put(&run(0), content(9 << 20).into())
        .await
        .unwrap();
    store.index_downloads.forget_permits(INDEX_DOWNLOADS);
    assert_eq!(store.get_range(&run(0), 0..9).await.unwrap(), content(9));
    assert!(cached_runs(&store).is_empty());
    store.index_downloads.add_permits(1);
    downloads_ended(&store).await;
    rig.inner.delete(&run(0)).await.unwrap();
    assert!(read(&store, &run(0)).await.unwrap() == content(9 << 20));
}

#[tokio::test]
async fn a_queued_download_leaves_nothing_after_an_erasure() {
    for is_erased in [false, true] {
        let rig = Rig::new();
        let store = rig.open(LARGE);
        let file = data_file(0);
        rig.inner.put(&file, content(9 << 20).into()).await.unwrap();
        store.data_downloads.forget_permits(DATA_DOWNLOADS);
        for _ in 0..3 {
            store.begin_point_reads(file.as_ref(), 9 << 20);
            read(&store, &file).await.unwrap();
        }
        if is_erased {
            store.clear().unwrap();
        }
        store.data_downloads.add_permits(1);
        downloads_ended(&store).await;
        assert_eq!(rig.files().is_empty(), is_erased);
    }
}
