//! Answers of the log are lost, with the entry in it and without; or the whole group, or the epoch.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use async_trait::async_trait;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use tidegate_change::{Code, Error, Result, TableVersion, WriterId};

use super::support::{FakeWorkers, TABLE, check, member, parts, request, spec};
use crate::coordinator::{Coordinator, CoordinatorOptions};
use crate::metadata::consensus::{Applied, Consensus};
use crate::metadata::replicated::Member;
use crate::metadata::{Entry, Epoch, Grant, NodeId, Role, State};

/// Loses the answer to one proposal.
#[derive(Debug)]
struct Lossy {
    member: Arc<Member>,
    proposals_count: AtomicU32,
    lost: u32,
    is_applied: bool,
}

#[async_trait]
impl Consensus for Lossy {
    fn known_state(&self) -> Arc<State> {
        self.member.state()
    }

    fn writer(&self) -> WriterId {
        self.member.writer()
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        let number = self.proposals_count.fetch_add(1, Ordering::SeqCst);
        if number != self.lost {
            return self.member.propose(entry).await;
        }
        if self.is_applied {
            self.member.propose(entry).await?;
        }
        Err(Error::new(Code::OutcomeUnknown, "the answer was lost"))
    }

    async fn read(&self) -> Result<Arc<State>> {
        self.member.read().await
    }
}

/// A table's whole life; returns how many proposals it took.
async fn live(lost: u32, is_applied: bool) -> u32 {
    let dir = tempfile::tempdir().unwrap();
    let member = member(dir.path()).await;
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let workers = Arc::new(FakeWorkers::default());
    let lossy = Arc::new(Lossy {
        member: Arc::clone(&member),
        proposals_count: AtomicU32::new(0),
        lost,
        is_applied,
    });
    let mut parts = parts(&member, &store, &workers, 0);
    parts.consensus = Arc::clone(&lossy) as Arc<dyn Consensus>;
    let coordinator = Coordinator::new(parts, CoordinatorOptions::default());
    if lost == 0 {
        // The grant of an epoch is asked for again by whoever needs it.
        let epoch = coordinator
            .definitions
            .create(spec(), TABLE)
            .await
            .unwrap_err();
        assert_eq!(epoch.code(), Code::OutcomeUnknown);
    }
    coordinator.definitions.create(spec(), TABLE).await.unwrap();
    for n in 1..=2_u64 {
        let result = coordinator.submit(&request(&format!("b{n}"), "x")).await;
        assert_eq!(
            result.unwrap().version,
            TableVersion(n),
            "{lost} {is_applied}"
        );
    }
    assert_eq!(check(&store).await.len(), 2, "{lost} {is_applied}");
    let state = member.state();
    let table = state.tables.values().next().unwrap();
    assert!(table.attempts.is_empty(), "{lost} {is_applied}: {table:?}");
    drop(state);
    coordinator
        .definitions
        .drop_table(TABLE, false)
        .await
        .unwrap();
    assert!(member.state().tables.is_empty(), "{lost} {is_applied}");
    lossy.proposals_count.load(Ordering::SeqCst)
}

#[tokio::test]
async fn a_lost_answer_of_the_log_loses_and_doubles_nothing() {
    let count = live(u32::MAX, false).await;
    assert!(count >= 10, "only {count} proposals");
    for lost in 0..count {
        for is_applied in [false, true] {
            live(lost, is_applied).await;
        }
    }
}

/// A group that is lost with the first `Prepare` of a batch.
#[derive(Debug)]
struct Silent {
    member: Arc<Member>,
    is_silent: AtomicBool,
}

impl Silent {
    fn hears(&self) -> Result<()> {
        match self.is_silent.load(Ordering::SeqCst) {
            true => Err(Error::new(Code::NotLeader, "there is no quorum")),
            false => Ok(()),
        }
    }
}

#[async_trait]
impl Consensus for Silent {
    fn known_state(&self) -> Arc<State> {
        self.member.state()
    }

    fn writer(&self) -> WriterId {
        self.member.writer()
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        self.hears()?;
        let has_version = |state: &State| state.tables.values().any(|table| table.head.is_some());
        let loses = matches!(&entry, Entry::Prepare(_)) && has_version(&self.member.state());
        let applied = self.member.propose(entry).await?;
        self.is_silent.store(loses, Ordering::SeqCst);
        match loses {
            true => Err(Error::new(Code::OutcomeUnknown, "the answer was lost")),
            false => Ok(applied),
        }
    }

    async fn read(&self) -> Result<Arc<State>> {
        self.hears()?;
        self.member.read().await
    }
}

/// NOT_LEADER would say that nothing happened.
#[tokio::test]
async fn an_unknown_outcome_stays_one_when_the_group_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let member = member(dir.path()).await;
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let silent = Arc::new(Silent {
        member: Arc::clone(&member),
        is_silent: AtomicBool::new(false),
    });
    let mut parts = parts(&member, &store, &Arc::new(FakeWorkers::default()), 0);
    parts.consensus = Arc::clone(&silent) as Arc<dyn Consensus>;
    let coordinator = Coordinator::new(parts, CoordinatorOptions::default());
    coordinator.definitions.create(spec(), TABLE).await.unwrap();
    let error = coordinator.submit(&request("b1", "x")).await.unwrap_err();
    assert_eq!(error.code(), Code::OutcomeUnknown, "{error:?}");
    silent.is_silent.store(false, Ordering::SeqCst);
    let result = coordinator.submit(&request("b1", "x")).await.unwrap();
    assert_eq!(result.version, TableVersion(1));
    assert_eq!(check(&store).await.len(), 1);
}

/// A log whose next reader comes after work on another table has found the epoch lost and got the next one.
#[derive(Debug)]
struct Overtaken {
    member: Arc<Member>,
    coordinator: OnceLock<Weak<Coordinator>>,
    next: OnceLock<Epoch>,
}

#[async_trait]
impl Consensus for Overtaken {
    fn known_state(&self) -> Arc<State> {
        self.member.state()
    }

    fn writer(&self) -> WriterId {
        self.member.writer()
    }

    async fn propose(&self, entry: Entry) -> Result<Applied> {
        self.member.propose(entry).await
    }

    async fn read(&self) -> Result<Arc<State>> {
        let coordinator = self.coordinator.get().and_then(Weak::upgrade);
        if let Some(coordinator) = coordinator.filter(|_| self.next.get().is_none()) {
            *coordinator.cluster.right.0.lock().await = None;
            let next = coordinator.cluster.epoch().await?;
            self.next.set(next).unwrap();
        }
        self.member.read().await
    }
}

#[tokio::test]
async fn an_epoch_that_other_work_got_is_not_thrown_away() {
    let dir = tempfile::tempdir().unwrap();
    let member = member(dir.path()).await;
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let overtaken = Arc::new(Overtaken {
        member: Arc::clone(&member),
        coordinator: OnceLock::new(),
        next: OnceLock::new(),
    });
    let mut parts = parts(&member, &store, &Arc::new(FakeWorkers::default()), 0);
    parts.consensus = Arc::clone(&overtaken) as Arc<dyn Consensus>;
    let coordinator = Arc::new(Coordinator::new(parts, CoordinatorOptions::default()));
    coordinator.definitions.create(spec(), TABLE).await.unwrap();
    let (id, _) = coordinator.cluster.table_named(TABLE).await.unwrap();
    let first = coordinator.cluster.epoch().await.unwrap();
    let grant = Grant {
        node: NodeId(0),
        role: Role::Coordinator,
    };
    member.propose(Entry::Grant(grant)).await.unwrap();
    overtaken
        .coordinator
        .set(Arc::downgrade(&coordinator))
        .unwrap();
    let fenced = Error::new(Code::Fenced, "another epoch");
    assert!(coordinator.committer.may_go_on(&id, &fenced).await);
    let next = *overtaken.next.get().unwrap();
    assert_ne!(next, first);
    assert_eq!(coordinator.cluster.epoch().await.unwrap(), next);
}
