//! Delays the return of a coordinator whose links keep failing, so that its work does not move back and forth.

use std::collections::BTreeMap;

use crate::metadata::NodeId;

/// Healthy rounds that a coordinator needs after its second loss of work. They double with each further one.
const ROUNDS_MIN: u32 = 16;
const ROUNDS_MAX: u32 = 256;
/// Healthy rounds after which earlier faults no longer count.
const FORGOTTEN_ROUNDS: u32 = 2 * ROUNDS_MAX;

/// The coordinators that have recently lost their work because of their links.
#[derive(Debug, Default)]
pub(super) struct Probations(BTreeMap<NodeId, Probation>);

#[derive(Debug, Default)]
struct Probation {
    required_rounds: u32,
    healthy_rounds: u32,
}

impl Probations {
    pub(super) fn note_relieved(&mut self, node: NodeId) {
        let extend = |probation: &mut Probation| {
            probation.required_rounds =
                (2 * probation.required_rounds).clamp(ROUNDS_MIN, ROUNDS_MAX);
            probation.healthy_rounds = 0;
        };
        self.0.entry(node).and_modify(extend).or_default();
    }

    pub(super) fn end_round(&mut self, is_healthy: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, probation| {
            probation.healthy_rounds = if is_healthy(*node) {
                probation.healthy_rounds + 1
            } else {
                0
            };
            probation.healthy_rounds < FORGOTTEN_ROUNDS
        });
    }

    pub(super) fn has_passed(&self, node: NodeId) -> bool {
        self.0
            .get(&node)
            .is_none_or(|probation| probation.healthy_rounds >= probation.required_rounds)
    }
}
