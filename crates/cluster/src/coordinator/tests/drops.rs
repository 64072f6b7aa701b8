//! What a drop waits for, and what it leaves alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{ObjectStore, ObjectStoreExt};
use tidegate_change::{Code, Error, Result, TableSpec, TableVersion, WriterId};
use tidegate_delta::{DeltaLog, TableRoot, names};

use super::races::lake;
use super::support::{FakeWorkers, OneStore, TABLE, check, member, objects, parts, request, spec};
use crate::coordinator::access::hold::Hold;
use crate::coordinator::schema::removal;
use crate::coordinator::{BatchRequest, Coordinator, CoordinatorOptions, STATE_PREFIX, Watch};
use crate::metadata::consensus::{Applied, Consensus};
use crate::metadata::replicated::Member;
use crate::metadata::{Entry, NodeId, State};
use crate::workers::Stores;

/// A log after whose first `Prepare` of a batch the store is out of reach.
#[derive(Debug)]
struct CutOff {
    member: Arc<Member>,
    store: OneStore,
    is_lost: AtomicBool,
}

#[async_trait]
impl Consensus for CutOff {
    fn known_state(&self) -> Arc<State> {
        self.member.state()
    }

    fn writer(&self) -> WriterId {
        self.member.writer()
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        // Version 0 is prepared too.
        let has_version = |state: &State| state.tables.values().any(|table| table.head.is_some());
        let loses = matches!(&entry, Entry::Prepare(_)) && has_version(&self.member.state());
        let applied = self.member.propose(entry).await;
        self.is_lost.fetch_or(loses, Ordering::SeqCst);
        applied
    }

    async fn read(&self) -> Result<Arc<State>> {
        self.member.read().await
    }
}

impl Stores for CutOff {
    fn open(&self, location: &str) -> Result<TableRoot> {
        match self.is_lost.load(Ordering::SeqCst) {
            true => Err(Error::new(Code::Unavailable, "the store is out of reach")),
            false => self.store.open(location),
        }
    }
}

#[tokio::test]
async fn a_drop_says_that_a_prepared_commit_keeps_the_table() {
    let dir = tempfile::tempdir().unwrap();
    let member = member(dir.path()).await;
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let cut_off = Arc::new(CutOff {
        member: Arc::clone(&member),
        store: OneStore(Arc::clone(&store)),
        is_lost: AtomicBool::new(false),
    });
    let mut parts = parts(&member, &store, &Arc::new(FakeWorkers::default()), 0);
    parts.consensus = Arc::clone(&cut_off) as Arc<dyn Consensus>;
    parts.stores = Arc::clone(&cut_off) as Arc<dyn Stores>;
    let coordinator = Coordinator::new(parts, CoordinatorOptions::default());
    coordinator.definitions.create(spec(), TABLE).await.unwrap();
    coordinator.submit(&request("b1", "x")).await.unwrap_err();
    let error = coordinator
        .definitions
        .drop_table(TABLE, false)
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    let text = error.to_string();
    assert!(
        text.contains("cannot be dropped while version 1 is prepared"),
        "{text}"
    );
    assert!(error.hint().is_some());
    assert_eq!(member.state().tables.len(), 1);
    cut_off.is_lost.store(false, Ordering::SeqCst);
    coordinator
        .definitions
        .drop_table(TABLE, false)
        .await
        .unwrap();
    assert!(member.state().tables.is_empty());
}

/// A process that stood still between two deletes must not meet the table that others made at the same place.
#[tokio::test]
async fn a_drop_that_others_finished_leaves_the_next_table_alone() {
    let lake = lake().await;
    lake.submit("b1", "x").await.unwrap();
    let (id, table) = lake.coordinator.cluster.table_named(TABLE).await.unwrap();
    lake.coordinator
        .definitions
        .begin_drop(&id, TABLE, false)
        .await
        .unwrap();
    let epoch = lake.coordinator.cluster.epoch().await.unwrap();
    let mut hold = Hold::new(&lake.coordinator.cluster, &id, Some(epoch));
    hold.check().await.unwrap();
    // Others take the first for dead and finish its drop.
    let other = lake.another(1).await;
    let gone = |node: NodeId| node == NodeId(0);
    other
        .recovery
        .take_over(&mut Watch::default(), &gone)
        .await
        .unwrap();
    other.definitions.create(spec(), TABLE).await.unwrap();
    other.submit(&request("b2", "y")).await.unwrap();
    let log = lake.coordinator.cluster.log(&table).unwrap();
    let error = removal::delete_table(&log, hold).await.unwrap_err();
    assert_eq!(error.code(), Code::TableNotFound, "{error:?}");
    assert_eq!(check(&lake.store).await.len(), 1);
}

#[tokio::test]
async fn a_drop_deletes_a_checkpoint_that_arrives_after_it_has_listed_the_log() {
    let lake = lake().await;
    lake.submit("b1", "x").await.unwrap();
    let (id, table) = lake.coordinator.cluster.table_named(TABLE).await.unwrap();
    lake.coordinator
        .definitions
        .begin_drop(&id, TABLE, false)
        .await
        .unwrap();
    let epoch = lake.coordinator.cluster.epoch().await.unwrap();
    let hold = Hold::new(&lake.coordinator.cluster, &id, Some(epoch));
    let root = lake.coordinator.cluster.log(&table).unwrap().root().clone();
    // Each delete suspends, so that the upload runs between two of them.
    let config = ThrottleConfig {
        wait_delete_per_call: Duration::from_millis(50),
        ..ThrottleConfig::default()
    };
    let slow = ThrottledStore::new(Arc::clone(&lake.store), config);
    let log = DeltaLog::new(TableRoot::new(Arc::new(slow), root.path().clone()));
    let upload = async {
        while root.exists(&names::commit(TableVersion(1))).await.unwrap() {
            tokio::task::yield_now().await;
        }
        let path = names::checkpoint(TableVersion(0));
        root.write(&path, vec![0_u8]).await.unwrap();
    };
    let deletion = async { Box::pin(removal::delete_table(&log, hold)).await.unwrap() };
    futures::future::join(deletion, upload).await;
    assert!(root.list(names::LOG_DIRECTORY).await.unwrap().is_empty());
}

/// Ids and offsets of a batch that waited are those of the table that it was sent to.
#[tokio::test]
async fn a_batch_for_a_dropped_table_is_none_for_the_next_of_its_name() {
    let lake = lake().await;
    let (id, _) = lake.coordinator.cluster.table_named(TABLE).await.unwrap();
    let sent = BatchRequest {
        table_id: Some(id),
        ..request("b1", "x")
    };
    lake.coordinator
        .definitions
        .drop_table(TABLE, false)
        .await
        .unwrap();
    lake.coordinator
        .definitions
        .create(spec(), TABLE)
        .await
        .unwrap();
    let error = lake.coordinator.submit(&sent).await.unwrap_err();
    assert_eq!(error.code(), Code::TableNotFound, "{error:?}");
    assert!(error.hint().is_some());
    assert!(check(&lake.store).await.is_empty());
}

#[tokio::test]
async fn a_batch_deletes_the_file_that_it_wrote_after_another_node_dropped_its_table() {
    for stage in ["begun", "finished", "recreated"] {
        let lake = lake().await;
        let other = lake.another(1).await;
        let store = Arc::clone(&lake.store);
        let drop_and_write = async move {
            let written = objects(&store).await;
            assert_eq!(written.len(), 1, "{written:?}");
            if stage == "begun" {
                let (id, _) = other.cluster.table_named(TABLE).await.unwrap();
                other
                    .definitions
                    .begin_drop(&id, TABLE, false)
                    .await
                    .unwrap();
            } else {
                other.definitions.drop_table(TABLE, false).await.unwrap();
            }
            if stage == "recreated" {
                other.definitions.create(spec(), TABLE).await.unwrap();
            }
            let late_file = Path::from(written[0].as_str());
            store.put(&late_file, "rows".into()).await.unwrap();
        };
        *lake.workers.during.lock().unwrap() = Some(Box::new(|| Box::pin(drop_and_write)));
        let error = lake.submit("b1", "x").await.unwrap_err();
        assert_eq!(error.code(), Code::TableNotFound, "{stage}: {error:?}");
        assert_eq!(objects(&lake.store).await, Vec::<String>::new(), "{stage}");
    }
}

#[tokio::test]
async fn only_a_state_table_replaces_the_late_files_of_a_dropped_table() {
    let lake = lake().await;
    let state_table = format!("{STATE_PREFIX}view.groups");
    let file_name = names::data_file(
        names::FileLevel::Fresh,
        lake.coordinator.cluster.attempt_id(7),
        0,
    );
    for (name, location, expected_error) in [
        ("orders", "orders", Some(Code::InvalidLocation)),
        (state_table.as_str(), "orders", Some(Code::InvalidLocation)),
        (state_table.as_str(), state_table.as_str(), None),
    ] {
        let late_file = Path::from(format!("{location}/{file_name}"));
        lake.store.put(&late_file, "rows".into()).await.unwrap();
        let table = TableSpec {
            name: name.to_owned(),
            ..spec()
        };
        let created = lake.coordinator.definitions.create(table, location).await;
        assert_eq!(created.err().map(|error| error.code()), expected_error);
        let is_kept = lake.store.head(&late_file).await.is_ok();
        assert_eq!(is_kept, expected_error.is_some(), "{name} at {location}");
    }
}
