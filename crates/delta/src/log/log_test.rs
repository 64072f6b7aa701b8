//! Snapshots over gaps, checkpoints, time.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Int32Type, Int64Type};
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use serde_json::json;
use tidegate_change::spec::ResolvedSpec;

use super::*;
use crate::TableDefinition;
use crate::actions::{Action, AddFile, DeletionVectorDescriptor, DomainMetadata, Txn, to_bytes};

struct Fixture {
    directory: tempfile::TempDir,
    log: DeltaLog,
}

fn info(time: i64) -> Action {
    Action::CommitInfo(CommitInfo {
        in_commit_timestamp: Some(time),
        ..CommitInfo::default()
    })
}

fn add(path: &str) -> AddFile {
    AddFile {
        path: path.into(),
        size: 10,
        data_change: true,
        partition_values: [
            ("p".to_owned(), None),
            ("q".to_owned(), Some("ü".to_owned())),
        ]
        .into(),
        stats: Some(
            r#"{"numRecords":5,"maxValues":{"id":123456789012345678901234567890.5}}"#.into(),
        ),
        tags: Some([("tidegate.sparse".to_owned(), Some("false".to_owned()))].into()),
        clustering_provider: Some("tidegate".into()),
        ..AddFile::default()
    }
}

fn vector(offset: i32) -> DeletionVectorDescriptor {
    DeletionVectorDescriptor {
        storage_type: "u".into(),
        path_or_inline_dv: "vBn[lx{q8@P<9BNH/isA".into(),
        offset: Some(offset),
        size_in_bytes: 36,
        cardinality: 2,
    }
}

impl Fixture {
    /// Version 0 defines, version n adds file n; every version is a second later.
    async fn new(versions: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let log = DeltaLog::new(TableRoot::local(directory.path()));
        let spec = json!({"name": "t", "keys": ["id"], "sequence_by": "id",
            "schema": [{"name": "id", "type": "long"}]});
        let spec = ResolvedSpec::declared(serde_json::from_value(spec).unwrap());
        let mut first = vec![info(1000)];
        first.extend(TableDefinition::create(&spec, "t-1", 1).unwrap().actions());
        let fixture = Self { directory, log };
        fixture.commit(0, &first).await;
        for version in 1..versions {
            let time = i64::try_from(version).unwrap() * 1000 + 1000;
            fixture
                .commit(
                    version,
                    &[info(time), Action::Add(add(&format!("f{version}")))],
                )
                .await;
        }
        fixture
    }

    async fn commit(&self, version: u64, actions: &[Action]) {
        let bytes = to_bytes(actions).unwrap();
        let outcome = self.log.create_commit(TableVersion(version), bytes).await;
        assert!(matches!(outcome, CreateOutcome::Created), "{outcome:?}");
    }

    fn remove(&self, name: &str) {
        std::fs::remove_file(self.directory.path().join("_delta_log").join(name)).unwrap();
    }

    async fn checkpoint(&self, now_ms: i64) -> TableSnapshot {
        let snapshot = self.log.snapshot(None).await.unwrap();
        self.log.write_checkpoint(&snapshot, now_ms).await.unwrap();
        snapshot
    }

    /// Removed files, with the name of a deletion vector cut to its prefix.
    async fn removed(&self, after_ms: Option<i64>) -> Vec<String> {
        let mut paths = BTreeSet::new();
        let mut note = |path: &str| {
            paths.insert(path.chars().take(15).collect());
        };
        self.log
            .visit_removed_files(None, after_ms, &mut note)
            .await
            .unwrap();
        paths.into_iter().collect()
    }

    /// Path, vector offset and time of each `remove` in a checkpoint file.
    fn checkpointed_removes(&self, version: u64) -> Vec<(String, Option<i32>, i64)> {
        let path = self
            .directory
            .path()
            .join(names::checkpoint(TableVersion(version)));
        let mut reader =
            ParquetRecordBatchReader::try_new(std::fs::File::open(path).unwrap(), 100_000).unwrap();
        let batch = reader.next().unwrap().unwrap();
        let removes = batch["remove"].as_struct();
        let offsets = removes["deletionVector"].as_struct()["offset"].as_primitive::<Int32Type>();
        let rows = (0..removes.len()).filter(|row| removes.is_valid(*row));
        let mut found: Vec<_> = rows
            .map(|row| {
                assert_eq!(removes["partitionValues"].as_map().value(row).len(), 2);
                (
                    removes["path"].as_string::<i32>().value(row).to_owned(),
                    offsets.is_valid(row).then(|| offsets.value(row)),
                    removes["deletionTimestamp"]
                        .as_primitive::<Int64Type>()
                        .value(row),
                )
            })
            .collect();
        found.sort();
        found
    }

    async fn code(&self, version: Option<u64>) -> Code {
        self.log
            .snapshot(version.map(TableVersion))
            .await
            .unwrap_err()
            .code()
    }
}

#[tokio::test]
async fn a_slot_is_written_once() {
    let fixture = Fixture::new(1).await;
    let outcome = fixture
        .log
        .create_commit(TableVersion(0), Bytes::from_static(b"{}"))
        .await;
    assert!(matches!(outcome, CreateOutcome::Exists));
    let commit = fixture.log.read_commit(TableVersion(0)).await.unwrap();
    assert_eq!(
        Some(commit.bytes.clone()),
        fixture.log.read_slot(TableVersion(0)).await.unwrap()
    );
    assert!(
        fixture
            .log
            .read_slot(TableVersion(1))
            .await
            .unwrap()
            .is_none()
    );
    assert_eq!(
        fixture
            .log
            .read_commit(TableVersion(1))
            .await
            .unwrap_err()
            .code(),
        Code::Expired
    );
}

#[tokio::test]
async fn a_directory_without_log_is_no_table() {
    let directory = tempfile::tempdir().unwrap();
    let log = DeltaLog::new(TableRoot::local(directory.path().join("none")));
    assert_eq!(log.latest_version().await.unwrap(), None);
    assert_eq!(
        log.snapshot(None).await.unwrap_err().code(),
        Code::TableNotFound
    );
    assert_eq!(
        log.version_at(0).await.unwrap_err().code(),
        Code::TableNotFound
    );
}

#[tokio::test]
async fn gaps_are_errors_and_never_shorter_answers() {
    let fixture = Fixture::new(5).await;
    assert_eq!(fixture.code(Some(5)).await, Code::InvalidVersion);
    let three = fixture.log.snapshot(Some(TableVersion(3))).await.unwrap();
    fixture.log.write_checkpoint(&three, 0).await.unwrap();
    fixture.remove("00000000000000000001.json");
    assert_eq!(fixture.code(Some(1)).await, Code::Corrupt);
    assert_eq!(fixture.log.snapshot(None).await.unwrap().files.len(), 4);
    fixture.remove("00000000000000000000.json");
    assert_eq!(fixture.code(Some(1)).await, Code::Expired);
    assert_eq!(fixture.code(Some(2)).await, Code::Expired);
    assert_eq!(
        fixture.log.version_at(1500).await.unwrap_err().code(),
        Code::Expired
    );
    fixture.remove("00000000000000000003.checkpoint.parquet");
    assert_eq!(fixture.code(None).await, Code::Expired);
}

#[tokio::test]
async fn a_damaged_hint_is_only_a_hint() {
    let fixture = Fixture::new(4).await;
    for hint in ["", "{", r#"{"version":99,"size":1}"#] {
        std::fs::write(
            fixture.directory.path().join("_delta_log/_last_checkpoint"),
            hint,
        )
        .unwrap();
        assert_eq!(
            fixture.log.snapshot(None).await.unwrap().version,
            TableVersion(3),
            "{hint}"
        );
        assert_eq!(
            fixture.log.latest_version().await.unwrap(),
            Some(TableVersion(3)),
            "{hint}"
        );
    }
}

#[tokio::test]
async fn a_checkpoint_holds_all_state() {
    let fixture = Fixture::new(4).await;
    let with_vector = AddFile {
        deletion_vector: Some(vector(1)),
        ..add("f1")
    };
    let next = AddFile {
        deletion_vector: Some(vector(50)),
        ..add("f1")
    };
    let changes = [
        info(5000),
        Action::Txn(Txn {
            app_id: "t-1/s/0".into(),
            version: 7,
            last_updated: None,
        }),
        Action::Domain(DomainMetadata::set(crate::Domain::Progress, "{\"w\":1}")),
        Action::Remove(add("f1").to_remove(5000, true)),
        Action::Add(with_vector.clone()),
        Action::Remove(add("f2").to_remove(4000, true)),
    ];
    fixture.commit(4, &changes).await;
    let more = [
        info(6000),
        Action::Remove(with_vector.to_remove(6000, true)),
        Action::Add(next.clone()),
        Action::Domain(DomainMetadata::unset(crate::Domain::Clustering)),
    ];
    fixture.commit(5, &more).await;
    let before = fixture.log.snapshot(None).await.unwrap();
    assert_eq!(fixture.removed(None).await, ["deletion_vector", "f1", "f2"]);
    assert_eq!(fixture.removed(Some(5000)).await, ["deletion_vector", "f1"]);
    let week = 7 * 86_400_000;
    fixture
        .log
        .write_checkpoint(&before, week + 4500)
        .await
        .unwrap();
    for version in 0..=5 {
        if version != 5 {
            fixture.remove(&format!("{version:020}.json"));
        }
    }
    let after = fixture.log.snapshot(None).await.unwrap();
    let paths = |snapshot: &TableSnapshot| -> Vec<AddFile> {
        let files = snapshot.files.iter().map(|add| AddFile {
            data_change: true,
            ..add.as_ref().clone()
        });
        files.collect()
    };
    assert_eq!(paths(&after), paths(&before));
    assert_eq!(after.metadata, before.metadata);
    assert_eq!(after.protocol, before.protocol);
    assert_eq!(after.domains, before.domains);
    assert_eq!(after.transactions, before.transactions);
    assert_eq!(after.in_commit_timestamp_ms, Some(6000));
    // The file that left before the retention's end is forgotten.
    let expected = [("f1".into(), None, 5000), ("f1".into(), Some(1), 6000)];
    assert_eq!(fixture.checkpointed_removes(5), expected);
    assert_eq!(fixture.removed(None).await, ["deletion_vector", "f1"]);
}

#[tokio::test]
async fn a_checkpoint_reconciles_the_removes_of_the_previous_one_even_if_that_is_damaged() {
    let fixture = Fixture::new(5).await;
    let remove = |path, time| Action::Remove(add(path).to_remove(time, true));
    let first = [
        info(6000),
        remove("f1", 1),
        remove("f2", 6000),
        remove("f3", 6000),
        remove("f4", 6000),
    ];
    fixture.commit(5, &first).await;
    fixture.checkpoint(0).await;
    fixture
        .commit(
            6,
            &[info(7000), Action::Add(add("f2")), Action::Add(add("f3"))],
        )
        .await;
    fixture
        .commit(7, &[info(8000), remove("f2", 8000), remove("f3", 8000)])
        .await;
    fixture
        .commit(8, &[info(9000), Action::Add(add("f3"))])
        .await;
    let expected = [("f2".into(), None, 8000), ("f4".into(), None, 6000)];
    let now_ms = 7 * 86_400_000 + 1;
    let snapshot = fixture.checkpoint(now_ms).await;
    assert_eq!(fixture.checkpointed_removes(8), expected);
    std::fs::write(
        fixture
            .directory
            .path()
            .join(names::checkpoint(TableVersion(8))),
        "damaged",
    )
    .unwrap();
    fixture
        .log
        .write_checkpoint(&snapshot, now_ms)
        .await
        .unwrap();
    assert_eq!(fixture.checkpointed_removes(8), expected);
}

#[tokio::test]
async fn a_checkpoint_keeps_the_latest_remove_of_each_own_object_within_any_budget() {
    let attempt = |index| tidegate_change::AttemptId {
        writer: tidegate_change::WriterId(1),
        index,
    };
    let path = |number| names::data_file(names::FileLevel::Fresh, attempt(0), number);
    // The vectors of one commit share a file, and their offset is the commit's version.
    let file = |number, version: i32| AddFile {
        deletion_vector: (version > 1).then(|| {
            let uuid = crate::dv::file_uuid(attempt(version.try_into().unwrap()), 0).unwrap();
            DeletionVectorDescriptor {
                path_or_inline_dv: z85::encode(uuid.as_bytes()),
                ..vector(version)
            }
        }),
        ..add(&path(number))
    };
    let fixture = Fixture::new(1).await;
    let first = (0..3).map(|number| Action::Add(file(number, 1)));
    fixture
        .commit(1, &Vec::from_iter([info(1)].into_iter().chain(first)))
        .await;
    // Version 4 has the greatest time, and version 5 removes file 2 and leaves file 0 alone.
    for (version, time, changed) in [(2, 20, 0..3), (3, 30, 0..3), (4, 90, 0..3), (5, 50, 1..3)] {
        let mut actions = vec![info(time)];
        for number in changed {
            actions.push(Action::Remove(
                file(number, version - 1).to_remove(time + i64::from(number), true),
            ));
            actions.extend((version < 5 || number < 2).then(|| Action::Add(file(number, version))));
        }
        fixture.commit(version.try_into().unwrap(), &actions).await;
        if version == 3 {
            fixture.checkpoint(0).await;
        }
    }

    let snapshot = fixture.log.snapshot(None).await.unwrap();
    for memory_bytes in [0, 1 << 20] {
        let spill_directory = Some(fixture.directory.path().join("spill"));
        let budget = CheckpointBudget {
            memory_bytes,
            spill_directory,
        };
        let paths = checkpoint::published_paths(snapshot.version);
        checkpoint::write(&fixture.log, &snapshot, (0, None), paths, &budget)
            .await
            .unwrap();
        assert_eq!(
            fixture.checkpointed_removes(5),
            [(path(2), Some(2), 32), (path(2), Some(3), 92)]
        );
    }
}

#[tokio::test]
async fn the_ends_of_a_long_log_are_found() {
    let fixture = Fixture::new(1).await;
    fixture.remove("00000000000000000000.json");
    for version in 19_990..20_003 {
        fixture.commit(version, &[info(1)]).await;
    }
    let hint = r#"{"version":20000,"size":1}"#;
    fixture
        .log
        .root()
        .write(names::LAST_CHECKPOINT, hint)
        .await
        .unwrap();
    let range = fixture.log.commit_range().await.unwrap();
    assert_eq!(range, Some((TableVersion(19_990), TableVersion(20_002))));
}

#[tokio::test]
async fn snapshots_advance_in_memory_as_the_log_does() {
    let fixture = Fixture::new(3).await;
    let two = fixture.log.snapshot(None).await.unwrap();
    let changes = [
        info(9000),
        Action::Remove(add("f1").to_remove(1, true)),
        Action::Add(add("f9")),
    ];
    fixture.commit(3, &changes).await;
    let advanced = two.advance(TableVersion(3), &changes).unwrap();
    let read = fixture.log.snapshot(None).await.unwrap();
    let list = |snapshot: &TableSnapshot| snapshot.files.iter().cloned().collect::<Vec<_>>();
    assert_eq!(list(&advanced), list(&read));
    assert_eq!(advanced.in_commit_timestamp_ms, Some(9000));
    assert_eq!(two.files.len(), 2);
    assert!(two.advance(TableVersion(4), &changes).is_err());
}

#[tokio::test]
async fn features_that_readers_need_are_refused_when_unknown() {
    let fixture = Fixture::new(1).await;
    let mut protocol = fixture.log.snapshot(None).await.unwrap().protocol;
    protocol
        .reader_features
        .as_mut()
        .unwrap()
        .push("catalogManaged".into());
    fixture
        .commit(1, &[info(2000), Action::Protocol(protocol)])
        .await;
    assert_eq!(fixture.code(None).await, Code::Unsupported);
}

#[tokio::test]
async fn a_search_by_time_is_exact_after_gaps_and_never_wrong_within_them() {
    // Each bit deletes one of the commits 1 to 5.
    for deleted in 0..32 {
        let fixture = Fixture::new(8).await;
        for version in (1..6).filter(|version| deleted & (1 << (version - 1)) != 0) {
            fixture.remove(&format!("{version:020}.json"));
        }
        for version in 0..8 {
            let time = i64::try_from(version).unwrap() * 1000 + 1500;
            let known = fixture.log.last_version_until_if_known(time).await.unwrap();
            match fixture.log.version_at(time).await {
                Ok(found) => assert_eq!((found.0, known), (version, Some(found))),
                Err(error) => {
                    assert_eq!((error.code(), known), (Code::Expired, None));
                    assert!(version < 6, "version {version}, deleted {deleted:05b}");
                }
            }
        }
    }
}

#[tokio::test]
async fn times_find_versions() {
    let fixture = Fixture::new(4).await;
    let log = &fixture.log;
    for (time, version) in [(1000, 0), (1999, 0), (2000, 1), (4000, 3), (i64::MAX, 3)] {
        assert_eq!(
            log.version_at(time).await.unwrap(),
            TableVersion(version),
            "{time}"
        );
    }
    assert_eq!(
        log.version_at(999).await.unwrap_err().code(),
        Code::InvalidVersion
    );
    for (time, version) in [
        (0, Some(0)),
        (1000, Some(0)),
        (1001, Some(1)),
        (4000, Some(3)),
        (4001, None),
    ] {
        let found = log.first_version_from(time).await.unwrap();
        assert_eq!(found, version.map(TableVersion), "{time}");
    }
    let history = log.history(Some(2)).await.unwrap();
    let entries: Vec<_> = history
        .iter()
        .map(|e| (e.version.0, e.timestamp_ms))
        .collect();
    assert_eq!(entries, [(3, 4000), (2, 3000)]);
    assert_eq!(log.history(None).await.unwrap().len(), 4);
}

/// Not a test of time, but of scale: a listing of many files passes through a checkpoint unharmed.
#[tokio::test]
async fn many_files_pass_through_a_checkpoint() {
    let fixture = Fixture::new(1).await;
    let actions: Vec<Action> = (0..20_000)
        .map(|n| Action::Add(add(&format!("f{n}"))))
        .collect();
    let mut all = vec![info(2000)];
    all.extend(actions);
    fixture.commit(1, &all).await;
    let before = fixture.log.snapshot(None).await.unwrap();
    fixture.log.write_checkpoint(&before, 0).await.unwrap();
    fixture.remove("00000000000000000000.json");
    let after = fixture.log.snapshot(None).await.unwrap();
    assert_eq!(after.files.len(), 20_000);
    let written = std::fs::read(
        fixture
            .directory
            .path()
            .join("_delta_log/00000000000000000001.checkpoint.parquet"),
    );
    assert!(
        written.unwrap().len() < 2 << 20,
        "checkpoints are compressed"
    );
}

fn staged(log: &DeltaLog) -> StagedCheckpoint {
    log.staged_checkpoint(names::parse_attempt("0000000a-1").unwrap())
}

/// The model is the protocol's rule: the latest action on a path and deletion vector wins.
#[tokio::test]
async fn every_budget_keeps_exactly_the_latest_unexpired_removes() {
    let fixture = Fixture::new(1).await;
    let mut model = BTreeMap::new();
    for version in 1..=6_u32 {
        let mut actions = vec![info(i64::from(version) + 1000)];
        for number in (0..4_000_u32).filter(|number| (number >> version) & 1 == 1) {
            let offset = (number % 2 == 1).then_some(1);
            let file = AddFile {
                deletion_vector: offset.map(vector),
                ..add(&format!("f{}", number / 2))
            };
            // Forgetting time 0 also drops the following millisecond.
            let time = i64::from(number % 7 * version / 3);
            if offset.is_none() && (number + version) % 7 == 1 {
                model.remove(&(file.path.clone(), offset));
                actions.push(Action::Add(file));
            } else {
                model.insert((file.path.clone(), offset), time);
                actions.push(Action::Remove(file.to_remove(time, true)));
            }
        }
        fixture.commit(version.into(), &actions).await;
        if version == 2 {
            fixture.checkpoint(0).await;
        }
    }
    let retained = model.into_iter().filter(|(_, time)| *time > 1);
    let expected: Vec<_> = retained
        .map(|((path, offset), time)| (path, offset, time))
        .collect();
    let snapshot = fixture.log.snapshot(None).await.unwrap();
    for memory_bytes in [0, 4 << 10, 64 << 20] {
        let spill = fixture
            .directory
            .path()
            .join(format!("spill-{memory_bytes}"));
        let budget = CheckpointBudget {
            memory_bytes,
            spill_directory: Some(spill.clone()),
        };
        let staged = staged(&fixture.log);
        let bytes = staged.write(&snapshot, 0, Some(0), &budget).await.unwrap();
        staged.publish(snapshot.version, bytes).await.unwrap();
        assert_eq!(fixture.checkpointed_removes(6), expected);
        assert_eq!(spill.is_dir(), memory_bytes < 64 << 20);
        fixture.remove("00000000000000000006.checkpoint.parquet");
        fixture.remove("_last_checkpoint");
    }
}

#[tokio::test]
async fn a_large_checkpoint_is_uploaded_in_parts_unless_its_table_is_dropped() {
    for is_dropped in [false, true] {
        let fixture = Fixture::new(2).await;
        let root = fixture.log.root();
        let content = Bytes::from("abcdefg".repeat(1_300_000));
        let path = |number: u8| format!("{}/0000000a-1-{number}.parquet", names::STAGED_DIRECTORY);
        root.write(&path(0), content.clone()).await.unwrap();
        root.write(&path(1), "{}").await.unwrap();
        let staged = staged(&fixture.log);
        let mut publishing = Box::pin(staged.publish(TableVersion(1), u64::MAX));
        // It yields after the first part.
        assert!(futures::poll!(&mut publishing).is_pending());
        if is_dropped {
            fixture.remove("00000000000000000001.json");
        }
        assert_eq!(publishing.await.is_err(), is_dropped);
        let published = root
            .read_if_there(&names::checkpoint(TableVersion(1)))
            .await;
        assert!(published.unwrap() == (!is_dropped).then_some(content));
        assert_eq!(
            root.exists(names::LAST_CHECKPOINT).await.unwrap(),
            !is_dropped
        );
        assert_eq!(root.exists(&path(0)).await.unwrap(), is_dropped);
    }
}

#[tokio::test]
async fn a_snapshot_is_transferred_whole_or_not_at_all() {
    let fixture = Fixture::new(1).await;
    let mut actions = vec![info(2000)];
    actions.extend((0..1_500).map(|number| Action::Add(add(&format!("f{number}")))));
    fixture.commit(1, &actions).await;
    let sent = fixture.log.snapshot(None).await.unwrap();
    let receive = |chunks: usize| {
        TableSnapshot::from_chunks(
            sent.version,
            stream::iter(sent.to_chunks().take(chunks)).boxed(),
        )
    };
    let received = receive(2).await.unwrap();
    assert!(received.files.iter().eq(sent.files.iter()));
    assert_eq!(received.metadata, sent.metadata);
    assert_eq!(received.domains, sent.domains);
    assert_eq!(received.in_commit_timestamp_ms, Some(2000));
    assert_eq!(receive(1).await.unwrap_err().code(), Code::Corrupt);
}
