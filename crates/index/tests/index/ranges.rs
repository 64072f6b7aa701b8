//! An index with key ranges against a map: tasks commit while boundaries change, and jobs finish late.

use std::collections::{BTreeMap, HashSet};

use object_store::ObjectStoreExt;
use object_store::path::Path;
use tidegate_index::{
    Boundaries, DeadPlaces, FileRef, IndexEdit, IndexJob, IndexKeys, KeyRank, KeyRows, KeySpan,
    Location, Mark, MergedRuns, RunNames, RunWriter, rebuild,
};

use crate::support::{Model, Numbers, hash, names, present, spill, stream_of};

const KEYS: u64 = 200;

fn rank(key: u64) -> KeyRank {
    serde_json::from_value(format!("{key:016x}").into()).unwrap()
}

fn divide(model: &mut Model, ends: &[u64]) {
    let boundaries: Boundaries = ends.iter().copied().map(rank).collect();
    model.index = model.index.clone().with_boundaries(boundaries);
}

fn index_keys(model: &Model, keys: &[u64]) -> IndexKeys {
    let hashes = keys.iter().copied().map(hash).collect();
    let boundaries = model.index.boundaries();
    if !boundaries.is_divided() {
        return IndexKeys::unranked(hashes);
    }
    let ranks = Vec::from_iter(keys.iter().copied().map(rank));
    IndexKeys::ranked(hashes, boundaries, &ranks).unwrap()
}

fn next_attempt(model: &mut Model) -> (RunNames, FileRef) {
    model.attempt += 1;
    let file = FileRef::data(format!("{}.parquet", model.attempt));
    (names(model.attempt), file)
}

/// Commits by two tasks. Each has keys of every range, and merges every other range.
async fn commit(model: &mut Model, keys: &[u64], is_gone: impl Fn(u64) -> bool) {
    let mut edit = IndexEdit::default();
    for task in 0..2 {
        let (mut names, file) = next_attempt(model);
        let keys = keys.iter().copied().skip(task).step_by(2);
        let (gone, live): (Vec<u64>, Vec<u64>) = keys.partition(|key| is_gone(*key));
        let mut writer = RunWriter::with_spill(spill(40));
        writer
            .push_rows(&file, 0, &index_keys(model, &live))
            .unwrap();
        writer.relieve().await.unwrap();
        writer.push_gone(&index_keys(model, &gone));
        let ranges = task..model.index.boundaries().count();
        let permits = model.index.merge_permits(ranges.step_by(2));
        let written = model
            .index
            .write_edit(writer, &permits, &mut names, &present);
        edit.extend(written.await.unwrap());
        model.keys.retain(|key, _| !gone.contains(key));
        for (row, key) in (0..).zip(live) {
            model.keys.insert(key, (file.clone(), row));
        }
    }
    model.advance(model.index.manifest().with_edit(&edit).unwrap());
}

async fn commit_randomly(model: &mut Model, numbers: &mut Numbers) {
    let start = numbers.below(KEYS);
    let step = [1, 7][usize::from(numbers.below(2) == 0)];
    let keys = Vec::from_iter((0..=numbers.below(30)).map(|n| (start + n * step) % KEYS));
    let gone = numbers.below(3);
    commit(model, &keys, |key| key % 3 == gone).await;
}

/// Looks keys up by their ranks.
async fn check(model: &Model, keys: &[u64]) {
    let hashes = Vec::from_iter(keys.iter().copied().map(hash));
    let ranks = Vec::from_iter(keys.iter().copied().map(rank));
    let located = model.index.locate_ranked(&hashes, &ranks, &present);
    let located = located.await.unwrap();
    for (key, location) in keys.iter().zip(&located.locations) {
        let found = match *location {
            Location::Live { file, row } => Some((located.files[file as usize].clone(), row)),
            Location::Absent | Location::Tombstone { .. } => None,
        };
        assert_eq!(found.as_ref(), model.keys.get(key), "key {key}");
    }
}

async fn start_rebuild(model: &mut Model) -> Option<(Mark, MergedRuns)> {
    let (mut names, _) = next_attempt(model);
    let index = &model.index;
    let job = index.manifest().job_due(index.boundaries())?;
    let IndexJob::Rebuild(group) = &job else {
        return None;
    };
    let mark = index.mark()?;
    mark.reserve();
    let mut runs = Vec::new();
    for range in job.ranges(index.manifest(), index.boundaries()) {
        let mut rows = Vec::new();
        for (key, (file, row)) in &model.keys {
            let first = rank(*key);
            if index.boundaries().range_of(&first) == range {
                rows.push(KeyRows {
                    file: file.clone(),
                    rows: vec![*row],
                    hashes: vec![hash(*key)],
                    keys: Some(KeySpan { first, last: first }),
                });
            }
        }
        let built = rebuild(index, stream_of(rows), spill(1_000), &mut names).await;
        runs.extend(built.unwrap().runs);
    }
    let replaced = group.runs(index.manifest());
    Some((mark, MergedRuns { replaced, runs }))
}

/// A compaction that has moved some rows to a new file.
struct Compaction {
    mark: Mark,
    edit: IndexEdit,
    file: FileRef,
    origins: BTreeMap<u64, (FileRef, u32)>,
}

impl Compaction {
    /// Lane 0 moves most keys and merges their ranges; lane 1 moves the others.
    async fn start(model: &mut Model, lane: usize) -> Option<Self> {
        let mark = model.index.mark()?;
        let (mut names, file) = next_attempt(model);
        let mut origins = model.keys.clone();
        origins.retain(|key, _| usize::from(key % 5 == 1) == lane);
        let keys = Vec::from_iter(origins.keys().copied());
        let mut writer = RunWriter::new();
        writer
            .push_rows(&file, 0, &index_keys(model, &keys))
            .unwrap();
        let mut ranges = Vec::new();
        if lane == 0 {
            mark.reserve();
            ranges.extend(0..model.index.boundaries().count());
        }
        let edit = model
            .index
            .prepare_moves(writer, &ranges, &mut names, &present);
        let edit = edit.await.unwrap();
        Some(Self {
            mark,
            edit,
            file,
            origins,
        })
    }

    /// Returns the number of runs that had lost their place.
    async fn finish(self, model: &mut Model) -> usize {
        let mut dead = DeadPlaces::default();
        for (row, (key, origin)) in (0..).zip(&self.origins) {
            if model.keys.get(key) == Some(origin) {
                model.keys.insert(*key, (self.file.clone(), row));
            } else {
                dead.add(&self.file, row);
            }
        }
        let (manifest, unplaced) = model.index.with_moves(&self.mark, &self.edit);
        let count = unplaced.len();
        let (mut names, _) = next_attempt(model);
        let written = HashSet::from([self.file]);
        let index = model.index.with_manifest(manifest);
        let manifest = index.with_standing_moves(unplaced, &written, &dead, &mut names);
        model.advance(manifest.await.unwrap());
        count
    }
}

#[tokio::test]
async fn any_order_of_commits_jobs_and_boundaries_agrees_with_a_map() {
    let all = Vec::from_iter(0..KEYS);
    for seed in 0..10 {
        let mut numbers = Numbers(seed);
        let mut model = Model::new();
        let mut lanes: [Option<Compaction>; 2] = [None, None];
        let mut rebuilding: Option<(Mark, MergedRuns)> = None;
        for _ in 0..150 {
            match numbers.below(20) {
                0 => {
                    let count = numbers.below(6);
                    divide(
                        &mut model,
                        &Vec::from_iter((0..count).map(|_| numbers.below(KEYS))),
                    );
                }
                1..=4 => {
                    let lane = usize::from(numbers.below(2) == 0);
                    if let Some(compaction) = lanes[lane].take() {
                        compaction.finish(&mut model).await;
                    } else {
                        lanes[lane] = Compaction::start(&mut model, lane).await;
                    }
                }
                5..=7 => match rebuilding.take() {
                    None => rebuilding = start_rebuild(&mut model).await,
                    Some((_mark, rebuilt)) => {
                        if let Some(manifest) = model.index.manifest().with_merged(&rebuilt) {
                            model.advance(manifest);
                        }
                    }
                },
                _ => commit_randomly(&mut model, &mut numbers).await,
            }
            check(&model, &all).await;
        }
        model.check(&all).await.unwrap();
    }
}

#[tokio::test]
async fn a_conversion_and_a_compaction_finish_under_a_stream() {
    let all = Vec::from_iter(0..KEYS);
    let mut numbers = Numbers(1);
    let mut model = Model::new();
    commit(&mut model, &all, |_| false).await;
    divide(&mut model, &[49, 99, 149]);
    let (mark, rebuilt) = start_rebuild(&mut model).await.unwrap();
    for _ in 0..30 {
        commit_randomly(&mut model, &mut numbers).await;
    }
    model.advance(model.index.manifest().with_merged(&rebuilt).unwrap());
    drop(mark);
    assert_eq!(
        model.index.manifest().job_due(model.index.boundaries()),
        None
    );

    let compaction = Compaction::start(&mut model, 0).await.unwrap();
    for _ in 0..30 {
        commit_randomly(&mut model, &mut numbers).await;
    }
    assert_eq!(compaction.finish(&mut model).await, 0);
    check(&model, &all).await;
}

#[tokio::test]
async fn moved_ranges_are_written_once_and_lookups_open_only_theirs() {
    let mut model = Model::new();
    divide(&mut model, &[49, 99, 149]);
    commit(&mut model, &Vec::from_iter(0..KEYS), |_| false).await;
    let compaction = Compaction::start(&mut model, 0).await.unwrap();
    compaction.finish(&mut model).await;
    let runs = &model.index.manifest().runs;
    assert_eq!(Vec::from_iter(runs.iter().map(|run| run.entries)), [50; 4]);
    for run in &runs[1..3] {
        let path = Path::from(format!("tables/orders/{}", run.path));
        model.store.delete(&path).await.unwrap();
    }
    check(&model, &[199, 0, 49, 150]).await;
}

#[tokio::test]
async fn small_commits_of_ascending_keys_are_merged() {
    let mut model = Model::new();
    divide(&mut model, &[KEYS]);
    for key in 0..50 {
        commit(&mut model, &[key], |_| false).await;
        assert!(model.index.manifest().runs.len() <= 8);
    }
    check(&model, &Vec::from_iter(0..60)).await;
}
