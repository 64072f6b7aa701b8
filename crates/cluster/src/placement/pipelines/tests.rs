//! Placements as nodes and pipelines come and go.

use super::Availability::{Absent, Available, Unknown};
use super::*;

fn pipelines(loads: &[u32]) -> Vec<PipelineDemand> {
    let pipeline = |(n, load): (usize, &u32)| PipelineDemand {
        name: format!("p{n}"),
        node: None,
        load: *load,
        targets: BTreeSet::from([format!("t{n}")]),
        unsuitable: BTreeSet::new(),
    };
    loads.iter().enumerate().map(pipeline).collect()
}

/// The nodes above 3 are compute nodes. Applies the moves, checks that they are final, and returns their number.
fn settle(pipelines: &mut [PipelineDemand], nodes: &[(u64, Availability)]) -> usize {
    let nodes = nodes.iter().map(|(id, own)| (NodeId(*id), *own)).collect();
    let compute = BTreeSet::from([NodeId(4), NodeId(5)]);
    let moves = pipeline_moves(pipelines, &nodes, &compute);
    for pipeline in pipelines.iter_mut() {
        pipeline.node = moves.get(&pipeline.name).copied().or(pipeline.node);
    }
    assert_eq!(pipeline_moves(pipelines, &nodes, &compute), BTreeMap::new());
    moves.len()
}

fn counts(pipelines: &[PipelineDemand]) -> [usize; 3] {
    let on = |id| pipelines.iter().filter(move |p| p.node == Some(NodeId(id)));
    [1, 2, 3].map(|id| on(id).count())
}

const ALL: [(u64, Availability); 3] = [(1, Available), (2, Available), (3, Available)];

#[test]
fn only_the_pipelines_of_a_node_that_leaves_or_joins_move() {
    let mut six = pipelines(&[0; 6]);
    assert_eq!((settle(&mut six, &ALL), counts(&six)), (6, [2, 2, 2]));
    assert_eq!((settle(&mut six, &ALL[..2]), counts(&six)), (2, [3, 3, 0]));
    assert_eq!((settle(&mut six, &ALL), counts(&six)), (2, [2, 2, 2]));
    let drained = [(1, Absent), (2, Available), (3, Available)];
    assert_eq!((settle(&mut six, &drained), counts(&six)), (2, [0, 3, 3]));
}

#[test]
fn an_election_moves_nothing_and_absent_nodes_are_the_last_resort() {
    let mut six = pipelines(&[0; 6]);
    settle(&mut six, &ALL);
    assert_eq!(settle(&mut six, &[ALL[0], (2, Unknown), (3, Unknown)]), 0);
    assert_eq!(settle(&mut six, &[1, 2, 3].map(|id| (id, Absent))), 0);
    assert_eq!(settle(&mut six, &[]), 0);
    settle(&mut six, &[(2, Absent)]);
    assert_eq!(counts(&six), [0, 6, 0]);
}

#[test]
fn a_busy_pipeline_gets_a_node_of_its_own_and_small_differences_move_nothing() {
    let mut seven = pipelines(&[0; 7]);
    settle(&mut seven, &ALL);
    seven[1].load = 20;
    assert_eq!(settle(&mut seven, &ALL), 0);
    seven[1].load = 100;
    settle(&mut seven, &ALL);
    assert_eq!(
        (seven[1].node, counts(&seven)),
        (Some(NodeId(2)), [3, 1, 3])
    );
}

#[test]
fn pipelines_that_share_a_target_stay_together_also_through_a_third() {
    let mut six = pipelines(&[0; 6]);
    settle(&mut six, &ALL);
    six[1].targets.extend(["t0".to_owned(), "t2".to_owned()]);
    for nodes in [&ALL[..], &ALL[..2], &ALL[1..], &ALL[..]] {
        settle(&mut six, nodes);
        let together = six.iter().map(|pipeline| pipeline.node == six[0].node);
        assert_eq!(
            Vec::from_iter(together),
            [true, true, true, false, false, false]
        );
    }
}

#[test]
fn a_pipeline_runs_on_a_metadata_node_only_if_no_compute_node_can_run_it() {
    let mut three = pipelines(&[0; 3]);
    three[0].unsuitable = [NodeId(4), NodeId(5)].into();
    three[1].unsuitable = [NodeId(4)].into();
    let mut placed = |nodes: &[(u64, Availability)]| {
        settle(&mut three, nodes);
        Vec::from_iter(three.iter().map(|pipeline| pipeline.node.unwrap().0))
    };
    assert_eq!(placed(&[(1, Available)]), [1, 1, 1]);
    assert_eq!(
        placed(&[(1, Available), (4, Available), (5, Available)]),
        [1, 5, 4]
    );
    assert_eq!(
        placed(&[(1, Available), (4, Available), (5, Absent)]),
        [1, 1, 4]
    );
    assert_eq!(placed(&[(1, Absent), (4, Absent)]), [1, 1, 1]);
}
