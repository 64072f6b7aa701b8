//! Vacuum against a model: random histories of batches, vacuums and time that goes by. Every version inside
//! retention reads as it did, with its feed; every file on disk is one that such a version names; what is
//! older reads as it did or is expired.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::json;
use tidegate_apply::progress::hidden_files;
use tidegate_change::spec::TableSpec;
use tidegate_change::{Clock, Code, Error, TableVersion};
use tidegate_cluster::LocalWorkers;
use tidegate_delta::actions::Action;
use tidegate_delta::path::decode;
use tidegate_engine::{ApplyOptions, OpenOptions, SourceArgument, TableEngine, VerifyOptions};
use tidegate_query::{FeedBounds, ReadOptions, Rows};
use tidegate_simulation::Dice;
use tidegate_simulation::drivers::arrow_rows::value_at;
use tidegate_simulation::drivers::embedded::{SetClock, runtime, scratch};
use tidegate_simulation::tier::by_tier;

const TABLE: &str = "t";
const STEPS: usize = 40;
const HOUR_MS: i64 = 3_600_000;
const RETENTION_HOURS: i64 = 10;

/// Small checkpoints and every kind of file: partitions, deletes, quarantined events, change files.
const SPEC: &str = "
name: t
keys: [id]
sequence_by: seq
apply_as_deletes: op = 'D'
except_column_list: [op]
partition_by: [part]
on_invalid: quarantine
change_data_feed: true
checkpoint: {commits: 3}
maintenance: manual
deleted_file_retention: 10h
log_retention: 5h
rejects_retention: 5h
schema:
  - {name: id, type: long}
  - {name: part, type: string}
  - {name: op, type: string}
  - {name: seq, type: long}
";

/// A version as it was when it was the newest.
struct Known {
    time_ms: i64,
    rows: Vec<String>,
    changes: Vec<String>,
    /// Files that the version names, and those that only its feed does.
    files: BTreeSet<String>,
    change_files: BTreeSet<String>,
}

struct World {
    directory: PathBuf,
    clock: Arc<SetClock>,
    dice: Arc<Dice>,
    embedded: TableEngine,
    versions: BTreeMap<TableVersion, Known>,
    sequence: u64,
}

impl World {
    fn new(directory: &Path, seed: u64) -> Self {
        let clock = Arc::new(SetClock::new(1_800_000_000_000));
        let dice = Arc::new(Dice::new(seed));
        let options = OpenOptions {
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            random: Arc::clone(&dice) as _,
            ..OpenOptions::new(Arc::new(LocalWorkers))
        };
        let data = directory.join("data");
        let embedded = runtime()
            .block_on(TableEngine::open(&data, options))
            .unwrap();
        let spec = TableSpec::from_yaml(SPEC).unwrap();
        runtime().block_on(embedded.create_table(spec)).unwrap();
        let mut world = Self {
            directory: directory.to_owned(),
            clock,
            dice,
            embedded,
            versions: BTreeMap::new(),
            sequence: 0,
        };
        world.note();
        world
    }

    fn batch(&mut self) {
        let mut lines = String::new();
        for _ in 0..self.dice.between(1, 12) {
            self.sequence += 1;
            let op = *self.dice.pick(&["U", "U", "U", "D"]);
            let part = *self.dice.pick(&["a", "b c", "é"]);
            let id = (!self.dice.percent(5)).then(|| self.dice.below(30));
            let event = json!({"id": id, "part": part, "op": op, "seq": self.sequence});
            lines.push_str(&format!("{event}\n"));
        }
        let file = self.directory.join(format!("{}.jsonl", self.sequence));
        std::fs::write(&file, lines).unwrap();
        let source = [SourceArgument::Path(file.to_string_lossy().into_owned())];
        let options = ApplyOptions::default();
        let applied = self.embedded.apply(TABLE, &source, &options);
        runtime().block_on(applied).unwrap();
        self.note();
    }

    /// Remembers the newest version.
    fn note(&mut self) {
        let reader = self.embedded.reader();
        let snapshot = runtime().block_on(reader.snapshot(TABLE, None)).unwrap();
        let version = snapshot.version;
        let mut files: BTreeSet<String> = hidden_files(&snapshot)
            .unwrap()
            .into_iter()
            .map(|(path, _)| path)
            .collect();
        for file in snapshot.files.iter() {
            files.extend(file.named_files());
        }
        let log = reader.log(TABLE).unwrap();
        let commit = runtime().block_on(log.read_commit(version)).unwrap();
        let change_files = commit.actions.iter().filter_map(|action| match action {
            Action::Cdc(cdc) => Some(decode(&cdc.path).unwrap()),
            _ => None,
        });
        let known = Known {
            time_ms: snapshot.in_commit_timestamp_ms.unwrap(),
            rows: self.rows(version).unwrap(),
            changes: self.changes(version).unwrap(),
            files,
            change_files: change_files.collect(),
        };
        self.versions.insert(version, known);
    }

    fn rows(&self, version: TableVersion) -> Result<Vec<String>, Error> {
        let reader = self.embedded.reader();
        runtime().block_on(async {
            let snapshot = reader.snapshot(TABLE, Some(version)).await?;
            let root = reader.root(TABLE)?;
            printed(tidegate_query::read(
                &root,
                &snapshot,
                &ReadOptions::default(),
            )?)
            .await
        })
    }

    fn changes(&self, version: TableVersion) -> Result<Vec<String>, Error> {
        let number = i64::try_from(version.0).unwrap();
        let bounds = FeedBounds {
            start_version: Some(number),
            end_version: Some(number),
            ..FeedBounds::default()
        };
        let log = self.embedded.reader().log(TABLE)?;
        runtime().block_on(async { printed(tidegate_query::changes(&log, &bounds).await?).await })
    }

    /// The version that was the newest when the retention began.
    fn oldest_kept(&self) -> TableVersion {
        let begin_ms = self.clock.now_ms() - RETENTION_HOURS * HOUR_MS;
        let mut versions = self.versions.iter();
        let last = versions.rfind(|(_, known)| known.time_ms <= begin_ms);
        last.map_or(TableVersion(0), |(version, _)| *version)
    }

    /// The table's files, those of the log apart, and its empty directories.
    fn on_disk(&self) -> (BTreeSet<String>, Vec<PathBuf>) {
        let table = self.directory.join("data/lake").join(TABLE);
        let (mut files, mut empty) = (BTreeSet::new(), Vec::new());
        let mut directories = vec![table.clone()];
        while let Some(directory) = directories.pop() {
            let entries: Vec<_> = std::fs::read_dir(&directory).unwrap().collect();
            if entries.is_empty() {
                empty.push(directory);
            }
            for entry in entries {
                let path = entry.unwrap().path();
                let below = path.strip_prefix(&table).unwrap().to_string_lossy();
                if path.is_dir() {
                    directories.push(path.clone());
                } else if !below.starts_with("_delta_log") {
                    files.insert(below.into_owned());
                }
            }
        }
        (files, empty)
    }

    fn vacuum(&self, what: &str) -> u64 {
        let planned = runtime()
            .block_on(self.embedded.vacuum(TABLE, true))
            .unwrap();
        let (before, _) = self.on_disk();
        let done = runtime()
            .block_on(self.embedded.vacuum(TABLE, false))
            .unwrap();
        let (after, empty) = self.on_disk();
        assert!(empty.is_empty(), "{what}: empty directories {empty:?}");
        let gone: BTreeSet<String> = before.difference(&after).cloned().collect();
        let planned_files = planned.paths.into_iter();
        let planned_files = planned_files.filter(|path| !path.starts_with("_delta_log"));
        assert_eq!(
            gone,
            planned_files.collect(),
            "{what}: not what was planned"
        );
        assert_eq!(done.files, gone.len() as u64, "{what}");
        let oldest = self.oldest_kept();
        assert_eq!(done.oldest_version, oldest, "{what}");
        self.check(&after, oldest, what);
        done.files + done.log_files
    }

    fn check(&self, on_disk: &BTreeSet<String>, oldest: TableVersion, what: &str) {
        let mut named = BTreeSet::new();
        for (version, known) in &self.versions {
            let what = format!("{what}: version {version}, the oldest is {oldest}");
            if *version >= oldest {
                assert_eq!(self.rows(*version).unwrap(), known.rows, "{what}");
                named.extend(known.files.iter().cloned());
                named.extend(known.change_files.iter().cloned());
            } else {
                expired_or(self.rows(*version), &known.rows, &what);
            }
            if *version > oldest {
                assert_eq!(self.changes(*version).unwrap(), known.changes, "{what}");
            } else {
                expired_or(self.changes(*version), &known.changes, &what);
            }
        }
        let missing: Vec<_> = named.difference(on_disk).collect();
        assert!(
            missing.is_empty(),
            "{what}: gone although named: {missing:?}"
        );
        let stray: Vec<_> = on_disk.difference(&named).collect();
        assert!(stray.is_empty(), "{what}: there although old: {stray:?}");
        let options = VerifyOptions {
            with_index: true,
            memory_bytes: 1 << 20,
            spill: self.directory.join("verify"),
        };
        let check = runtime().block_on(self.embedded.reader().verify(TABLE, &options));
        let check = check.unwrap();
        assert_eq!(check.differences, Vec::<String>::new(), "{what}");
        let newest = self.versions.values().next_back().unwrap();
        assert_eq!(check.rows, Some(newest.rows.len() as u64), "{what}");
    }
}

fn expired_or(read: Result<Vec<String>, Error>, known: &[String], what: &str) {
    match read {
        Ok(rows) => assert_eq!(rows, known, "{what}"),
        Err(error) => assert_eq!(error.code(), Code::Expired, "{what}: {error:?}"),
    }
}

async fn printed(mut rows: Rows) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    while let Some(batch) = rows.next_batch().await? {
        for row in 0..batch.num_rows() {
            let cells = batch.columns().iter().map(|column| value_at(column, row));
            lines.push(format!("{:?}", cells.collect::<Vec<_>>()));
        }
    }
    lines.sort();
    Ok(lines)
}

#[test]
fn what_retention_keeps_reads_as_it_did_and_the_rest_goes() {
    let mut gone = 0;
    for seed in 0..by_tier(4, 8) {
        let scratch = scratch().unwrap();
        let mut world = World::new(scratch.path(), seed);
        for step in 0..STEPS {
            match world.dice.below(10) {
                0..5 => world.batch(),
                5..8 => {
                    let hours = i64::try_from(world.dice.below(6)).unwrap();
                    world.clock.set(world.clock.now_ms() + hours * HOUR_MS);
                }
                _ => gone += world.vacuum(&format!("seed {seed} step {step}")),
            }
        }
    }
    println!("{gone} files were deleted");
    assert!(gone > by_tier(125, 250), "only {gone} files were deleted");
}
