//! What a plan takes, and what it leaves alone.

use std::collections::BTreeMap;

use arrow::array::{ArrayRef, Int64Array};
use futures::FutureExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use tidegate_change::{TableSpec, TableVersion, WriterId};
use tidegate_delta::actions::{
    Action, DeletionVectorDescriptor, DomainMetadata, parse_commit, tags,
};
use tidegate_delta::dv::{self, DeletionVector};
use tidegate_delta::{Domain, TableDefinition, TableRoot};
use tidegate_index::{KeyRank, KeySpan, LARGE_ENTRIES, RunDescriptor};

use super::*;
use crate::events::ranges::key::Key;

const MIB: u64 = 1 << 20;

/// A vector with the name that the attempt gives it.
fn vector(attempt: AttemptId, dead: u64) -> DeletionVectorDescriptor {
    let root = TableRoot::new(Arc::new(InMemory::new()), Path::default());
    let one = [DeletionVector::from_positions([0])];
    let written = dv::write_packed(&root, attempt, 0, &one).now_or_never();
    DeletionVectorDescriptor {
        cardinality: i64::try_from(dead).unwrap(),
        ..written.unwrap().unwrap().remove(0)
    }
}

/// A file of an attempt: bytes, rows, dead rows.
fn file(attempt: u64, level: FileLevel, (bytes, rows, dead): (u64, u64, u64)) -> AddFile {
    let attempt = AttemptId {
        writer: WriterId(1),
        index: attempt,
    };
    let vector = (dead > 0).then(|| vector(attempt, dead));
    AddFile {
        path: names::data_file(level, attempt, 0),
        size: i64::try_from(bytes).unwrap(),
        stats: Some(format!(r#"{{"numRecords":{rows}}}"#)),
        deletion_vector: vector,
        ..AddFile::default()
    }
}

fn snapshot(files: Vec<AddFile>) -> TableSnapshot {
    snapshot_with(files, &IndexManifest::with_seed(0))
}

fn snapshot_with(files: Vec<AddFile>, index: &IndexManifest) -> TableSnapshot {
    let head = br#"{"protocol":{"minReaderVersion":1,"minWriterVersion":2}}
{"metaData":{"id":"t","schemaString":"{\"type\":\"struct\",\"fields\":[]}"}}"#;
    let mut actions = parse_commit("0", head).unwrap();
    // A file without this tag is from an earlier release, and is always rewritten.
    for mut file in files {
        let tag = (tags::COLUMN_INDEX.to_owned(), Some("false".to_owned()));
        file.tags.get_or_insert_default().extend([tag]);
        actions.push(Action::Add(file));
    }
    let index = DomainMetadata::of(progress::INDEX, index).unwrap();
    actions.push(Action::Domain(index));
    let first = TableSnapshot::first(&actions).unwrap();
    assert_eq!(first.version, TableVersion(0));
    first
}

/// Sizes of the planned files by group.
fn planned(files: Vec<AddFile>, scope: CompactionScope) -> Vec<Vec<i64>> {
    let bounds = CompactionBounds {
        target_bytes: 512 * MIB,
        rows_max: 50_000_000,
        held_bytes_max: 1 << 30,
        ..CompactionBounds::of_memory(0)
    };
    let plan = plan(&snapshot(files), scope, bounds, &BTreeSet::new()).unwrap();
    let sizes = |group: &FileGroup| group.files.iter().map(|file| file.size).collect();
    plan.groups.iter().map(sizes).collect()
}

fn run(number: u64, entries: u64, entry_bytes: u64) -> RunDescriptor {
    RunDescriptor {
        keys: None,
        path: number.to_string(),
        bytes: entries * entry_bytes,
        entries,
        live: entries,
        tombstones: 0,
        level: 0,
        first: 0,
        last: 1,
        inline: None,
    }
}

fn fresh(count: u64) -> Vec<AddFile> {
    (0..count)
        .map(|n| file(100 + n, FileLevel::Fresh, (MIB + n, 10_000, 0)))
        .collect()
}

#[test]
fn few_files_are_left_alone_and_many_are_merged() {
    assert!(planned(fresh(15), CompactionScope::Due).is_empty());
    let merged = planned(fresh(16), CompactionScope::Due);
    assert_eq!((merged.len(), merged[0].len()), (1, 16));
    assert_eq!(planned(fresh(2), CompactionScope::Asked)[0].len(), 2);
    assert!(planned(fresh(1), CompactionScope::Asked).is_empty());
}

/// A first load has just written them in order.
#[test]
fn files_of_one_attempt_are_left_alone_until_they_burden_every_commit() {
    let load = |count: u64| -> Vec<AddFile> {
        let of = |n| AddFile {
            path: format!("l0-00000001-7-{n}.parquet"),
            ..file(7, FileLevel::Fresh, (20 * MIB + n, 500_000, 0))
        };
        (0..count).map(of).collect()
    };
    assert!(planned(load(63), CompactionScope::Due).is_empty());
    assert_eq!(planned(load(64), CompactionScope::Due).len(), 1);
    // What many small batches leave beside them is merged as ever.
    let mut files = load(22);
    files.extend(fresh(16));
    assert_eq!(planned(files, CompactionScope::Due)[0].len(), 16);
}

#[test]
fn the_chunks_of_a_copy_are_left_alone_unless_they_overlap() {
    let chunks = |count: u64, width: u64| -> Vec<AddFile> {
        let chunk = |n: u64| {
            let range = format!("{:04x}-{:04x}", 10 * n, 10 * n + width);
            AddFile {
                tags: Some(BTreeMap::from([(tags::KEY_RANGE.to_owned(), Some(range))])),
                ..file(100 + n, FileLevel::Fresh, (20 * MIB + n, 500_000, 0))
            }
        };
        (0..count).map(chunk).collect()
    };
    assert!(planned(chunks(63, 9), CompactionScope::Due).is_empty());
    assert_eq!(planned(chunks(64, 9), CompactionScope::Due).len(), 1);
    assert_eq!(planned(chunks(16, 500), CompactionScope::Due)[0].len(), 16);
}

#[test]
fn fresh_files_are_merged_without_the_large_ones() {
    let mut files = fresh(16);
    files.push(file(1, FileLevel::Base, (400 * MIB, 10_000_000, 50_000)));
    files.push(file(2, FileLevel::Merged, (12 * MIB, 160_000, 0)));
    let merged = planned(files, CompactionScope::Due);
    assert_eq!((merged.len(), merged[0].len()), (1, 16));
}

#[test]
fn a_large_file_is_rewritten_with_the_newer_rows_once_enough_of_it_is_dead() {
    let dying = |others: u64, dead| {
        let mut files = fresh(3);
        files.push(file(1, FileLevel::Base, (400 * MIB, 10_000_000, dead)));
        for n in 0..others {
            let size = (400 * MIB, 10_000_000, 0);
            files.push(file(2 + n, FileLevel::Base, size));
        }
        planned(files, CompactionScope::Due)
    };
    // 42 bytes a row, 10,000 rows a commit, 200 million in all: 4.6 %.
    assert!(dying(19, 450_000).is_empty());
    let rewritten = dying(19, 470_000);
    assert_eq!((rewritten.len(), rewritten[0].len()), (1, 4));
    // 20 million in all: 14.5 %, where vectors do not grow any more.
    assert!(dying(1, 2_900_000).is_empty());
    assert_eq!(dying(1, 3_100_000)[0].len(), 4);
}

/// 100 million rows of 5 bytes after three batches of 50,000. Returns whether the loaded files are rewritten.
fn rewrites_narrow_table(
    (entry_bytes, dead_percent): (u64, u64),
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> bool {
    let size = (100_000_000, 20_000_000, 200_000 * dead_percent);
    let loaded = (1..=5).map(|n| file(n, FileLevel::Base, size));
    let batches = (100..103).map(|n| file(n, FileLevel::Fresh, (250_000, 50_000, 0)));
    let mut index = IndexManifest::with_seed(0);
    index.runs = vec![run(0, 100_000_000, entry_bytes)];
    let snapshot = snapshot_with(loaded.chain(batches).collect(), &index);
    let plan = plan(&snapshot, scope, bounds, &BTreeSet::new()).unwrap();
    let mut files = plan.groups.iter().flat_map(|group| &group.files);
    files.any(|file| file.deleted_count() > 0)
}

#[test]
fn the_cost_of_index_entries_delays_a_rewrite() {
    let bounds = CompactionBounds::of_memory(1 << 30);
    let rewrites = |table| rewrites_narrow_table(table, CompactionScope::Due, bounds);
    // sqrt((5 + 1) / 2,000) is 5.5%.
    assert!(!rewrites((1, 5)));
    assert!(rewrites((1, 6)));
    // sqrt((5 + 9) / 2,000) is 8.4%, at which the vectors are already dense.
    assert!(!rewrites((9, 29)));
    assert!(rewrites((9, 31)));
}

#[test]
fn a_quiet_table_keeps_fewer_dead_rows() {
    let bounds = CompactionBounds {
        is_quiet: true,
        ..CompactionBounds::of_memory(1 << 30)
    };
    assert!(!rewrites_narrow_table((9, 9), CompactionScope::Due, bounds));
    assert!(rewrites_narrow_table((9, 11), CompactionScope::Due, bounds));
}

#[test]
fn a_request_rewrites_files_with_few_dead_rows_once() {
    let (scope, mut bounds) = (CompactionScope::Asked, CompactionBounds::of_memory(1 << 30));
    assert!(!rewrites_narrow_table((9, 4), scope, bounds));
    assert!(rewrites_narrow_table((9, 6), scope, bounds));
    let writer = WriterId(1);
    bounds.batches_before = Some(AttemptId { writer, index: 1 });
    assert!(!rewrites_narrow_table((9, 6), scope, bounds));
}

#[test]
fn a_dying_file_takes_along_at_most_its_size_in_smaller_overlapping_files() {
    let sorted = |mib: u64, range: &str, dead: u64| AddFile {
        tags: Some(BTreeMap::from([(
            tags::KEY_RANGE.to_owned(),
            Some(range.to_owned()),
        )])),
        ..file(mib, FileLevel::Merged, (mib * MIB, 1_000_000, dead))
    };
    let files = vec![
        sorted(1, "00-ff", 0),
        sorted(2, "00-0f", 0),
        sorted(15, "10-1f", 0),
        sorted(16, "20-2f", 0),
        sorted(20, "10-7f", 500_000),
        sorted(30, "30-3f", 0),
    ];
    let expected: [i64; 3] = [1 << 20, 15 << 20, 20 << 20];
    assert_eq!(planned(files, CompactionScope::Due), [expected]);
}

#[test]
fn dead_rows_of_small_tables_are_nobodys_concern() {
    let small = || vec![file(1, FileLevel::Fresh, (MIB, 10_000, 9_000))];
    assert!(planned(small(), CompactionScope::Due).is_empty());
    assert_eq!(planned(small(), CompactionScope::Asked).len(), 1);
}

#[test]
fn everything_is_rewritten_once_when_all_is_asked_for() {
    let files = || vec![file(5, FileLevel::Base, (400 * MIB, 10_000_000, 0))];
    let since = |index| {
        let writer = WriterId(1);
        let since = Some(AttemptId { writer, index });
        CompactionScope::All { since }
    };
    let all = CompactionScope::All { since: None };
    assert_eq!(planned(files(), all).len(), 1);
    assert_eq!(planned(files(), since(6)).len(), 1);
    assert!(planned(files(), since(5)).is_empty());
}

#[test]
fn a_job_takes_what_fits_and_partitions_stay_apart() {
    let mut files = fresh(32);
    for file in files.iter_mut().skip(16) {
        file.partition_values.insert("p".into(), Some("1".into()));
    }
    let bounds = |rows_max| CompactionBounds {
        target_bytes: 512 * MIB,
        rows_max,
        held_bytes_max: 1 << 30,
        ..CompactionBounds::of_memory(0)
    };
    let sizes = |rows_max| -> Vec<usize> {
        let plan = plan(
            &snapshot(files.clone()),
            CompactionScope::Due,
            bounds(rows_max),
            &BTreeSet::new(),
        );
        let groups = plan.unwrap().groups;
        groups.iter().map(|group| group.files.len()).collect()
    };
    assert_eq!(sizes(1 << 30), [16, 16]);
    assert_eq!(sizes(200_000), [16, 4]);
    assert_eq!(sizes(170_000), [16]);
}

#[test]
fn files_of_tombstones_are_merged_once_they_are_many() {
    let states = |count: u64| StateManifest {
        files: (0..count)
            .map(|n| StateFile {
                decoded_bytes: None,
                keys: None,
                path: n.to_string(),
                rows: 10,
                bytes: 1000,
                arrived_min_ms: 0,
                arrived_max_ms: 0,
            })
            .collect(),
    };
    let crowded = |count, scope| crowded_states(&states(count), scope, 16).len();
    assert_eq!(crowded(15, CompactionScope::Due), 0);
    assert_eq!(crowded(16, CompactionScope::Due), 16);
    assert_eq!(crowded(2, CompactionScope::Asked), 2);
}

/// A job that ends within a kill and the next is not in vain.
#[test]
fn runs_of_the_index_are_merged_in_a_job_of_their_own() {
    let mut index = IndexManifest::with_seed(0);
    index.runs = (0..9).map(|n| run(n, 2 * LARGE_ENTRIES, 10)).collect();
    let snapshot = snapshot_with(fresh(16), &index);
    let planned = |scope, taken: &[&str]| {
        let bounds = CompactionBounds::of_memory(1 << 30);
        let taken = taken.iter().map(|path| (*path).to_owned()).collect();
        let plan = plan(&snapshot, scope, bounds, &taken).unwrap();
        (plan.index.is_some(), plan.inputs().count())
    };
    assert_eq!(planned(CompactionScope::Due, &[]), (true, 0));
    assert_eq!(
        planned(CompactionScope::Due, &["of another job"]),
        (false, 16)
    );
    assert_eq!(planned(CompactionScope::Young, &[]), (false, 16));
    // Rewriting every file replaces all entries.
    assert_eq!(planned(CompactionScope::Asked, &[]), (false, 16));
}

#[test]
fn a_short_job_merges_the_smallest_files_that_no_other_job_rewrites() {
    let mut files = fresh(40);
    let large = |n: u64| file(200 + n, FileLevel::Merged, (20 * MIB, 1_000_000, 900_000));
    files.extend((0..15_u64).map(large));
    let bounds = CompactionBounds::of_memory(1 << 30);
    let plan = |scope, taken: &BTreeSet<String>| {
        plan(&snapshot(files.clone()), scope, bounds, taken).unwrap()
    };
    let none = BTreeSet::new();
    assert_eq!(plan(CompactionScope::Due, &none).inputs().count(), 55);
    let young = plan(CompactionScope::Young, &none);
    assert_eq!(young.inputs().count(), 40, "dying files are for long jobs");
    let taken = |count| young.inputs().take(count).map(str::to_owned).collect();
    assert_eq!(
        plan(CompactionScope::Young, &taken(24)).inputs().count(),
        16
    );
    assert!(plan(CompactionScope::Young, &taken(25)).is_empty());
}

/// A table with files of these sizes in each of 100 partitions.
fn partitioned(sizes: &[u64]) -> TableSnapshot {
    let of_day = |day: u64| {
        let numbered = (day * 100..).zip(sizes);
        numbered.map(move |(attempt, bytes)| AddFile {
            partition_values: BTreeMap::from([("day".to_owned(), Some(day.to_string()))]),
            ..file(attempt, FileLevel::Fresh, (*bytes, 10, 0))
        })
    };
    let head = br#"{"protocol":{"minReaderVersion":1,"minWriterVersion":2}}
{"metaData":{"id":"t","partitionColumns":["day"],"schemaString":"{\"type\":\"struct\",\"fields\":[{\"name\":\"day\",\"type\":\"long\",\"nullable\":true,\"metadata\":{}}]}"}}"#;
    let mut actions = parse_commit("0", head).unwrap();
    actions.extend((0..100).flat_map(of_day).map(Action::Add));
    TableSnapshot::first(&actions).unwrap()
}

#[test]
fn small_files_are_merged_in_all_partitions_without_the_large_ones() {
    let bounds = CompactionBounds::of_memory(1 << 30);
    let groups = |sizes: &[u64]| {
        let scope = CompactionScope::Young;
        let plan = plan(&partitioned(sizes), scope, bounds, &BTreeSet::new()).unwrap();
        Vec::from_iter(plan.groups.iter().map(|group| group.files.len()))
    };
    assert!(groups(&[5_000, 5_000, 5_000, 5_000, 5_000, 20 * MIB]).is_empty());
    let due = [5_000, 5_000, 5_000, 5_000, 5_000, 5_000, 20 * MIB];
    assert_eq!(groups(&due), [6; 100]);
}

#[test]
fn only_files_that_a_job_would_merge_are_a_backlog() {
    let bounds = CompactionBounds::of_memory(1 << 30);
    let has_backlog = |sizes: &[u64]| has_small_file_backlog(&partitioned(sizes), bounds);
    assert!(has_backlog(&[5_000; 10]));
    assert!(!has_backlog(&[5_000; 5]));
    assert!(!has_backlog(&[2 * MIB; 10]));
}

#[test]
fn a_large_table_is_examined_after_a_share_of_its_files_has_changed() {
    assert!(is_worth_planning(1_000, 0));
    assert!(!is_worth_planning(101_000, 3_124));
    assert!(is_worth_planning(101_000, 3_125));
}

/// Two shares of four ranges. The first hex digit of a key is its range.
fn share_planner(scope: CompactionScope) -> SharePlanner {
    let starts = (1..8_u8).map(|range| Key::from_iter([range << 4]));
    SharePlanner {
        by_key: true,
        homes: FileHomes(starts.collect()),
        owners: vec![0, 0, 0, 0, 1, 1, 1, 1],
        scope,
        bounds: CompactionBounds {
            workers: 2,
            // The part of a node with 2 GiB.
            ..CompactionBounds::of_memory(250 * MIB)
        },
    }
}

fn spanning(keys: &str, file: AddFile) -> Arc<AddFile> {
    let tag = (tags::KEY_RANGE.to_owned(), Some(keys.to_owned()));
    Arc::new(AddFile {
        tags: Some(BTreeMap::from([tag])),
        ..file
    })
}

/// The range of each planned file, by group.
fn planned_homes(files: &[Arc<AddFile>], scope: CompactionScope) -> Vec<Vec<usize>> {
    let planner = share_planner(scope);
    let groups = planner.groups(&[files.iter().collect()], None).unwrap();
    let homes = |group: &FileGroup| {
        group
            .files
            .iter()
            .map(|file| planner.homes.home(file))
            .collect()
    };
    groups.iter().map(homes).collect()
}

/// Four files of 16 million rows in each range.
fn loaded_ranges(dead_percent: u64) -> Vec<Arc<AddFile>> {
    let loaded = |n: u64| {
        let size = (80 * MIB, 16_000_000, 160_000 * dead_percent);
        let keys = format!("{:02x}-{:02x}", 4 * n, 4 * n + 3);
        spanning(&keys, file(n, FileLevel::Base, size))
    };
    (0..32).map(loaded).collect()
}

#[test]
fn young_files_are_merged_within_their_share_and_without_settled_pieces() {
    let piece = file(1, FileLevel::Merged, (5 * MIB, 50_000, 0));
    let mut files = vec![spanning("10-1f", piece)];
    for (number, young) in fresh(31).into_iter().enumerate() {
        files.push(spanning(if number < 16 { "00-3f" } else { "40-7f" }, young));
    }
    assert_eq!(planned_homes(&files, CompactionScope::Due), [[1; 16]]);
    assert_eq!(planned_homes(&files, CompactionScope::Young), [[1; 16]]);
    let asked = planned_homes(&files, CompactionScope::Asked);
    assert_eq!(asked, [vec![1; 16], vec![5; 15]]);
}

#[test]
fn a_request_does_not_merge_the_pieces_that_it_has_cut() {
    let piece = |n: u64| {
        let size = (4 * MIB, 50_000, 0);
        spanning(&format!("{n}0-{n}f"), file(n, FileLevel::Merged, size))
    };
    let mut files: Vec<_> = (0..8).map(piece).collect();
    let of_three_ranges = file(8, FileLevel::Merged, (5 * MIB, 50_000, 0));
    files.push(spanning("00-2f", of_three_ranges));
    assert!(planned_homes(&files, CompactionScope::Asked).is_empty());
}

#[test]
fn each_owner_rewrites_one_whole_range_at_a_time() {
    let due = |files: &[Arc<AddFile>]| planned_homes(files, CompactionScope::Due);
    assert!(due(&loaded_ranges(22)).is_empty());
    assert_eq!(due(&loaded_ranges(23)), [[0; 4], [4; 4]]);
    assert_eq!(due(&loaded_ranges(40)), [[0; 4], [4; 4]]);
    // Without the first range, its share waits for the threshold of the second.
    assert_eq!(due(&loaded_ranges(23)[4..]), [[4; 4]]);
    assert_eq!(due(&loaded_ranges(25)[4..]), [[1; 4], [4; 4]]);
}

#[test]
fn only_many_overdue_rows_are_a_backlog() {
    let has_backlog = |files: &[Arc<AddFile>]| {
        let files = files.iter().map(|file| AddFile::clone(file)).collect();
        dead_rows::has_backlog(&snapshot(files)).unwrap()
    };
    assert!(!has_backlog(&loaded_ranges(29)));
    assert!(has_backlog(&loaded_ranges(31)));
    assert!(!has_backlog(&loaded_ranges(90)[..1]));
}

#[test]
fn tombstones_are_merged_within_their_share_and_its_memory() {
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..8));
    let ranks = KeyRank::of(&[keys]).unwrap();
    let boundaries = ranks[..7].iter().copied().collect();
    let state = |rows: u64, ends: Option<(usize, usize)>| StateFile {
        path: rows.to_string(),
        rows,
        bytes: 1000,
        arrived_min_ms: 0,
        arrived_max_ms: 0,
        decoded_bytes: None,
        keys: ends.map(|(first, last)| KeySpan {
            first: ranks[first],
            last: ranks[last],
        }),
    };
    let files = vec![
        state(1, None),
        state(2, Some((3, 4))),
        state(3, Some((0, 3))),
        state(4, Some((1, 1))),
        state(500_000, Some((4, 7))),
        state(500_001, Some((4, 7))),
        state(500_002, Some((4, 7))),
    ];
    let groups = share_planner(CompactionScope::Asked).states(StateManifest { files }, &boundaries);
    let rows: Vec<Vec<u64>> = groups
        .iter()
        .map(|files| files.iter().map(|file| file.rows).collect())
        .collect();
    assert_eq!(rows, [[1, 2], [3, 4], [500_000, 500_001]]);
}

/// The plan for two ranges that have outgrown their target, of which the first has some newer runs.
fn plan_of_oversized_ranges(dead_percent: u64, newer_runs: u64) -> CompactionPlan {
    let spec = "{name: t, keys: [id], sequence_by: seq, schema: [{name: id, type: long}, {name: seq, type: long}]}";
    let spec = ResolvedSpec::declared(TableSpec::from_yaml(spec).unwrap());
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..4));
    let ranks = KeyRank::of(&[keys]).unwrap();
    let run_in = |range: usize, number: u64, entries: u64| RunDescriptor {
        keys: Some(KeySpan {
            first: ranks[2 * range],
            last: ranks[2 * range + 1],
        }),
        ..run(number, entries, 10)
    };
    let mut index = IndexManifest::with_seed(0);
    index.runs = vec![run_in(0, 0, 256_000_000), run_in(1, 1, 256_000_000)];
    let newer = (0..newer_runs).map(|number| run_in(0, 2 + number, 1_000_000));
    index.runs.extend(newer);
    let ranges = serde_json::json!({"key": ["integer"], "boundaries": [ranks[1]]});

    let mut actions = TableDefinition::create(&spec, "t", 0).unwrap().actions();
    actions.push(Action::Domain(
        DomainMetadata::of(Domain::Index, &index).unwrap(),
    ));
    actions.push(Action::Domain(
        DomainMetadata::of(Domain::Ranges, &ranges).unwrap(),
    ));
    for file in loaded_ranges(dead_percent) {
        actions.push(Action::Add(AddFile::clone(&file)));
    }
    let snapshot = TableSnapshot::first(&actions).unwrap();
    let bounds = share_planner(CompactionScope::Due).bounds;
    plan(&snapshot, CompactionScope::Due, bounds, &BTreeSet::new()).unwrap()
}

#[test]
fn a_split_waits_only_for_overdue_work() {
    assert!(matches!(
        plan_of_oversized_ranges(25, 10).index,
        Some(IndexJob::Split(_))
    ));
    assert!(matches!(
        plan_of_oversized_ranges(0, 25).index,
        Some(IndexJob::Merge(_))
    ));
    assert!(!plan_of_oversized_ranges(40, 0).groups.is_empty());
}
