//! Distinct keys of a batch and the reduced state of each.
//!
//! [`order`] sorts the events by (key, sequence), [`instants`] finds the ties, [`reduce`] names the
//! events that supply each key's state. Values are only looked at where events tie.

pub(crate) mod authored;
pub(crate) mod instants;
pub(crate) mod key_order;
mod late_deletes;
pub(crate) mod order;
pub(crate) mod reduce;

use std::collections::HashSet;

use arrow::array::{ArrayRef, UInt32Array};
use tidegate_change::sequence::SequenceBytes;

use crate::resolve::state::schema_number;
use crate::sequences::{NONE, Pool, handle, position};
use crate::{
    ArrivalOf, Error, Events, FileBounds, MergeMode, MergeRules, Result, RowHead, Spared,
    StoredRef, arrival_by_row,
};

use authored::EventLeaves;
use instants::{Instants, bound};
use late_deletes::LateDeletes;
use order::Order;
use reduce::{Reduced, Reducer};

/// The distinct keys of a batch in key order, each with its events and their join.
#[derive(Debug)]
pub struct Grouped {
    pub(crate) events: Events,
    pub(crate) leaves: EventLeaves,
    pub(crate) instants: Instants,
    pub(crate) late_deletes: LateDeletes,
    pub(crate) reduced: Reduced,
    pub(crate) keys: Vec<ArrayRef>,
    /// The events that revise carried values (R-K6).
    pub(crate) revisions: HashSet<u32>,
    /// By event: whether it is a row of a full load. Empty unless the batch has one beside its changes.
    loaded: Vec<bool>,
    order: Order,
    pool: Pool,
}

impl Grouped {
    /// Number of distinct keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.order.starts.len().saturating_sub(1)
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Distinct keys in key column order, one row per group.
    #[must_use]
    pub fn key_columns(&self) -> &[ArrayRef] {
        &self.keys
    }

    fn truncates<'a>(
        &self,
        rules: &'a MergeRules,
        group: usize,
    ) -> impl Iterator<Item = &'a SequenceBytes> + use<'a> {
        rules.truncates(rules.truncated_source(&self.keys, group))
    }

    /// The events that were grouped.
    #[must_use]
    pub fn events(&self) -> &Events {
        &self.events
    }

    /// The events of a group, by sequence and then in the order in which they apply.
    pub fn event_rows(&self, group: usize) -> impl Iterator<Item = u32> + '_ {
        self.rows(group).iter().copied()
    }

    pub(crate) fn rows(&self, group: usize) -> &[u32] {
        let start = bound(self.order.starts.get(group));
        let end = bound(self.order.starts.get(group + 1));
        self.order.rows.get(start..end).unwrap_or_default()
    }

    /// Whether an event is a row of a full load, which loses its ties with stored events (R-T7).
    pub(crate) fn is_loaded(&self, event: u32) -> bool {
        self.loaded.get(position(event)) == Some(&true)
    }

    /// Whether a delete of the group may be an old image, which only the row that its upsert replaces can prove (R-T8).
    fn may_have_old_image(&self, rules: &MergeRules, group: usize) -> bool {
        let mut instants = self.instants.of_group(group).iter();
        rules.ties.checks.judges_deletes && instants.any(instants::Instant::is_mixed)
    }

    /// The events of a group, divided by sequence.
    pub(crate) fn instants_of(&self, group: usize) -> impl DoubleEndedIterator<Item = &[u32]> {
        self.rows(group).chunk_by(|a, b| self.pool.is_equal(*a, *b))
    }

    /// The greatest sequence of all events (R-W1).
    ///
    /// # Errors
    /// `INTERNAL` when a sequence cannot be encoded.
    pub fn max_sequence(&self, rules: &MergeRules) -> Result<Option<SequenceBytes>> {
        let greatest = self
            .order
            .rows
            .iter()
            .fold(NONE, |best, row| self.pool.greater(best, *row));
        self.pool.bytes(&rules.encoder, greatest)
    }

    /// Whether the stored row of a group must be read, given what is known of its file.
    ///
    /// It need not when everything that the batch says of the key is newer than the file and leaves
    /// nothing of the stored row: neither a value nor hidden state, and no pre-image is wanted.
    #[must_use]
    pub fn needs_stored(&self, rules: &MergeRules, group: usize, bounds: &FileBounds) -> bool {
        let is_sparse = bounds.has_sparse_hidden;
        self.needs(rules, group, bounds.max_sequence.as_ref(), is_sparse)
    }

    /// Whether nothing but its floor matters of a stored row that [`Self::needs_stored`] asks for.
    #[must_use]
    pub fn needs_floor(&self, rules: &MergeRules, group: usize, bounds: &FileBounds) -> bool {
        bounds.has_sparse_hidden && !self.needs(rules, group, bounds.max_sequence.as_ref(), false)
    }

    fn needs(
        &self,
        rules: &MergeRules,
        group: usize,
        newest: Option<&SequenceBytes>,
        is_sparse: bool,
    ) -> bool {
        let Some(newest) = newest else {
            return true;
        };
        let Some(oldest) = self.rows(group).first() else {
            return true;
        };
        if self.pool.compare_bytes(*oldest, newest).is_le() || self.may_have_old_image(rules, group)
        {
            return true;
        }
        match rules.mode {
            MergeMode::First | MergeMode::Once => false,
            MergeMode::Flagged => true,
            MergeMode::Last if rules.feed => true,
            MergeMode::Last => {
                let truncates = || self.truncates(rules, group).any(|own| own > newest);
                let supplied = || self.reduced.supplies_all(group) || truncates();
                !self.deletes(group) && (is_sparse || !supplied())
            }
        }
    }

    /// Whether the head of the stored row may spare the rest of it ([`Self::spared`]): its file holds rows that are
    /// newer than some event of the group, or that have floors or leaves of their own, which says little of this one.
    #[must_use]
    pub fn asks_head(&self, rules: &MergeRules, group: usize) -> bool {
        rules.mode == MergeMode::Last
            && !rules.feed
            && !self.may_have_old_image(rules, group)
            && (self.deletes(group) || self.reduced.supplies_all(group))
    }

    /// What the head of a stored row tells without the rest of it: nothing of it outlives the events, or all of them are
    /// older and it stays; None where the two meet.
    #[must_use]
    pub fn spared(&self, rules: &MergeRules, group: usize, head: &RowHead) -> Option<Spared> {
        let told = |own, late| Some(Spared { own, late });
        if !self.needs(rules, group, Some(&head.sequence), false) {
            return told(StoredRef::Unread, 0);
        }
        let is_revised = self
            .rows(group)
            .iter()
            .any(|event| self.revisions.contains(event));
        if is_revised || self.truncates(rules, group).any(|own| *own > head.sequence) {
            return None;
        }
        let order = |event| self.pool.compare_bytes(event, &head.sequence);
        let delete = self.reduced.delete.get(group).copied().unwrap_or(NONE);
        if order(*self.rows(group).last()?).is_lt() {
            // Columns that came after the row have no value in it that could be newer.
            let is_known = |schema| schema_number(schema) >= rules.leaves.newest();
            let is_below = |floor| self.pool.compare_bytes(delete, floor).is_le();
            return match head.schema.is_none_or(is_known) {
                true if delete == NONE || head.floor.as_ref().is_some_and(is_below) => {
                    told(StoredRef::Newer, 0)
                }
                true => told(StoredRef::Raised, 0),
                false => None,
            };
        }
        let is_above = |event| event != NONE && order(event).is_gt();
        let is_replaced = || self.reduced.suppliers(group).all(is_above);
        let events = self.rows(group).iter().copied();
        if events.clone().any(|event| order(event).is_eq()) || !(is_above(delete) || is_replaced())
        {
            return None;
        }
        let older = events.take_while(|event| order(*event).is_lt());
        let late = older.filter(|event| !self.instants.is_copy(*event));
        told(StoredRef::Unread, late.count() as u64)
    }

    /// What becomes of a stored row that [`Self::needs_stored`] asks for where all events are older than every row of its
    /// file: the bounds tell as much as the row's head ([`Self::spared`]).
    #[must_use]
    pub fn outdated(
        &self,
        rules: &MergeRules,
        group: usize,
        bounds: &FileBounds,
    ) -> Option<StoredRef> {
        let least = bounds.min_sequence.as_ref()?;
        let newest = *self.rows(group).last()?;
        // Rows may lack columns that came later, and only the row itself says so.
        let is_told = !bounds.has_sparse_hidden && rules.leaves.newest() == 0;
        if !is_told || self.pool.compare_bytes(newest, least).is_ge() {
            return None;
        }
        let head = RowHead {
            sequence: least.clone(),
            schema: None,
            floor: None,
        };
        self.spared(rules, group, &head).map(|spared| spared.own)
    }

    fn deletes(&self, group: usize) -> bool {
        let delete = self.reduced.delete.get(group);
        delete.is_some_and(|row| *row != NONE)
    }

    /// What the events come to without some of them; `void` has one entry for each event.
    pub(crate) fn reduce_without(&self, rules: &MergeRules, void: &[bool]) -> Reduced {
        let reducer = Reducer {
            rules,
            events: &self.events,
            leaves: &self.leaves,
            pool: &self.pool,
            instants: &self.instants,
            void,
        };
        reducer.reduce(&self.order)
    }

    /// Groups of given keys that no event names.
    pub(crate) fn without_events(
        rules: &MergeRules,
        keys: Vec<ArrayRef>,
        groups: usize,
    ) -> Result<Self> {
        let events = Events {
            keys: keys.iter().map(|key| key.slice(0, 0)).collect(),
            sequence: arrow::array::new_empty_array(&rules.sequence_type),
            kinds: Vec::new(),
            payload: vec![crate::PayloadColumn::default(); rules.payload.len()],
            payload_rows: None,
        };
        Ok(Self {
            leaves: EventLeaves::new(rules, &events)?,
            instants: Instants::default(),
            late_deletes: LateDeletes::default(),
            revisions: HashSet::new(),
            loaded: Vec::new(),
            reduced: Reduced::empty(groups, rules.leaves.len()),
            order: Order {
                rows: Vec::new(),
                starts: vec![0; groups + 1],
            },
            pool: Pool::new(&rules.encoder, &[])?,
            keys,
            events,
        })
    }
}

/// Groups events whose rows are in the source's order.
///
/// # Errors
/// As [`group_by_arrival`].
pub fn group(rules: &MergeRules, events: Events) -> Result<Grouped> {
    group_by_arrival(rules, events, &arrival_by_row)
}

/// Groups events by key and reduces each group.
///
/// # Errors
/// `INTERNAL` when the events disagree with the layout.
pub fn group_by_arrival(
    rules: &MergeRules,
    events: Events,
    arrival: ArrivalOf<'_>,
) -> Result<Grouped> {
    events.check(rules)?;
    // Nested values are masked as a whole column, which slices would do for each other.
    let events = match rules.leaves.iter().any(|leaf| !leaf.steps.is_empty()) {
        true => events.with_own_payload()?,
        false => events,
    };
    let pool = Pool::new(&rules.encoder, std::slice::from_ref(&events.sequence))?;
    let leaves = EventLeaves::new(rules, &events)?;
    let mut order = order::order(&events, &pool)?;
    let instants = Instants::find(rules, (&events, arrival), &leaves, &pool, &mut order)?;
    let reducer = Reducer {
        rules,
        events: &events,
        leaves: &leaves,
        pool: &pool,
        instants: &instants,
        void: &[],
    };
    let reduced = reducer.reduce(&order);
    let groups = order.starts.len().saturating_sub(1);
    let firsts: Vec<u32> = order
        .starts
        .iter()
        .take(groups)
        .filter_map(|start| order.rows.get(position(*start)).copied())
        .collect();
    let firsts = UInt32Array::from(firsts);
    let keys = events
        .keys
        .iter()
        .map(|column| crate::values::take_or_share(column, &firsts))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| Error::internal("keys cannot be gathered").with_source(e))?;
    let all = (0..handle(events.len())).take_while(|_| rules.ties.checks.has_load);
    Ok(Grouped {
        loaded: all.map(|event| arrival(event).0 == 0).collect(),
        revisions: rules.revisions.among(rules, &events)?,
        late_deletes: LateDeletes::find(rules, &events, &pool, &order, arrival),
        leaves,
        instants,
        reduced,
        keys,
        order,
        pool,
        events,
    })
}
