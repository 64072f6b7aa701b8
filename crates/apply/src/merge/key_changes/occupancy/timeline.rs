//! Follows how many rows the source has under one key. Pure.
//!
//! A statement such as `UPDATE t SET id = id + 1` moves a row onto a key before it moves that key's row away. Ordered by
//! sequence, the second row's delete would remove the first. No transaction ends with two rows under a key, so a delete in
//! the transaction that doubled the key belongs to the displaced row.

use serde::{Deserialize, Serialize};
use tidegate_change::sequence::SequenceBytes;

/// Commit times this close may be of one transaction, because some producers report when they read or sent a change.
const NEAR_MICROS: u64 = 60_000_000;

/// What an event does to its key, in the order in which events of one sequence apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Truncate,
    Delete,
    /// The upsert half of a key change.
    Arrival,
    /// Any other upsert with all values.
    Upsert,
    /// Any other upsert with an unavailable value.
    Incomplete,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyEvent {
    pub sequence: SequenceBytes,
    pub step: Step,
    pub commit_time: Option<i64>,
    /// A digest of the values of an arrival or a delete, if it has any.
    pub values: Option<u64>,
}

/// What the table has of a key.
#[derive(Clone, Debug)]
pub(super) struct Head {
    pub sequence: SequenceBytes,
    pub has_row: bool,
    /// The commit time of the table's latest transaction, in milliseconds.
    pub latest_commit_ms: Option<i64>,
}

impl Head {
    /// Whether a late arrival belongs to the transaction of the stored delete, which may then have meant a displaced row.
    fn may_have_displaced(&self, events: &[KeyEvent]) -> bool {
        let mut earlier = events.iter().filter(|own| own.sequence <= self.sequence);
        let is_in_transaction = |last: &KeyEvent| {
            last.step == Step::Arrival
                && (last.commit_time).is_some_and(|time| Some(time / 1000) == self.latest_commit_ms)
        };
        !self.has_row && earlier.next_back().is_some_and(is_in_transaction)
    }
}

/// Why a later batch must look at a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reason {
    /// A row arrived while the key had one, whose delete is still to come.
    Doubled,
    /// A row arrived and left in one transaction. Had the key a row before, it was that one which left. For
    /// MongoDB, an insert found a document, which is most often a resend. Neither is reported when it is forgotten.
    Vacated,
    /// An update lacks a value, and the table has no earlier row.
    Incomplete,
    /// A MongoDB transaction inserted a new document, and the connector may resend that.
    Inserted,
}

/// A reason, and the event that gave it.
pub(super) type Watch = (Reason, KeyEvent);

#[derive(Debug, Default, PartialEq)]
pub(super) struct Verdict {
    /// The deletes that remove a displaced row, and not the key's newer one.
    pub displacing: Vec<SequenceBytes>,
    pub watch: Option<Watch>,
    /// Whether the events do not tell which row a change belongs to.
    pub is_undetermined: bool,
    /// Whether an unavailable value stays unknown for good.
    pub is_unresolved: bool,
    /// Whether a MongoDB document moved to another shard, and its delete came last.
    pub has_moved: bool,
}

/// Follows a key through its sorted events. `keeps_rows` says that a later event does not replace an earlier one's row.
pub(super) fn follow(
    head: Option<&Head>,
    watch: Option<Watch>,
    events: &[KeyEvent],
    keeps_rows: bool,
) -> Verdict {
    let is_late = |event: &KeyEvent| head.is_some_and(|head| event.sequence <= head.sequence);
    let mut walk = Walk {
        verdict: Verdict::default(),
        has_row: head.is_some_and(|head| head.has_row),
        keeps_rows,
        arrival: None,
    };
    walk.verdict.is_undetermined =
        watch.is_none() && head.is_some_and(|head| head.may_have_displaced(events));
    walk.verdict.watch = watch.filter(|watch| walk.review(watch, events));
    for event in &events[events.partition_point(is_late)..] {
        walk.take(event);
    }
    walk.verdict
}

struct Walk<'a> {
    verdict: Verdict,
    has_row: bool,
    keeps_rows: bool,
    /// The previous event, if it is an arrival in this batch.
    arrival: Option<&'a KeyEvent>,
}

impl<'a> Walk<'a> {
    /// Whether an earlier batch's watch still holds, given the events that precede it.
    fn review(&mut self, (reason, watched): &Watch, events: &[KeyEvent]) -> bool {
        let earlier = events.iter().filter(|own| own.sequence < watched.sequence);
        let mut steps = earlier.map(|own| own.step);
        let has_row = steps.clone().next_back().map(|step| step > Step::Delete);
        match reason {
            Reason::Doubled => has_row != Some(false),
            Reason::Inserted => false,
            Reason::Vacated => {
                self.verdict.is_undetermined |= has_row == Some(true);
                has_row != Some(true)
            }
            Reason::Incomplete => !steps.any(|step| matches!(step, Step::Arrival | Step::Upsert)),
        }
    }

    fn take(&mut self, event: &'a KeyEvent) {
        let previous = self.arrival.take();
        match self.verdict.watch.take() {
            Some((Reason::Doubled, arrival)) => {
                if self.follows_doubling(&arrival, event, previous.is_some()) {
                    self.verdict.displacing.push(event.sequence.clone());
                    return;
                }
            }
            Some((Reason::Incomplete, first)) if event.step == Step::Incomplete => {
                self.verdict.watch = Some((Reason::Incomplete, first));
            }
            Some((Reason::Incomplete, _)) => self.verdict.is_unresolved |= self.keeps_rows,
            Some((Reason::Vacated | Reason::Inserted, _)) | None => {}
        }
        let had_row = std::mem::replace(&mut self.has_row, event.step > Step::Delete);
        let watch = match event.step {
            Step::Arrival if had_row => Some((Reason::Doubled, event)),
            Step::Incomplete if !had_row => Some((Reason::Incomplete, event)),
            Step::Delete => previous
                .filter(|arrival| arrival.commit_time == event.commit_time)
                .map(|arrival| (Reason::Vacated, arrival)),
            Step::Truncate | Step::Arrival | Step::Upsert | Step::Incomplete => None,
        };
        if let Some((reason, event)) = watch {
            self.verdict.watch = Some((reason, event.clone()));
        }
        self.arrival = (event.step == Step::Arrival).then_some(event);
    }

    /// Whether the event after an arrival on an occupied key deletes the displaced row.
    fn follows_doubling(&mut self, arrival: &KeyEvent, next: &KeyEvent, is_in_batch: bool) -> bool {
        let times = arrival.commit_time.zip(next.commit_time);
        let gap = times.map(|(first, second)| first.abs_diff(second));
        if next.step != Step::Delete {
            self.verdict.is_undetermined |= gap == Some(0);
            return false;
        }
        // The row that arrived may have left again.
        let is_same_row = arrival.values.is_some() && arrival.values == next.values;
        self.verdict.is_undetermined |= match gap {
            Some(0) => is_same_row,
            Some(gap) => gap <= NEAR_MICROS,
            None => true,
        };
        gap.map_or(is_in_batch, |gap| gap == 0)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Events such as `a1 d1`: a step and a commit time in seconds, or `?`. Sequences start at `first`.
    pub(in super::super) fn events(text: &str, first: u8) -> Vec<KeyEvent> {
        let event = |(word, sequence): (&str, u8)| KeyEvent {
            sequence: SequenceBytes([sequence].into()),
            step: match &word[..1] {
                "a" => Step::Arrival,
                "d" => Step::Delete,
                "i" => Step::Incomplete,
                _ => Step::Upsert,
            },
            commit_time: word[1..].parse::<i64>().ok().map(|time| time * 1_000_000),
            values: None,
        };
        text.split(' ').zip(first..).map(event).collect()
    }

    #[test]
    fn only_a_delete_in_the_doubling_transaction_spares_the_key() {
        for (text, displacing, is_undetermined, reason) in [
            ("u0 a1 d1", 1, false, None),
            ("u0 a1 d1 a2 d2", 2, false, None),
            ("u0 a1 d1 d1", 1, false, None),
            ("u0 a1", 0, false, Some(Reason::Doubled)),
            ("a1 d1", 0, false, Some(Reason::Vacated)),
            ("u0 d1 a1", 0, false, None),
            ("u0 a1 d900", 0, false, None),
            ("u0 a1 d2", 0, true, None),
            ("u0 a1 u1 d1", 0, true, None),
            ("u? a? d?", 1, true, None),
            ("i1 i2", 0, false, Some(Reason::Incomplete)),
            ("u0 d1 i2", 0, false, Some(Reason::Incomplete)),
            ("i1 u2", 0, false, None),
        ] {
            let verdict = follow(None, None, &events(text, 1), false);
            let watched = verdict.watch.map(|(reason, _)| reason);
            assert_eq!(
                (verdict.displacing.len(), verdict.is_undetermined, watched),
                (displacing, is_undetermined, reason),
                "{text}"
            );
        }
    }

    #[test]
    fn an_arrival_after_the_delete_of_its_transaction_is_undetermined() {
        let head = Head {
            sequence: SequenceBytes([2].into()),
            has_row: false,
            latest_commit_ms: Some(5_000),
        };
        for (late, is_undetermined) in
            [("a5", true), ("a4", false), ("a5 d5", false), ("u5", false)]
        {
            let verdict = follow(Some(&head), None, &events(late, 1), false);
            assert_eq!(verdict.is_undetermined, is_undetermined, "{late}");
        }
    }

    #[test]
    fn late_events_settle_a_watch() {
        for (first, late, is_undetermined) in [
            ("u0 a1", "u0 d0", false),
            ("a1 d1", "u0", true),
            ("i1", "u0", false),
        ] {
            let watch = follow(None, None, &events(first, 10), false).watch;
            let head = Head {
                sequence: SequenceBytes([11].into()),
                has_row: true,
                latest_commit_ms: None,
            };
            let late = events(late, if first == "u0 a1" { 9 } else { 1 });
            let verdict = follow(Some(&head), watch, &late, false);
            assert_eq!(verdict.watch, None, "{first}");
            assert_eq!(verdict.is_undetermined, is_undetermined, "{first}");
        }
    }
}
