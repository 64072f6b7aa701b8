//! Folds the stored records and the events of one key into versions.

use arrow::array::ArrayRef;
use tidegate_change::history::NEVER_PURGED;
use tidegate_change::sequence::SequenceBytes;

use super::image::Image;
use super::record::{Bound, KeyState, Slot, Span};
use super::versions::VersionDiff;
use super::{Event, HistoryRules, Record, Sink, Step};
use crate::{Error, Result};

/// Everything that is known about one sequence of the key.
#[derive(Debug)]
struct Instant {
    at: Bound,
    stored: Option<(Step, Record)>,
    deletes: bool,
    /// Whether a delete of the batch has removed the stored upsert.
    is_removed: bool,
    /// The join of the upserts that author all leaves; once the instant is complete, the state after it.
    image: Option<Image>,
    /// The join of the other upserts.
    partial: Option<Image>,
    /// Whether the instant has content that a different event would tie with.
    is_taken: bool,
    /// An upsert whose values replace those of the stored record (R-K6).
    revision: Option<Image>,
    /// The values that the last upsert of the batch has replaced at this sequence.
    replaced: Option<Image>,
    /// The leaves in which an unproven old image differs from the upserts (R-T8).
    doubted: Vec<usize>,
}

/// The history of one key, fed in ascending sequence order; a stored record comes before the events of its sequence.
#[derive(Debug)]
pub struct Timeline<'a> {
    rules: &'a HistoryRules,
    key: u32,
    truncates: &'a [Bound],
    state: KeyState,
    /// The sequence of the head before the batch.
    head: Option<SequenceBytes>,
    /// The instant that may still get events.
    open: Option<Instant>,
    /// The instant before it, which waits for its successor to determine whether its version ends.
    previous: Option<Instant>,
    /// The start of the version of `previous`.
    start: Option<Bound>,
    diff: VersionDiff,
}

impl<'a> Timeline<'a> {
    /// Starts the timeline of the key in this row of the key columns.
    #[must_use]
    pub fn new(
        rules: &'a HistoryRules,
        keys: &[ArrayRef],
        key: u32,
        head: Option<&Record>,
    ) -> Self {
        let state = head.and_then(Record::key_state).cloned();
        Self {
            rules,
            key,
            truncates: rules.truncates(keys, key as usize),
            state: state.unwrap_or_else(|| KeyState {
                slots: 0,
                floor: rules.merge.rejecting_horizon().cloned(),
                arrived_ms: rules.merge.context.now_ms,
            }),
            head: head.map(|head| head.sequence().clone()),
            open: None,
            previous: None,
            start: None,
            diff: VersionDiff::new(key),
        }
    }

    /// Adds a stored record.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn push_stored(&mut self, step: Step, record: Record, sink: &mut Sink) -> Result<()> {
        self.complete(sink)?;
        self.open = Some(Instant {
            at: record.at.clone(),
            deletes: record.deletes,
            is_removed: false,
            is_taken: !self.rules.merge.ties.later_wins,
            stored: Some((step, record)),
            image: None,
            partial: None,
            revision: None,
            replaced: None,
            doubted: Vec::new(),
        });
        Ok(())
    }

    /// Adds an event. Returns false if it is rejected as late beyond retention (R-G4).
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn push_event(&mut self, event: Event, sink: &mut Sink) -> Result<bool> {
        let rules = self.rules;
        if rules.merge.rejecting_horizon().is_some()
            && Some(event.sequence()) <= self.state.floor.as_ref()
        {
            return Ok(event.image.is_none());
        }
        if self
            .open
            .as_ref()
            .is_some_and(|open| open.at.sequence != event.at.sequence)
        {
            self.complete(sink)?;
        }
        if event.is_loaded && self.open.as_ref().is_some_and(|open| open.stored.is_some()) {
            sink.counters.duplicates += 1;
            return Ok(true);
        }
        let order = Some(event.sequence()).cmp(&self.head.as_ref());
        if event.image.is_some() {
            self.state.arrived_ms = NEVER_PURGED;
        } else if order.is_gt() {
            self.state.arrived_ms = self.state.arrived_ms.max(rules.merge.context.now_ms);
        }
        let time = event.at.time;
        let open = self.open.get_or_insert(Instant {
            at: event.at,
            stored: None,
            deletes: false,
            is_removed: false,
            image: None,
            partial: None,
            is_taken: false,
            revision: None,
            replaced: None,
            doubted: Vec::new(),
        });
        open.at.time = open.at.time.into_iter().chain(time).min();
        let ties = &rules.merge.ties;
        let mut is_tie = false;
        if event.is_revision {
            open.revision.clone_from(&event.image);
        } else {
            let is_duplicate = event.is_copy || open.has_stored(rules, event.image.as_ref())?;
            sink.counters.duplicates += u64::from(is_duplicate);
            sink.counters.late += u64::from(!is_duplicate && order.is_lt());
            // Where the batch wins, an event that equals the stored one still competes within it.
            let competes = !is_duplicate || (ties.later_wins && !event.is_copy);
            let is_second = open.stored.is_some() || open.image.is_some() || open.deletes;
            let is_doubtful = ties.checks.is_truncated && event.image.is_some() && is_second;
            is_tie = match ties.is_ordered() {
                true => {
                    (is_doubtful || (ties.stored_wins() && open.stored.is_some())) && !is_duplicate
                }
                false => competes && std::mem::replace(&mut open.is_taken, true),
            };
        }
        match event.image {
            None => {
                let previous = self
                    .previous
                    .as_ref()
                    .and_then(|previous| previous.image.as_ref());
                is_tie |= open.delete(rules, (event.deleted.as_ref(), previous), sink)?;
            }
            Some(image) if ties.is_ordered() => {
                if ties.checks.judges_deletes {
                    open.replaced = open.image.as_ref().or_else(|| open.stored_image()).cloned();
                    open.doubted.clear();
                }
                open.image = Some(image.after(rules, open.image.take())?);
            }
            Some(image) if image.inherited.is_empty() => join(rules, &mut open.image, Some(image))?,
            partial => join(rules, &mut open.partial, partial)?,
        }
        if is_tie {
            sink.counters.ties += 1;
            sink.tie_example.get_or_insert(self.key);
        }
        Ok(true)
    }

    /// Ends the timeline, after the stored head and all events were added.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn finish(mut self, sink: &mut Sink) -> Result<()> {
        self.complete(sink)?;
        if let Some(last) = self.previous.take() {
            let end = self.truncate_after(&last.at.sequence).cloned();
            let span = self.start.take().map(|start| Span { start, end });
            self.emit(last, span, Some(Slot::Head(self.state.clone())), sink)?;
        }
        self.diff.finish(sink);
        Ok(())
    }

    /// Completes the open instant, which decides what becomes of the previous one.
    fn complete(&mut self, sink: &mut Sink) -> Result<()> {
        let Some(mut next) = self.open.take() else {
            return Ok(());
        };
        next.settle(self.rules)?;
        let ties = &self.rules.merge.ties;
        let doubted = next.doubted.drain(..).map(|leaf| ties.column_of(leaf));
        sink.old_images.doubted_columns.extend(doubted);
        let stored = next.stored.as_ref();
        let previous = self.previous.take();
        let (end, start) = match stored.filter(|(step, _)| step.follows_gap) {
            Some((step, _)) => (
                previous.as_ref().and_then(Instant::stored_end),
                step.start.clone(),
            ),
            None => {
                let end = self.link(previous.as_ref(), &mut next)?;
                (end, next.image.is_some().then(|| next.at.clone()))
            }
        };
        if let Some(previous) = previous {
            let span = end.and_then(|end| {
                Some(Span {
                    start: self.start.take()?,
                    end: Some(end),
                })
            });
            let slot = self.slot_of(&previous, span.is_some())?;
            self.emit(previous, span, slot, sink)?;
        }
        self.start = self.start.take().or(start);
        self.previous = Some(next);
        Ok(())
    }

    fn truncate_after(&self, sequence: &SequenceBytes) -> Option<&'a Bound> {
        let all = self.truncates;
        all.get(all.partition_point(|own| own.sequence <= *sequence))
    }

    /// Lets an instant inherit from its predecessor (R-H11). Returns the end of the predecessor's version, if it ends.
    fn link(&self, previous: Option<&Instant>, next: &mut Instant) -> Result<Option<Bound>> {
        let rules = self.rules;
        let truncate = previous.and_then(|own| self.truncate_after(&own.at.sequence));
        let truncate = truncate.filter(|truncate| truncate.sequence <= next.at.sequence);
        let before = previous.and_then(|own| own.image.as_ref());
        if let Some(image) = &mut next.image {
            image.inherit(
                rules,
                before.filter(|_| !next.deletes && truncate.is_none()),
            );
        }
        let Some(before) = before else {
            return Ok(None);
        };
        if let Some(truncate) = truncate.filter(|own| own.sequence < next.at.sequence) {
            return Ok(Some(truncate.clone()));
        }
        // A delete in the same instant leaves no observable gap (R-H9).
        if let Some(image) = &mut next.image {
            if image
                .compare(before, rules.tracked.iter().copied())?
                .is_eq()
            {
                return Ok(None);
            }
            image.forget_seeded(rules);
        }
        Ok(Some(next.at.clone()))
    }

    /// The slot of a record that is not the head; None if it need not be stored.
    fn slot_of(&mut self, instant: &Instant, is_visible: bool) -> Result<Option<Slot>> {
        if let Some((_, stored)) = &instant.stored
            && stored.key_state().is_none()
        {
            return Ok(Some(stored.slot.clone()));
        }
        if !is_visible && !self.rules.takes_late_events {
            return Ok(None);
        }
        let number = self.state.slots.checked_add(1);
        let number =
            number.ok_or_else(|| Error::internal("a key has more than 2^31 history records"))?;
        self.state.slots = number;
        let is_ordered = Some(&instant.at.sequence) >= self.head.as_ref();
        Ok(Some(Slot::Older { number, is_ordered }))
    }

    fn emit(
        &mut self,
        instant: Instant,
        span: Option<Span>,
        slot: Option<Slot>,
        sink: &mut Sink,
    ) -> Result<()> {
        let rules = self.rules;
        let Instant {
            at,
            deletes,
            image,
            stored,
            ..
        } = instant;
        let record = slot.map(|slot| Record {
            at,
            deletes,
            image,
            span,
            slot,
        });
        let is_unchanged = match (&stored, &record) {
            (Some((_, old)), Some(new)) => old.equals(rules, new)?,
            _ => false,
        };
        if let Some((step, old)) = stored {
            if step.place.is_visible && !is_unchanged {
                sink.dead.push(step.place);
            }
            self.diff.push_old(old, step.start);
        }
        self.diff
            .push_new(rules, record.as_ref(), self.start.as_ref(), sink)?;
        if let Some(record) = record.filter(|_| !is_unchanged) {
            sink.write(rules, self.key, record);
        }
        Ok(())
    }
}

impl Instant {
    fn stored_image(&self) -> Option<&Image> {
        let (_, record) = self.stored.as_ref().filter(|_| !self.is_removed)?;
        record.image.as_ref()
    }

    /// Adds a delete, which removes the upserts before it unless it is their old image (R-T8). Returns whether it is.
    /// `previous` is the state before this instant.
    fn delete(
        &mut self,
        rules: &HistoryRules,
        (values, previous): (Option<&Image>, Option<&Image>),
        sink: &mut Sink,
    ) -> Result<bool> {
        let ties = &rules.merge.ties;
        self.deletes = true;
        let Some(values) = values else {
            self.is_removed |= ties.later_wins;
            return Ok(false);
        };
        if ties.stored_wins() && self.stored_image().is_some() {
            return Ok(false);
        }
        // Without an order, the deletes of a batch apply before its upserts.
        let earlier = self.image.as_ref().filter(|_| ties.is_ordered());
        let differing = values.differing_from(rules, [earlier, self.stored_image()])?;
        if !differing.is_empty() {
            let mut is_proven = false;
            for state in self.replaced.iter().chain(previous) {
                is_proven |= values.is_old_image_of(rules, state)?;
            }
            sink.old_images.is_proven |= is_proven;
            self.doubted
                .extend(differing.into_iter().filter(|_| !is_proven));
            return Ok(true);
        }
        self.doubted.clear();
        self.is_removed = true;
        self.image.take_if(|_| ties.is_ordered());
        Ok(false)
    }

    /// Joins the upserts of the batch with the stored one.
    fn settle(&mut self, rules: &HistoryRules) -> Result<()> {
        let ties = &rules.merge.ties;
        let mut known = self.stored_image().cloned();
        if let Some((known, revision)) = known.as_mut().zip(self.revision.take()) {
            known.yield_to(rules, &revision);
        }
        if ties.stored_wins() {
            let is_deleted = self.stored.as_ref().is_some_and(|(_, own)| own.deletes);
            self.image.take_if(|_| is_deleted);
            if let Some((own, known)) = self.image.as_mut().zip(known.as_ref()) {
                own.yield_to(rules, known);
            }
        } else if ties.later_wins
            && let Some(known) = &mut known
        {
            join(rules, &mut self.image, self.partial.take())?;
            if let Some(later) = &self.image {
                known.yield_to(rules, later);
            }
        }
        join(rules, &mut self.image, known)?;
        join(rules, &mut self.image, self.partial.take())
    }

    fn stored_end(&self) -> Option<Bound> {
        self.stored.as_ref()?.1.span.as_ref()?.end.clone()
    }

    /// Whether the stored record already contains an upsert, or a delete (R-H14).
    fn has_stored(&self, rules: &HistoryRules, upsert: Option<&Image>) -> Result<bool> {
        let Some((_, stored)) = &self.stored else {
            return Ok(false);
        };
        match (upsert, &stored.image) {
            (None, _) => Ok(stored.deletes),
            (Some(upsert), Some(image)) => image.contains(rules, upsert),
            (Some(_), None) => Ok(false),
        }
    }
}

fn join(rules: &HistoryRules, into: &mut Option<Image>, other: Option<Image>) -> Result<()> {
    *into = match (into.take(), other) {
        (Some(own), Some(other)) => Some(own.join(rules, other)?),
        (own, other) => own.or(other),
    };
    Ok(())
}
