//! Events that were late, duplicates, tie losers or rejected (interface document: the result of a batch).
//!
//! Each event counts once: a copy of another event of the batch is a duplicate; of the rest, one below the
//! key's state is late, one equal to it a duplicate. Ties count by instant: all different contents but one,
//! the stored one included. A tie that the source's order decides has no loser, unless a delete is taken for an old
//! image.

use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Code, Counters};

use crate::group::instants::is_upsert;
use crate::resolve::removals::TiedDeletes;
use crate::resolve::state::State;
use crate::resolve::ties::StoredTies;
use crate::sequences::{NONE, handle, position};
use crate::{Grouped, MergeMode, MergeRules, Stored, StoredRef};

/// The counts, and the events that are not taken.
#[derive(Debug, Default)]
pub(crate) struct Counted {
    pub(crate) counters: Counters,
    pub(crate) tie_example: Option<u32>,
    pub(crate) rejects: Vec<(u32, Code)>,
}

/// Everything that counting looks at.
pub(crate) struct Counter<'a> {
    pub(crate) rules: &'a MergeRules,
    pub(crate) grouped: &'a Grouped,
    pub(crate) stored: &'a Stored<'a>,
    pub(crate) state: &'a State,
    pub(crate) ties: &'a StoredTies,
    pub(crate) removals: &'a TiedDeletes,
    pub(crate) horizon: Option<&'a SequenceBytes>,
}

impl Counter<'_> {
    pub(crate) fn count(&self) -> Counted {
        let mut counted = Counted::default();
        self.count_instants(&mut counted);
        for (group, own) in self.stored.refs.iter().enumerate() {
            match *own {
                StoredRef::Absent => {
                    self.reject(&mut counted, group);
                    self.count_late(
                        &mut counted,
                        group,
                        *own,
                        self.state.truncates(group).before,
                    );
                }
                StoredRef::Unread | StoredRef::Floored(_) => {}
                StoredRef::Newer | StoredRef::Raised => self.count_older(&mut counted, group),
                StoredRef::Row(row) => self.count_row(&mut counted, group, row),
                StoredRef::Tombstone(row) => self.count_tombstone(&mut counted, group, row),
            }
        }
        let old_images = &self.removals.old_images;
        counted.counters.ties += old_images.len() as u64;
        counted.tie_example = counted.tie_example.or_else(|| old_images.first().copied());
        counted.rejects.sort_unstable();
        counted.counters.quarantined = counted.rejects.len() as u64;
        counted
    }

    fn is_rejected(&self, own: StoredRef, event: u32) -> bool {
        self.horizon.is_some_and(|horizon| {
            own == StoredRef::Absent
                && is_upsert(self.rules, &self.grouped.events, event)
                && self.state.pool.compare_bytes(event, horizon).is_le()
        })
    }

    fn count_instants(&self, counted: &mut Counted) {
        let with_deletes = self.rules.takes_deletes();
        for instant in &self.grouped.instants.list {
            let own = self.stored.refs.get(position(instant.group));
            let unknown = own.is_some_and(|own| *own == StoredRef::Absent);
            let below = self
                .horizon
                .is_some_and(|horizon| self.state.pool.compare_bytes(instant.row, horizon).is_le());
            let rejected = unknown && below;
            counted.counters.duplicates += instant.duplicates(!rejected);
            let mut events = self.grouped.rows(position(instant.group)).iter();
            let is_revised = !self.grouped.revisions.is_empty()
                && events.any(|event| {
                    self.grouped.revisions.contains(event)
                        && self.state.pool.is_equal(*event, instant.row)
                });
            let ties = if rejected || is_revised {
                0
            } else if !self.rules.ties.is_ordered() {
                instant.ties(with_deletes)
            } else if self.rules.ties.checks.is_truncated {
                instant.doubtful_ties()
            } else {
                0
            };
            if ties > 0 {
                counted.counters.ties += ties;
                counted.tie_example.get_or_insert(instant.group);
            }
        }
    }

    fn reject(&self, counted: &mut Counted, group: usize) {
        if self.horizon.is_none() {
            return;
        }
        let rows = self.grouped.rows(group).iter().copied();
        let rejected = rows.filter(|event| self.is_rejected(StoredRef::Absent, *event));
        counted
            .rejects
            .extend(rejected.map(|event| (event, Code::LateBeyondRetention)));
    }

    /// Whether an event can compete with others of its key.
    fn counts(&self, event: u32) -> bool {
        (self.rules.takes_deletes() || is_upsert(self.rules, &self.grouped.events, event))
            && !self.grouped.revisions.contains(&event)
    }

    fn count_late(&self, counted: &mut Counted, group: usize, own: StoredRef, state: u32) {
        if state == NONE || self.rules.mode == MergeMode::Once {
            return;
        }
        for event in self.grouped.rows(group) {
            let late = self.counts(*event)
                && !self.grouped.instants.is_copy(*event)
                && !self.is_rejected(own, *event)
                && self.state.pool.is_below(*event, state);
            counted.counters.late += u64::from(late);
        }
    }

    /// All events of the key are late.
    fn count_older(&self, counted: &mut Counted, group: usize) {
        let events = self.grouped.rows(group).iter().copied();
        let late = events
            .filter(|event| self.counts(*event) && !self.grouped.instants.is_copy(*event))
            .count();
        counted.counters.late += late as u64;
    }

    fn count_row(&self, counted: &mut Counted, group: usize, row: u32) {
        let pool = &self.state.pool;
        let upsert = self.state.rows.sequence(row);
        let deletes = self.state.rows.deletes(row);
        let top = pool.greater(upsert, deletes.last().unwrap_or(NONE));
        let own = StoredRef::Row(row);
        self.count_late(
            counted,
            group,
            own,
            pool.greater(top, self.state.truncates(group).before),
        );
        if pool.is_below(top, self.state.truncates(group).before) {
            return;
        }
        let is_upsert_on_top = pool.is_equal(top, upsert);
        let delete_on_top = !is_upsert_on_top || pool.is_equal(self.state.rows.floor(row), top);
        self.count_meeting(counted, group, top, |event, is_upsert| match is_upsert {
            true => is_upsert_on_top && self.ties.is_stored(self.grouped, self.state, event, row),
            false => delete_on_top,
        });
    }

    fn count_tombstone(&self, counted: &mut Counted, group: usize, row: u32) {
        let pool = &self.state.pool;
        let top = self.state.tombstones.sequence(row);
        let own = StoredRef::Tombstone(row);
        self.count_late(
            counted,
            group,
            own,
            pool.greater(top, self.state.truncates(group).before),
        );
        if !pool.is_below(top, self.state.truncates(group).before) {
            self.count_meeting(counted, group, top, |_, is_upsert| !is_upsert);
        }
    }

    /// Events at the sequence of the stored state: equal to it, or one more content in its tie.
    fn count_meeting(
        &self,
        counted: &mut Counted,
        group: usize,
        top: u32,
        is_stored: impl Fn(u32, bool) -> bool,
    ) {
        let (mut met, mut has_upsert, mut duplicates) = (0, false, 0);
        let mut has_other_upsert = false;
        for event in self.grouped.rows(group) {
            let meets = self.counts(*event)
                && !self.grouped.instants.is_copy(*event)
                && self.state.pool.is_equal(*event, top);
            if meets {
                met += 1;
                let is_upsert = is_upsert(self.rules, &self.grouped.events, *event);
                has_upsert |= is_upsert;
                let is_duplicate = is_stored(*event, is_upsert);
                duplicates += u64::from(is_duplicate);
                has_other_upsert |= is_upsert && !is_duplicate;
            }
        }
        if met == 0 {
            return;
        }
        counted.counters.duplicates += duplicates;
        let ties = &self.rules.ties;
        let is_doubtful = ties.checks.is_truncated && has_other_upsert;
        if (ties.stored_wins() || is_doubtful) && met > duplicates {
            counted.counters.ties += met - duplicates;
            counted.tie_example.get_or_insert_with(|| handle(group));
        }
        if self.rules.mode == MergeMode::Once || ties.removes() || (ties.later_wins && has_upsert) {
            return;
        }
        // The instant's own ties were counted: all contents but one. The stored content joins them, and
        // contents that it holds already are no losers of this batch.
        if duplicates == 0 {
            counted.counters.ties += 1;
            counted.tie_example.get_or_insert_with(|| handle(group));
        } else {
            counted.counters.ties = counted.counters.ties.saturating_sub(duplicates - 1);
        }
    }
}
