//! `Turn`: which coordinator may commit to a table, and which ones wait for it.
//!
//! All turns form one queue, in the order of the log. A turn is granted when no earlier one shares a table with it, so
//! turns of several tables cannot deadlock. A turn ends with its epoch. While a table has turns, `Prepare` accepts only
//! the coordinator of the first. A table without turns accepts any, which spares a small batch two entries.
//!
//! A writer that waits for a job holds no turn, because the job needs one. It leaves a reservation in the queue instead.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::limits::TURNS_MAX;
use super::{Arrival, Epoch, JobNumber, Outcome, Refusal, State, TableId};

/// Identifies a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ticket {
    /// The coordinator.
    pub epoch: Epoch,
    /// Rises with every request of that coordinator.
    pub number: u64,
}

/// A coordinator's place in the queue of writers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Turn {
    /// Its identity.
    pub ticket: Ticket,
    /// The tables that it will write.
    pub tables: BTreeSet<TableId>,
    /// The job that it belongs to.
    pub job: Option<JobNumber>,
    /// Set for a reservation, which is never granted: the writers that arrived later wait until it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_at: Option<Arrival>,
}

/// A change to the queue. Repeating one has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TurnChange {
    /// Appends a turn.
    Request(Turn),
    /// Removes a turn, granted or not.
    Release(Ticket),
}

impl TurnChange {
    pub(super) fn apply(&self, state: &mut State) -> Result<Outcome, Refusal> {
        let mut turns: Vec<_> = state.turns_and_reservations().cloned().collect();
        match self {
            Self::Release(ticket) => turns.retain(|turn| turn.ticket != *ticket),
            Self::Request(requested) => {
                if !state.is_current(&requested.ticket.epoch) {
                    return Err(Refusal::EpochDead);
                }
                if turns.iter().all(|turn| turn.ticket != requested.ticket) {
                    turns.retain(|turn| !requested.supersedes(turn));
                    if turns.len() >= TURNS_MAX {
                        let what = "waiting writers".into();
                        return Err(Refusal::Limit { what });
                    }
                    turns.push(Arc::new(requested.clone()));
                }
            }
        }
        state.turns = turns;
        Ok(Outcome::Done)
    }
}

impl Turn {
    /// A coordinator requests a turn while it holds the local locks of the tables, so it has abandoned any earlier turn
    /// for one of them.
    fn supersedes(&self, other: &Self) -> bool {
        other.ticket.epoch == self.ticket.epoch
            && self.reserved_at.or(other.reserved_at).is_none()
            && other.ticket.number < self.ticket.number
            && !other.tables.is_disjoint(&self.tables)
    }
}

impl State {
    /// The turns of current epochs, oldest first.
    pub fn live_turns(&self) -> impl Iterator<Item = &Arc<Turn>> {
        self.turns_and_reservations()
            .filter(|turn| turn.reserved_at.is_none())
    }

    /// Whether a writer that arrived earlier has reserved the table.
    #[must_use]
    pub fn is_reserved_before(&self, table: &TableId, arrival: Arrival) -> bool {
        self.turns_and_reservations().any(|turn| {
            turn.reserved_at.is_some_and(|reserved| reserved < arrival)
                && turn.tables.contains(table)
        })
    }

    /// The whole queue of current epochs, oldest first.
    pub fn turns_and_reservations(&self) -> impl Iterator<Item = &Arc<Turn>> {
        self.turns
            .iter()
            .filter(|turn| self.is_current(&turn.ticket.epoch))
    }

    /// The turn with this ticket, unless it was released or its epoch is dead.
    #[must_use]
    pub fn turn(&self, ticket: Ticket) -> Option<&Arc<Turn>> {
        self.live_turns().find(|turn| turn.ticket == ticket)
    }

    /// The first turn for a table. Only its coordinator can commit to the table.
    #[must_use]
    pub fn first_turn(&self, table: &TableId) -> Option<&Arc<Turn>> {
        self.live_turns().find(|turn| turn.tables.contains(table))
    }

    /// The oldest turn that must end before this one is granted.
    #[must_use]
    pub fn turn_before(&self, turn: &Turn) -> Option<&Arc<Turn>> {
        self.live_turns()
            .take_while(|earlier| earlier.ticket != turn.ticket)
            .find(|earlier| !earlier.tables.is_disjoint(&turn.tables))
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::WriterId;

    use super::*;
    use crate::metadata::{Entry, Grant, NodeId, Role, apply};

    fn propose(state: &mut State, entry: &Entry) -> Outcome {
        apply(state, state.last_applied + 1, entry)
    }

    fn grant(state: &mut State, node: u64) -> Epoch {
        let grant = Grant {
            node: NodeId(node),
            role: Role::Coordinator,
        };
        match propose(state, &Entry::Grant(grant)) {
            Outcome::Granted(epoch) => epoch,
            other => panic!("{other:?}"),
        }
    }

    fn turn(epoch: Epoch, number: u64, tables: &str) -> Turn {
        Turn {
            ticket: Ticket { epoch, number },
            tables: tables.chars().map(|name| TableId(name.into())).collect(),
            job: None,
            reserved_at: None,
        }
    }

    fn request(state: &mut State, turn: &Turn) -> Outcome {
        propose(state, &Entry::Turn(TurnChange::Request(turn.clone())))
    }

    fn release(state: &mut State, turn: &Turn) {
        propose(state, &Entry::Turn(TurnChange::Release(turn.ticket)));
    }

    fn granted(state: &State) -> Vec<&Turn> {
        let turns = state.live_turns().map(Arc::as_ref);
        turns
            .filter(|turn| state.turn_before(turn).is_none())
            .collect()
    }

    #[test]
    fn turns_that_form_a_ring_of_tables_are_granted_in_order() {
        let mut state = State::new(WriterId(1));
        let ring = [(1, "ab"), (2, "bc"), (3, "ca")];
        let turns = ring.map(|(node, tables)| turn(grant(&mut state, node), 1, tables));
        let unrelated = turn(turns[0].ticket.epoch, 2, "d");
        for turn in turns.iter().chain([&unrelated]) {
            request(&mut state, turn);
        }
        for turn in &turns {
            assert_eq!(granted(&state), [turn, &unrelated]);
            release(&mut state, turn);
        }
    }

    #[test]
    fn a_turn_ends_with_its_epoch() {
        let mut state = State::new(WriterId(1));
        let first = turn(grant(&mut state, 1), 1, "a");
        let second = turn(grant(&mut state, 2), 1, "a");
        request(&mut state, &first);
        request(&mut state, &second);
        grant(&mut state, 1);
        assert_eq!(granted(&state), [&second]);
        let refused = request(&mut state, &first);
        assert_eq!(refused, Outcome::Refused(Refusal::EpochDead));
        release(&mut state, &second);
        assert!(state.turns.is_empty());
    }

    #[test]
    fn a_repeated_request_keeps_its_place_and_a_later_one_replaces_it() {
        let mut state = State::new(WriterId(1));
        let first = turn(grant(&mut state, 1), 1, "a");
        let second = turn(grant(&mut state, 2), 1, "a");
        for turn in [&first, &second, &first] {
            request(&mut state, turn);
        }
        assert_eq!(granted(&state), [&first]);
        request(&mut state, &turn(first.ticket.epoch, 2, "ab"));
        assert_eq!(granted(&state), [&second]);
        assert_eq!(state.turns.len(), 2);
    }
}
