//! Owners are even, stay where they can, and the leader's view of workers follows what it hears.

use std::collections::BTreeMap;

use super::*;

fn placed(incarnation: u64) -> PlacedWorker {
    PlacedWorker {
        endpoint: "http://w".into(),
        incarnation,
        is_draining: false,
    }
}

#[test]
fn tables_prefer_different_workers_and_keep_their_order_when_one_leaves() {
    let mut placement = Placement::default();
    placement
        .workers
        .extend((0..4).map(|node| (NodeId(node), placed(1))));
    let mut firsts = [0; 4];
    for table in 0..400 {
        firsts[placement.seats_for(&table.to_string())[0].node.0 as usize] += 1;
    }
    assert!(
        firsts.iter().all(|count| (60..140).contains(count)),
        "{firsts:?}"
    );

    let mut before = placement.seats_for("orders");
    placement.workers.remove(&before.remove(1).node);
    assert_eq!(placement.seats_for("orders"), before);
}

#[test]
fn a_worker_that_drains_gets_nothing_and_is_still_there() {
    let mut placement = Placement::default();
    placement.workers.insert(NodeId(1), placed(1));
    placement.workers.insert(NodeId(2), placed(1));
    placement.workers.get_mut(&NodeId(1)).unwrap().is_draining = true;
    let nodes = placement
        .seats_for("orders")
        .into_iter()
        .map(|seat| seat.node);
    assert_eq!(nodes.collect::<Vec<_>>(), [NodeId(2)]);
    let seat = |incarnation| Seat {
        node: NodeId(1),
        incarnation,
        endpoint: String::new(),
    };
    assert!(placement.holds(&seat(1)));
    assert!(!placement.holds(&seat(2)), "another process");
}

fn beat(node: u64, incarnation: u64) -> Beat {
    Beat {
        node: NodeId(node),
        incarnation,
        endpoint: "http://w".into(),
        is_draining: false,
    }
}

#[test]
fn a_silent_worker_goes_and_one_that_speaks_comes() {
    let mut registry = Registry::new(100);
    let mut placement = Placement::default();
    assert_eq!(registry.wanted(&placement, 0), None);
    registry.hear(beat(1, 7), 10);
    placement.workers = registry.wanted(&placement, 10).unwrap();
    assert_eq!(placement.workers[&NodeId(1)].incarnation, 7);
    assert_eq!(registry.wanted(&placement, 110), None);
    assert_eq!(registry.wanted(&placement, 111), Some(BTreeMap::new()));
    registry.hear(beat(1, 7), 200);
    assert_eq!(registry.wanted(&placement, 300), None, "it came back");
}

#[test]
fn a_new_leader_waits_for_the_workers_of_the_old_one() {
    let mut registry = Registry::new(100);
    let mut placement = Placement::default();
    placement.workers.insert(NodeId(1), placed(7));
    assert_eq!(registry.wanted(&placement, 1_000), None);
    assert_eq!(registry.wanted(&placement, 1_100), None);
    assert_eq!(registry.wanted(&placement, 1_101), Some(BTreeMap::new()));
    registry.step_down();
    assert_eq!(registry.wanted(&placement, 2_000), None, "it leads anew");
}

#[test]
fn a_drain_ends_with_the_process_that_was_drained() {
    let mut registry = Registry::new(100);
    let mut placement = Placement::default();
    placement.workers.insert(NodeId(1), placed(7));
    placement.workers.get_mut(&NodeId(1)).unwrap().is_draining = true;
    registry.hear(beat(1, 7), 0);
    assert_eq!(registry.wanted(&placement, 0), None);
    registry.hear(beat(1, 8), 1);
    let wanted = registry.wanted(&placement, 1).unwrap();
    assert_eq!(wanted[&NodeId(1)], placed(8));
}
