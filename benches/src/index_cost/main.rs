//! `index-cost`: what the key index costs: bytes a key, look-ups, commits and rebuilds, at growing sizes.
//!
//! Makes indexes of integer keys below a directory, once for each size, and repeats each operation for about a
//! second. CPU time is that of the whole process; wall time is the median.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this program prints its results"
)]

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::Parser;
use futures::stream;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use tidegate_benches::processes::Processes;
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::key::CanonicalKeys;
use tidegate_change::{AttemptId, WriterId};
use tidegate_delta::store::LocalStore;
use tidegate_index::{
    Entry, FileRef, Index, IndexHash, IndexManifest, KeyRows, Presence, RunNames, RunWriter, Spill,
    rebuild,
};

const SEED: u64 = 0x7469_6465;
/// Rows of a data file.
const FILE_ROWS: u64 = 2_000_000;
/// Rows that a rebuild gets at a time.
const PART_ROWS: usize = 65_536;
/// CPU seconds after which an operation is not repeated any more.
const CPU_SECONDS: f64 = 1.0;
const REPEATS_MAX: usize = 200;

/// Costs of the key index.
#[derive(Debug, Parser)]
struct Arguments {
    /// Where indexes lie, and stay for the next run.
    #[arg(long)]
    directory: PathBuf,
    /// Keys of each index.
    #[arg(long, value_delimiter = ',', default_value = "1000000,10000000")]
    keys: Vec<u64>,
    /// Keys of one look-up.
    #[arg(long, value_delimiter = ',', default_value = "10000,1000000")]
    asked: Vec<usize>,
    /// MiB of entries that a rebuild sorts in memory.
    #[arg(long, default_value_t = 256)]
    memory_mib: usize,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let store: Arc<dyn ObjectStore> = Arc::new(LocalStore::new(&arguments.directory));
    println!(
        "{:>11}  {:<26} {:>10} {:>12}",
        "keys", "", "wall ms", "CPU ns/key"
    );
    for count in &arguments.keys {
        let table = Table::open(Arc::clone(&store), *count, arguments.memory_mib << 20).await?;
        let manifest = table.index.manifest();
        println!(
            "{count:>11}  {} bytes in {} runs",
            manifest.bytes(),
            manifest.runs.len()
        );
        for asked in &arguments.asked {
            let hashes = hashes(&table.keys(*asked));
            let locate = async || table.index.locate(&hashes, &present).await.map(drop);
            table
                .measure(&format!("find {asked}"), *asked, locate)
                .await?;
            let locate = async || table.reopened().locate(&hashes, &present).await.map(drop);
            table
                .measure(&format!("open, find {asked}"), *asked, locate)
                .await?;
        }
        table.measure_commits(10_000).await?;
    }
    Ok(())
}

fn present(_: &FileRef) -> Presence {
    Presence::Present
}

fn names(index: u64) -> RunNames {
    let attempt = AttemptId {
        writer: WriterId(1),
        index,
    };
    RunNames::new(attempt, 0)
}

fn hashes(keys: &[i64]) -> Vec<IndexHash> {
    CanonicalKeys::of_integers(keys).index_hashes(SEED)
}

/// The rows of a table of this many keys, as a rebuild reads them.
fn rows(count: u64) -> impl Iterator<Item = KeyRows> {
    (0..count).step_by(PART_ROWS).map(move |first| {
        let end = (first + PART_ROWS as u64).min(count);
        let keys: Vec<i64> = (first..end).map(u64::cast_signed).collect();
        KeyRows {
            keys: None,
            file: FileRef::data(format!("{:016}.parquet", first / FILE_ROWS)),
            rows: (first..end).map(|key| (key % FILE_ROWS) as u32).collect(),
            hashes: hashes(&keys),
        }
    })
}

struct Table {
    count: u64,
    index: Index,
    store: Arc<dyn ObjectStore>,
    root: Path,
}

impl Table {
    /// The index of this many keys, made when it is first asked for.
    async fn open(store: Arc<dyn ObjectStore>, count: u64, memory_bytes: usize) -> Result<Self> {
        let root = Path::from(format!("{count}"));
        let saved = Path::from(format!("{count}.json"));
        let empty = IndexManifest::with_seed(SEED);
        let mut table = Self {
            count,
            index: Index::new(Arc::clone(&store), root.clone(), empty),
            store,
            root,
        };
        if let Ok(known) = table.store.get(&saved).await {
            let text = String::from_utf8(known.bytes().await?.to_vec())?;
            table.index = table.index.with_manifest(IndexManifest::from_json(&text)?);
            return Ok(table);
        }
        let spill = Spill {
            store: Arc::clone(&table.store),
            prefix: Path::from("sorting"),
            memory_bytes,
        };
        let before = Moment::now()?;
        let rows = stream::iter(rows(count).map(Ok));
        let made = rebuild(&table.index, rows, spill, &mut names(count)).await?;
        let (wall, cpu) = before.since()?;
        println!(
            "{count:>11}  {:<26} {:>10.0} {:>12.0}",
            "make",
            wall * 1e3,
            cpu * 1e9 / count as f64
        );
        table.store.put(&saved, made.to_json()?.into()).await?;
        table.index = table.index.with_manifest(made);
        Ok(table)
    }

    /// The same index without anything in memory.
    fn reopened(&self) -> Index {
        let manifest = self.index.manifest().clone();
        Index::new(Arc::clone(&self.store), self.root.clone(), manifest)
    }

    /// Keys in no order, one in ten of them new to the table.
    fn keys(&self, count: usize) -> Vec<i64> {
        let mut state = 7u64;
        let mut next = || {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            ((state >> 20) % (self.count + self.count / 9)).cast_signed()
        };
        (0..count).map(|_| next()).collect()
    }

    /// Commits of small runs on top, as batches make them, and a look-up in what they leave.
    async fn measure_commits(&self, changes_count: usize) -> Result<()> {
        let mut index = self.index.clone();
        let mut number = 0;
        let mut changed = self.keys(changes_count);
        let mut commit = async || {
            number += 1;
            for key in &mut changed {
                *key = (*key + 7_919 * number) % self.count.cast_signed();
            }
            changed.sort_unstable();
            changed.dedup();
            let mut changes = RunWriter::new();
            let file = changes.file(&FileRef::data(format!("new-{number}.parquet")));
            for (row, hash) in (0..).zip(hashes(&changed)) {
                changes.push_unranked(hash, Entry::Live { file, row })?;
            }
            let mut names = names(number.cast_unsigned());
            index = index.with_manifest(index.commit(changes, &mut names, &present).await?);
            Ok::<_, tidegate_change::Error>(())
        };
        let mut slowest = 0.0f64;
        let (mut wall, before) = (Vec::new(), Moment::now()?);
        for _ in 0..REPEATS_MAX {
            let started = Moment::now()?;
            commit().await?;
            wall.push(started.since()?.0);
            slowest = slowest.max(wall.last().copied().unwrap_or(0.0));
        }
        let (_, cpu) = before.since()?;
        self.tell(
            &format!("commit {changes_count}"),
            &mut wall,
            cpu / changes_count as f64,
        );
        println!(
            "{:>11}  {:<26} {:>10.2}",
            self.count,
            "  the slowest of them",
            slowest * 1e3
        );
        let hashes = hashes(&self.keys(changes_count));
        let locate = async || index.locate(&hashes, &present).await.map(drop);
        let what = format!(
            "find {changes_count} in {} runs",
            index.manifest().runs.len()
        );
        self.measure(&what, changes_count, locate).await
    }

    async fn measure<F: Future<Output = tidegate_change::Result<()>>>(
        &self,
        what: &str,
        keys: usize,
        mut operation: impl FnMut() -> F,
    ) -> Result<()> {
        operation().await?;
        let (mut wall, before) = (Vec::new(), Moment::now()?);
        while wall.len() < REPEATS_MAX && (wall.len() < 3 || before.since()?.1 < CPU_SECONDS) {
            let started = Moment::now()?;
            operation().await?;
            wall.push(started.since()?.0);
        }
        let (_, cpu) = before.since()?;
        self.tell(what, &mut wall, cpu / keys as f64);
        Ok(())
    }

    fn tell(&self, what: &str, wall: &mut [f64], cpu: f64) {
        wall.sort_by(f64::total_cmp);
        let median = wall.get(wall.len() / 2).copied().unwrap_or(0.0) * 1e3;
        let cpu = cpu * 1e9 / wall.len() as f64;
        println!("{:>11}  {what:<26} {median:>10.2} {cpu:>12.0}", self.count);
    }
}

/// A point in time and in the process's CPU time.
struct Moment {
    wall_ns: u64,
    used: Processes,
}

impl Moment {
    fn now() -> Result<Self> {
        Ok(Self {
            used: Processes::read(&[std::process::id()])?,
            wall_ns: SystemClock.monotonic_ns(),
        })
    }

    /// Seconds since then: on the clock, and of CPU.
    fn since(&self) -> Result<(f64, f64)> {
        let wall_ns = SystemClock.monotonic_ns() - self.wall_ns;
        let used = Processes::read(&[std::process::id()])?.since(&self.used)?;
        let used = used.first().context("no process")?;
        Ok((wall_ns as f64 / 1e9, used.cpu_seconds))
    }
}
