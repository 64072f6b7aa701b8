//! The leader takes over from coordinators that are gone, and from those that are wrongly taken for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_change::TableVersion;

use super::races::lake;
use super::support::{TABLE, check, objects, parts, request, spec};
use crate::coordinator::{Coordinator, CoordinatorOptions, Watch};
use crate::metadata::consensus::Consensus;
use crate::metadata::{
    Arrival, CreateTable, DropStage, DropTable, Entry, Grant, NodeId, Outcome, Role, Ticket, Turn,
    TurnChange,
};

const GONE: NodeId = NodeId(7);

/// The epoch of a coordinator that will do nothing more.
async fn granted(consensus: &dyn Consensus) -> crate::metadata::Epoch {
    let grant = Grant {
        node: GONE,
        role: Role::Coordinator,
    };
    match consensus
        .propose(Entry::Grant(grant))
        .await
        .unwrap()
        .outcome
    {
        Outcome::Granted(epoch) => epoch,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_coordinator_that_is_taken_for_gone_goes_on_under_a_new_epoch() {
    let lake = lake().await;
    let other = lake.another(1).await;
    *lake.workers.during.lock().unwrap() = Some(Box::new(move || {
        Box::pin(async move {
            let gone = |node: NodeId| node == NodeId(0);
            other
                .recovery
                .take_over(&mut Watch::default(), &gone)
                .await
                .unwrap();
        })
    }));
    let result = lake.submit("b1", "x").await.unwrap();
    assert_eq!(result.version, TableVersion(1));
    assert_eq!(check(&lake.store).await.len(), 1);
    assert_eq!(
        objects(&lake.store).await.len(),
        1,
        "the files of the first try are collected"
    );
    let state = lake.member.state();
    let table = state.tables.values().next().unwrap();
    assert!(table.attempts.is_empty() && table.uncollected.is_empty());
}

#[tokio::test]
async fn a_live_coordinator_is_left_alone() {
    let lake = lake().await;
    let other = lake.another(1).await;
    let member = Arc::clone(&lake.member);
    *lake.workers.during.lock().unwrap() = Some(Box::new(move || {
        Box::pin(async move {
            let before = member.state().last_applied;
            for _ in 0..10 {
                other
                    .recovery
                    .take_over(&mut Watch::default(), &|_| false)
                    .await
                    .unwrap();
            }
            assert_eq!(member.state().last_applied, before, "nothing was proposed");
        })
    }));
    lake.submit("b1", "x").await.unwrap();
    assert_eq!(check(&lake.store).await.len(), 1);
}

#[tokio::test]
async fn tables_that_were_being_made_or_dropped_are_finished_when_their_owner_is_gone() {
    let lake = lake().await;
    let epoch = granted(lake.member.as_ref()).await;
    let id = crate::metadata::TableId("unborn".into());
    let create = CreateTable {
        table: id.clone(),
        name: "orders".into(),
        location: "orders".into(),
        epoch: Some(epoch),
    };
    let drop = DropTable {
        table: lake.member.state().names[TABLE].clone(),
        stage: DropStage::Begin { keep_files: false },
        epoch: Some(epoch),
    };
    for entry in [Entry::CreateTable(create), Entry::DropTable(drop)] {
        let applied = lake.member.propose(entry).await.unwrap();
        assert_eq!(applied.outcome, Outcome::Done);
    }
    let mut watch = Watch::default();
    let coordinator = &lake.coordinator;
    coordinator
        .recovery
        .take_over(&mut watch, &|_| false)
        .await
        .unwrap();
    assert_eq!(lake.member.state().tables.len(), 2, "their owner lives");
    coordinator
        .recovery
        .take_over(&mut watch, &|node| node == GONE)
        .await
        .unwrap();
    assert!(lake.member.state().tables.is_empty());
    assert!(objects(&lake.store).await.is_empty());
    coordinator.definitions.create(spec(), TABLE).await.unwrap();
    coordinator.submit(&request("b1", "x")).await.unwrap();
    assert_eq!(check(&lake.store).await.len(), 1);
}

#[tokio::test]
async fn a_turn_or_a_reservation_ends_when_its_node_restarts_or_is_gone() {
    for reserved_at in [None, Some(Arrival::default())] {
        for has_restarted in [true, false] {
            let lake = lake().await;
            let epoch = granted(lake.member.as_ref()).await;
            let request = Entry::Turn(TurnChange::Request(Turn {
                ticket: Ticket { epoch, number: 0 },
                tables: BTreeSet::from([lake.member.state().names[TABLE].clone()]),
                job: None,
                reserved_at,
            }));
            lake.member.propose(request).await.unwrap();
            assert_eq!(lake.member.state().turns_and_reservations().count(), 1);

            if has_restarted {
                let parts = parts(&lake.member, &lake.store, &lake.workers, GONE.0);
                let restarted = Coordinator::new(parts, CoordinatorOptions::default());
                restarted.recovery.replace_earlier().await.unwrap();
            } else {
                let (mut watch, is_gone) = (Watch::default(), |node| node == GONE);
                let recovery = &lake.coordinator.recovery;
                recovery.take_over(&mut watch, &is_gone).await.unwrap();
            }
            assert_eq!(lake.member.state().turns_and_reservations().count(), 0);
        }
    }
}

#[tokio::test]
async fn a_new_table_keeps_its_name_until_its_creator_gives_up() {
    let lake = lake().await;
    let definitions = &lake.coordinator.definitions;
    let mut orders = spec();
    orders.name = "orders".into();
    let has_name = || lake.member.state().names.contains_key("orders");

    let unborn = definitions.reserve(&orders, "orders").await.unwrap();
    definitions.forget_abandoned_tables().await;
    assert!(has_name());

    drop(unborn);
    lake.another(1)
        .await
        .definitions
        .forget_abandoned_tables()
        .await;
    assert!(has_name(), "only its owner knows that it was given up");
    definitions.forget_abandoned_tables().await;
    assert!(!has_name());
}
