//! Selects the stored records of a key that a batch can affect.

use tidegate_change::history::flags;
use tidegate_change::sequence::SequenceBytes;

use super::record::Bound;
use super::{HistoryRules, Outline, RecordPlace};

/// A sequence at which the history changes, with the leaves that the change does not author.
type Point = (SequenceBytes, Vec<usize>);

/// The sequences at which a batch changes the history of a key.
#[derive(Debug)]
pub struct Reach {
    /// Ascending.
    points: Vec<Point>,
    /// Whether there are unlisted points after the first.
    is_open: bool,
}

impl Reach {
    pub(super) fn new(rules: &HistoryRules, events: impl Iterator<Item = Point>) -> Self {
        let truncates = rules
            .new_truncates()
            .iter()
            .map(|own| (own.clone(), Vec::new()));
        let mut points: Vec<Point> = events.chain(truncates).collect();
        points.sort();
        Self {
            points,
            is_open: false,
        }
    }

    /// The reach of the batch's truncates alone.
    #[must_use]
    pub fn of_truncates(rules: &HistoryRules) -> Self {
        Self::new(rules, std::iter::empty())
    }

    /// Extends the reach to all later sequences, for events that are not in memory yet.
    #[must_use]
    pub fn and_later(self) -> Self {
        Self {
            is_open: true,
            ..self
        }
    }

    /// The lowest sequence.
    #[must_use]
    pub fn first(&self) -> Option<&SequenceBytes> {
        self.points.first().map(|(sequence, _)| sequence)
    }
}

/// A stored record that must be passed to the timeline.
#[derive(Debug)]
pub struct Step {
    /// Where it is stored.
    pub place: RecordPlace,
    /// Its sequence.
    pub sequence: SequenceBytes,
    /// Whether its predecessor is skipped. Neither its values nor the boundary before it change then.
    pub(super) follows_gap: bool,
    /// The start of its version before the batch; None for a delete.
    pub(super) start: Option<Bound>,
}

/// The records that the batch needs, by ascending sequence; the last one is the head.
///
/// `outlines` must contain the head and all records from the last one before the reach on. Selected are the neighbours
/// of each point, the records that inherit from it (R-H11), and the visible rows of the versions of all of these.
#[must_use]
pub fn select(rules: &HistoryRules, mut outlines: Vec<Outline>, reach: &Reach) -> Vec<Step> {
    outlines.sort_unstable_by(|a, b| a.sequence.cmp(&b.sequence));
    let before =
        outlines.partition_point(|own| reach.first().is_none_or(|first| own.sequence < *first));
    outlines.drain(..before.saturating_sub(1));
    let mut selected = match reach.is_open || outlines.len() == 1 {
        true => vec![true; outlines.len()],
        false => affected(rules, &outlines, reach),
    };
    let mut needs_row = false;
    for (outline, is_selected) in outlines.iter().zip(&mut selected) {
        needs_row |= *is_selected && outline.flags & flags::UPSERT != 0;
        if outline.start.is_some() {
            *is_selected |= std::mem::take(&mut needs_row);
        }
    }
    let (mut steps, mut start) = (Vec::new(), None);
    for (at, outline) in outlines.into_iter().enumerate().rev() {
        start = outline
            .start
            .or(start)
            .filter(|_| outline.flags & flags::UPSERT != 0);
        if selected[at] || steps.is_empty() {
            steps.push(Step {
                place: outline.place,
                sequence: outline.sequence,
                follows_gap: at
                    .checked_sub(1)
                    .map_or(before > 0, |previous| !selected[previous]),
                start: start.clone(),
            });
        }
    }
    steps.reverse();
    steps
}

fn affected(rules: &HistoryRules, outlines: &[Outline], reach: &Reach) -> Vec<bool> {
    let mut selected = vec![false; outlines.len()];
    let mut points = reach.points.iter().peekable();
    // The leaves whose values may have changed, and whether the previous record may have.
    let mut changed = vec![false; rules.leaves.len()];
    let mut is_flowing = false;
    let add = |changed: &mut [bool], spared: &[usize]| {
        for (leaf, own) in changed.iter_mut().enumerate() {
            *own |= spared.binary_search(&leaf).is_err();
        }
    };
    for (at, outline) in outlines.iter().enumerate() {
        if points
            .peek()
            .is_some_and(|point| point.0 <= outline.sequence)
        {
            selected[at.saturating_sub(1)] = true;
        } else if !is_flowing {
            continue;
        }
        selected[at] = true;
        while let Some((_, spared)) = points.next_if(|point| point.0 < outline.sequence) {
            add(&mut changed, spared);
        }
        for (leaf, own) in changed.iter_mut().enumerate() {
            *own &= outline.flags & flags::DELETE == 0
                && outline.inherited.binary_search(&leaf).is_ok();
        }
        is_flowing = changed.contains(&true);
        while let Some((_, spared)) = points.next_if(|point| point.0 == outline.sequence) {
            add(&mut changed, spared);
            is_flowing = true;
        }
    }
    selected
}
