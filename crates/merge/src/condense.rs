//! Events of a key that are too many for one merge, taken in pieces.
//!
//! A piece holds whole instants, or events of one instant that arrived consecutively.
//! Most of its events are below what others of the piece say and can matter
//! to nothing but the counts: those are counted here against the stored state, and the rest, the
//! [`Condensed::survivors`], join what other pieces leave. That the state is a join of its events makes
//! the merge of all survivors equal to the merge of all events.

use tidegate_change::{Code, Counters};

use crate::group::instants::is_upsert;
use crate::resolve::count::Counter;
use crate::resolve::removals::RemovalSearch;
use crate::resolve::state::State;
use crate::resolve::ties::StoredTies;
use crate::sequences::NONE;
use crate::{ArrivalOf, Grouped, MergeMode, MergeRules, Result, Stored};

/// What a piece of events comes to.
#[derive(Clone, Debug)]
pub struct Condensed {
    /// Rows of the events that supply the state of their keys, ascending.
    pub survivors: Vec<u32>,
    /// late, duplicates, ties and quarantined of the piece; the rest is zero.
    pub counters: Counters,
    /// A group in which a tie was met (R-T5).
    pub tie_example: Option<u32>,
    /// Events that are not taken: row of the events and why (R-G4), by row.
    pub rejects: Vec<(u32, Code)>,
}

/// Counts the events of a piece and finds those that the state of their keys needs.
///
/// `stored` is the state before the batch; rows must have been read for all groups. The merge of the
/// survivors of all pieces counts none of their events again: its late, duplicates, ties, quarantined and
/// rejects are to be replaced by the sums of these.
///
/// # Errors
/// `INTERNAL` when the stored parts disagree with the layout.
pub fn condense(
    rules: &MergeRules,
    (grouped, arrival): (&Grouped, ArrivalOf<'_>),
    stored: &Stored<'_>,
) -> Result<Condensed> {
    let keys = (grouped.key_columns(), grouped.len());
    let state = State::new(rules, &grouped.events, keys, stored)?;
    let ties = StoredTies::find(rules, grouped, stored, &state)?;
    let search = RemovalSearch {
        rules,
        grouped,
        stored,
        state: &state,
    };
    let counted = Counter {
        removals: &search.run()?,
        rules,
        grouped,
        stored,
        state: &state,
        ties: &ties,
        horizon: rules.rejecting_horizon(),
    }
    .count();
    Ok(Condensed {
        survivors: survivors(rules, grouped, arrival),
        counters: counted.counters,
        tie_example: counted.tie_example,
        rejects: counted.rejects,
    })
}

fn survivors(rules: &MergeRules, grouped: &Grouped, arrival: ArrivalOf<'_>) -> Vec<u32> {
    let reduced = &grouped.reduced;
    let mut rows = Vec::new();
    for group in 0..grouped.len() {
        rows.extend(reduced.upsert.get(group));
        rows.extend(reduced.delete.get(group));
        rows.extend((0..rules.leaves.len()).map(|leaf| reduced.leaf_row(group, leaf)));
        keep_undecided(grouped, group, &mut rows);
        if rules.ties.removes() {
            keep_around_deletes(rules, (grouped, arrival), group, &mut rows);
        } else if rules.mode == MergeMode::Flagged {
            // Every delete is a floor of its own (R-L0).
            let own = grouped.rows(group).iter().copied();
            rows.extend(own.filter(|row| {
                !is_upsert(rules, &grouped.events, *row) && !grouped.instants.is_copy(*row)
            }));
        }
    }
    rows.retain(|row| *row != NONE);
    rows.sort_unstable();
    rows.dedup();
    rows
}

/// Adds two different upserts of the last instant whose order is unknown, so that the final merge finds that tie too.
fn keep_undecided(grouped: &Grouped, group: usize, kept: &mut Vec<u32>) {
    let mut instants = grouped.instants.of_group(group).iter();
    let Some(undecided) = instants.rfind(|instant| instant.is_undecided) else {
        return;
    };
    let instant = grouped
        .instants_of(group)
        .rfind(|events| events[0] == undecided.row);
    let events = instant.into_iter().flatten().rev();
    kept.extend(
        events
            .filter(|event| !grouped.instants.is_copy(**event))
            .take(2),
    );
}

/// Adds the events on which the effect of tied deletes depends (R-T8): the deletes, the last author of each leaf between
/// two of them, and the upserts that make a delete late, in this piece or in a lower one.
fn keep_around_deletes(
    rules: &MergeRules,
    (grouped, arrival): (&Grouped, ArrivalOf<'_>),
    group: usize,
    kept: &mut Vec<u32>,
) {
    let is_upsert = |event: &u32| is_upsert(rules, &grouped.events, *event);
    let upserts = grouped.event_rows(group).filter(is_upsert);
    kept.extend(upserts.min_by_key(|event| arrival(*event)));
    // The leaves that no upsert has set since the next delete; None until there is such an upsert.
    let mut unset: Option<Vec<usize>> = None;
    for instant in grouped.instants_of(group).rev() {
        for event in instant.iter().rev().copied() {
            if !is_upsert(&event) {
                kept.extend([event, grouped.late_deletes.newer_upsert(event)]);
                unset = None;
                continue;
            }
            let before = unset.as_ref().map(Vec::len);
            let leaves = unset.get_or_insert_with(|| (0..rules.leaves.len()).collect());
            leaves.retain(|leaf| !grouped.leaves.authors(*leaf, event));
            kept.extend((before != Some(leaves.len())).then_some(event));
        }
        if rules.mode == MergeMode::Last && !instant.iter().all(is_upsert) {
            return;
        }
    }
}
