//! Finds new files in a large source between its full listings, by looking where the latest ones arrived.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use object_store::path::Path as StorePath;
use tidegate_change::{Error, Result};
use tidegate_decode::is_unfinished;
use tidegate_delta::error::storage;
use tidegate_engine::stores::{Address, ListedObject, path_of_key};
use tidegate_stream::host::{Host, blocking};
use tidegate_stream::spec::local_path;
use xxhash_rust::xxh3::xxh3_64;

use crate::listing::{DEPTH_MAX, Landed, visit};

/// Objects in one response of a listing.
const PAGE_FILES: usize = 1000;
/// A smaller source is listed in full by every trigger.
const FILES_MIN: usize = 5 * PAGE_FILES;
/// The longest time between full listings.
const PAUSE_MAX: Duration = Duration::from_secs(900);
/// Most prefixes that one trigger lists.
const TAILS_MAX: usize = 64;
const CONCURRENT_LISTS: usize = 16;
/// Covers the granularity of a file system's times.
const MARGIN_MS: i64 = 2000;

pub(crate) struct Watch {
    /// When the next full listing is due.
    pub(crate) until: Duration,
    places: Places,
}

enum Places {
    Directories(Directories),
    /// By prefix: the time and key of its latest object.
    Tails(Address, BTreeMap<String, (i64, String)>),
}

#[derive(Default)]
struct Directories {
    /// Each with its name below the source, and the time from which a change of it has not been seen.
    known: BTreeMap<PathBuf, (String, i64)>,
    /// Hashes of the paths of the files that have been found.
    files: HashSet<u64>,
}

fn hash(path: &Path) -> u64 {
    xxh3_64(path.as_os_str().as_encoded_bytes())
}

/// The time between full listings, which then cost one request for each trigger on average.
fn pause(files: usize, interval: Duration) -> Option<Duration> {
    let pages = u32::try_from(files / PAGE_FILES).unwrap_or(u32::MAX);
    let pause = interval.saturating_mul(pages).min(PAUSE_MAX);
    (files >= FILES_MIN && pause > interval).then_some(pause)
}

/// The directories of a name before the first that is a date, which are where later files arrive too.
fn prefix_of(name: &str) -> &str {
    let is_date = |part: &str| {
        let value = part.rsplit('=').next().unwrap_or(part);
        value.bytes().take(4).filter(u8::is_ascii_digit).count() == 4
    };
    let directories = name.split_inclusive('/');
    let kept = directories.take_while(|part| part.ends_with('/') && !is_date(part));
    &name[..kept.map(str::len).sum()]
}

/// The latest object of each of the most active prefixes.
fn tails_of(files: &[Landed]) -> BTreeMap<String, (i64, String)> {
    let mut latest: BTreeMap<&str, (i64, &str)> = BTreeMap::new();
    for file in files {
        let key = file.path().to_str().unwrap_or_default();
        let Some(base) = key
            .strip_suffix(&file.name)
            .filter(|_| path_of_key(key).is_ok())
        else {
            continue;
        };
        let prefix = &key[..base.len() + prefix_of(&file.name).len()];
        let own = latest.entry(prefix).or_insert((file.modified_ms, key));
        *own = (file.modified_ms, key).max(*own);
    }
    let mut latest = Vec::from_iter(latest);
    latest.sort_by_key(|(_, (time, _))| Reverse(*time));
    let active = latest.into_iter().take(TAILS_MAX);
    active
        .map(|(prefix, (time, key))| (prefix.to_owned(), (time, key.to_owned())))
        .collect()
}

impl Watch {
    /// Continues a full listing that began at `started_ms`. None if listing again is as cheap.
    pub(crate) fn after(
        host: &Host,
        source: &str,
        files: &[Landed],
        interval: Duration,
        started_ms: i64,
    ) -> Result<Option<Self>> {
        let Some(pause) = pause(files.len(), interval) else {
            return Ok(None);
        };
        let places = if Address::is_one(source) {
            let tails = tails_of(files);
            if tails.len() >= files.len() / PAGE_FILES {
                return Ok(None);
            }
            Places::Tails(host.sink.source_address(source)?, tails)
        } else {
            let root = host.sink.source_path(local_path(source))?;
            Places::Directories(Directories::of(&root, files, started_ms))
        };
        let until = host.elapsed() + pause;
        Ok(Some(Self { until, places }))
    }

    /// Files that may have arrived since the last call.
    pub(crate) async fn recent(&mut self, host: &Host) -> Result<Vec<Landed>> {
        match &mut self.places {
            Places::Directories(directories) => {
                let (mut taken, now_ms) = (std::mem::take(directories), host.now_ms());
                let files;
                (files, *directories) =
                    blocking(move || Ok((taken.recent(now_ms)?, taken))).await?;
                Ok(files)
            }
            Places::Tails(address, tails) => {
                let store = host.sink.options().stores.open_for_listing(address)?;
                let mut lists = Vec::new();
                for (prefix, latest) in tails {
                    lists.push(list_tail(&*store, address, prefix, latest));
                }
                stream::iter(lists)
                    .buffer_unordered(CONCURRENT_LISTS)
                    .try_concat()
                    .await
            }
        }
    }
}

/// One page of the objects after the latest one of a prefix.
async fn list_tail(
    store: &dyn ObjectStore,
    address: &Address,
    prefix: &str,
    latest: &mut (i64, String),
) -> Result<Vec<Landed>> {
    let parse = |text: &str| StorePath::parse(text).map_err(|e| storage(address, e.into()));
    let listing = store.list_with_offset(Some(&parse(prefix)?), &parse(&latest.1)?);
    let mut listing = listing.take(PAGE_FILES);
    let mut files = Vec::new();
    while let Some(meta) = listing.try_next().await.map_err(|e| storage(address, e))? {
        let object = ListedObject::new(address, meta);
        if object.is_data_file() && !is_unfinished(&object.name) {
            let own = (object.modified_ms, object.version.key.clone());
            if own > *latest && object.version.bytes > 0 && path_of_key(&own.1).is_ok() {
                *latest = own;
            }
            files.push(Landed::object(object));
        }
    }
    Ok(files)
}

impl Directories {
    fn of(root: &Path, files: &[Landed], started_ms: i64) -> Self {
        let mut own = Self::default();
        for file in files {
            own.files
                .extend((file.bytes > 0).then(|| hash(file.path())));
            for directory in file.path().ancestors().skip(1) {
                let name = directory.strip_prefix(root).ok();
                let Some(name) = name.filter(|_| !own.known.contains_key(directory)) else {
                    break;
                };
                let entry = (name.to_string_lossy().into_owned(), started_ms - MARGIN_MS);
                own.known.insert(directory.to_owned(), entry);
            }
        }
        own
    }

    /// The unknown files in the directories that have changed.
    fn recent(&mut self, now_ms: i64) -> Result<Vec<Landed>> {
        let is_changed = |path: &Path, since_ms: i64| {
            let modified = path.metadata().and_then(|own| own.modified()).ok();
            let modified = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            modified
                .is_some_and(|time| i64::try_from(time.as_millis()).is_ok_and(|ms| ms >= since_ms))
        };
        let changed = self
            .known
            .iter()
            .filter(|(path, (_, since_ms))| is_changed(path, *since_ms));
        let mut open: Vec<_> = changed
            .map(|(path, (name, _))| (path.clone(), name.clone()))
            .collect();
        let mut files = Vec::new();
        while let Some((path, name)) = open.pop() {
            let mut entries = Vec::new();
            match visit(&path, name.clone(), &mut entries, |_| false) {
                Ok(Some(file)) => files.push(file),
                Ok(None) if name.matches('/').count() < DEPTH_MAX => {
                    entries.retain(|(own, _)| {
                        !self.files.contains(&hash(own)) && !self.known.contains_key(own)
                    });
                    open.extend(entries);
                    self.known.insert(path, (name, now_ms - MARGIN_MS));
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Error::io(path.display(), error));
                }
                // The next full listing reports a loop of links.
                Ok(None) | Err(_) => {}
            }
        }
        for file in &files {
            if file.bytes > 0 {
                self.files.insert(hash(file.path()));
            } else if let Some((_, since_ms)) =
                file.path().parent().and_then(|own| self.known.get_mut(own))
            {
                // Writing to the file will not change its directory.
                *since_ms = i64::MIN;
            }
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn full_listings_average_one_request_for_each_trigger() {
        let seconds =
            |files, interval| pause(files, Duration::from_secs(interval)).map(|own| own.as_secs());
        assert_eq!(seconds(4_999, 1), None);
        assert_eq!(seconds(60_000, 2), Some(120));
        assert_eq!(seconds(1_000_000, 1), Some(900));
        assert_eq!(seconds(1_000_000, 3600), None);
    }

    #[tokio::test]
    async fn a_tail_follows_its_table_into_the_next_day() {
        let (store, address) = (InMemory::new(), Address::parse("s3://b/in").unwrap());
        let mut files = Vec::new();
        for name in [
            "a/dt=2026-01-31/1.csv",
            "a/dt=2026-01-31/2.csv",
            "a/dt=2026-02-01/1.csv",
            "b/1.csv",
        ] {
            let key = StorePath::from(format!("in/{name}"));
            store.put(&key, "x".into()).await.unwrap();
            let meta = store.head(&key).await.unwrap();
            files.push(Landed::of_meta(address.to_string(), name.to_owned(), meta));
        }
        let mut tails = tails_of(&files[..2]);
        assert_eq!(Vec::from_iter(tails.keys()), ["in/a/"]);
        let latest = tails.get_mut("in/a/").unwrap();
        for expected in [&["a/dt=2026-02-01/1.csv"][..], &[]] {
            let found = list_tail(&store, &address, "in/a/", latest).await.unwrap();
            assert_eq!(
                Vec::from_iter(found.iter().map(|file| &file.name)),
                expected
            );
        }
    }

    #[test]
    fn only_changed_directories_are_read() {
        let root = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "x").unwrap();
            visit(&path, name.to_owned(), &mut Vec::new(), |_| false)
                .unwrap()
                .unwrap()
        };
        let files = [create("a/1.csv"), create("b/1.csv")];
        let mut directories = Directories::of(root.path(), &files, files[0].modified_ms);
        for name in ["a/0.csv", "b/2.csv", "c/d/1.csv"] {
            create(name);
        }
        let unchanged = std::fs::File::open(root.path().join("b")).unwrap();
        unchanged.set_modified(UNIX_EPOCH).unwrap();
        let found = directories.recent(files[0].modified_ms).unwrap();
        let names: HashSet<_> = found.iter().map(|file| file.name.as_str()).collect();
        assert_eq!(names, HashSet::from(["a/0.csv", "c/d/1.csv"]));
        assert!(directories.recent(files[0].modified_ms).unwrap().is_empty());
    }
}
