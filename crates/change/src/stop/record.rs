//! What a table remembers of its stops and their acceptances. Pure.
//!
//! An acceptance must not outlast its occurrence, or it would turn the guard off. So the table notes each stop with the
//! owner of the batch and the identity of the event, and an acknowledgement accepts only noted stops. For example, a pipeline meets a dropped partition:
//!
//! ```text
//! the batch fails          ROWS_REMAIN is pending for the pipeline
//! `table acknowledge`      it is accepted, but only for that pipeline
//! the batch commits        the pending stop and its acceptance are removed
//! another partition goes   the table stops again
//! ```
//!
//! A cause that describes the source would stop every batch, so its acceptance stays, for the columns or source tables that
//! the stop named.
//!
//! Invariant: unless an operator asked for [`AcceptanceTerm::Always`], an event passes only in a batch of the owner that it
//! has stopped, and only until that owner's next commit.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::causes::CauseKind;
use super::{AcceptedCauses, StopRemedy, TableStop};
use crate::{Digest, Error};

/// The most stops that are remembered. The oldest belong to batches that nobody has submitted again.
const PENDING_MAX: usize = 16;

/// Who will submit a stopped batch again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BatchOwner {
    /// A pipeline, whose next attempt may have more events.
    Pipeline(String),
    /// Another source of numbered batches, such as a Spark query.
    Source(String),
    /// Any caller that submits content with this tag.
    Content(u16),
}

impl BatchOwner {
    /// The owner of a batch that has no number. Its tag only has to tell a few batches apart. It is short so that a
    /// reader of the lake cannot use it to confirm a guess of the input.
    #[must_use]
    pub fn of_content(digest: Digest) -> Self {
        let [.., high, low] = digest.0;
        Self::Content(u16::from_be_bytes([high, low]))
    }
}

/// How much an acknowledgement accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptanceTerm {
    /// Nothing: it only removes warnings.
    Nothing,
    /// The stops that are pending.
    Pending,
    /// Every occurrence of the cause, until the table is replaced or dropped.
    Always,
}

impl AcceptanceTerm {
    /// The term that a request with the option `always` asks for.
    #[must_use]
    pub fn of_option(is_always: bool) -> Self {
        if is_always {
            Self::Always
        } else {
            Self::Pending
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StopPhase {
    Stopped,
    Accepted,
    Resynced,
}

/// A stop whose batch has not been committed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PendingStop {
    owner: BatchOwner,
    stop: TableStop,
    phase: StopPhase,
    /// Whether another batch was committed since, such as a corrected file. The table is then not shown as stopped.
    is_passed: bool,
}

impl PendingStop {
    fn code(&self) -> &str {
        cause_of(self.stop.remedy.as_ref()).map_or("", |(code, _)| code)
    }

    /// Its code with each of its subjects.
    fn causes(&self) -> Vec<(String, String)> {
        let (code, subjects) = cause_of(self.stop.remedy.as_ref()).unwrap_or_default();
        let pair = |subject: &String| (code.to_owned(), subject.clone());
        subjects.iter().map(pair).collect()
    }
}

/// The code and the subjects of a stop that can be accepted.
fn cause_of(remedy: Option<&StopRemedy>) -> Option<(&str, &[String])> {
    match remedy? {
        StopRemedy::Acknowledge { code, subjects, .. } => Some((code, subjects)),
        _ => None,
    }
}

/// The acceptances that outlast a commit. They are decisions about the source, so a restore keeps them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandingCauses {
    /// The codes that are accepted whatever their subject.
    always: BTreeSet<String>,
    /// Codes that describe the source, each with one subject for which it is accepted.
    subjects: BTreeSet<(String, String)>,
}

/// The stops whose batches have not been committed, oldest first. A restore rewinds them, because it can undo a resync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingStops {
    stops: Vec<PendingStop>,
}

/// The stops and acceptances of one table. Its log stores each part in a domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopRecord {
    /// The acceptances that outlast a commit.
    pub standing: StandingCauses,
    /// The stops whose batches have not been committed.
    pub pending: PendingStops,
}

impl StopRecord {
    /// Adds the codes that were acknowledged before protocol 13, which recorded no occurrence or subject. Those of events
    /// count only while the table `keeps_events`, because nodes of that protocol accept them.
    #[must_use]
    pub fn with_earlier(mut self, codes: BTreeSet<String>, keeps_events: bool) -> Self {
        let is_kept =
            |code: &String| keeps_events || CauseKind::of(code) == Some(CauseKind::Standing);
        self.standing
            .always
            .extend(codes.into_iter().filter(is_kept));
        self
    }

    /// The causes that do not stop the next batch of an owner.
    #[must_use]
    pub fn accepted_for(&self, owner: &BatchOwner) -> AcceptedCauses {
        let causes = |phase| {
            let stops = self.pending.stops.iter();
            let stops = stops.filter(move |stop| stop.owner == *owner && stop.phase == phase);
            stops.flat_map(PendingStop::causes)
        };
        let standing = self.standing.subjects.iter().cloned();
        AcceptedCauses {
            codes: self.standing.always.clone(),
            subjects: standing.chain(causes(StopPhase::Accepted)).collect(),
            resynced: causes(StopPhase::Resynced).collect(),
        }
    }

    /// Notes that an error has stopped a batch. A retry that meets the same cause changes nothing.
    pub fn note(&mut self, owner: &BatchOwner, error: &Error) {
        let is_open =
            |known: &PendingStop| known.owner == *owner && known.phase == StopPhase::Stopped;
        let is_same = |known: &PendingStop| known.stop.remedy.as_ref() == error.remedy();
        let mut stops = self.pending.stops.iter();
        if stops.any(|known| is_open(known) && is_same(known) && !known.is_passed) {
            return;
        }

        // The batch's accepted stops stay, because it still has to pass them.
        self.pending
            .stops
            .retain(|known| !(is_open(known) || known.owner == *owner && is_same(known)));
        self.pending.stops.push(PendingStop {
            owner: owner.clone(),
            stop: TableStop::of(error),
            phase: StopPhase::Stopped,
            is_passed: false,
        });
        let excess = self.pending.stops.len().saturating_sub(PENDING_MAX);
        self.pending.stops.drain(..excess);
    }

    /// Accepts a code, and returns whether it no longer stops a batch that it has stopped, or would stop.
    ///
    /// `has_warned` says that the acknowledgement removes a warning with this code, so that it is about the past. Otherwise
    /// a cause that describes the source can be accepted before its first stop.
    pub fn accept(&mut self, code: &str, term: AcceptanceTerm, has_warned: bool) -> bool {
        let Some(kind) = CauseKind::of(code).filter(|_| term != AcceptanceTerm::Nothing) else {
            return false;
        };
        let is_standing = kind == CauseKind::Standing;

        // A passed batch may have been abandoned, so it counts only if it is the latest that this code has stopped.
        let stops = self
            .pending
            .stops
            .iter_mut()
            .rev()
            .filter(|stop| stop.code() == code);
        let stops = stops
            .enumerate()
            .filter(|(age, stop)| *age == 0 || !stop.is_passed);
        let mut has_stopped = false;
        for (_, stop) in stops {
            has_stopped = true;
            stop.phase = StopPhase::Accepted;
            if is_standing {
                self.standing.subjects.extend(stop.causes());
            }
        }

        let is_known = self
            .standing
            .subjects
            .iter()
            .any(|(known, _)| known == code);
        let is_in_advance = is_standing && !has_stopped && !has_warned && !is_known;
        if term == AcceptanceTerm::Always || is_in_advance {
            self.standing.always.insert(code.to_owned());
        }
        has_stopped || self.is_always_accepted(code)
    }

    /// Whether a code never stops the table.
    #[must_use]
    pub fn is_always_accepted(&self, code: &str) -> bool {
        self.standing.always.contains(code)
    }

    /// Notes a commit, which uses up the acceptances of its owner. A resync also ends the stops for missed deletes.
    pub fn follow_commit(&mut self, owner: &BatchOwner, is_resync: bool) {
        self.pending.stops.retain(|known| known.owner != *owner);
        for stop in &mut self.pending.stops {
            let is_ended = CauseKind::of(stop.code()) == Some(CauseKind::MissedDeletes);
            if is_resync && is_ended {
                stop.phase = StopPhase::Resynced;
            } else if !matches!(stop.owner, BatchOwner::Pipeline(_)) {
                stop.is_passed = true;
            }
        }
    }

    /// The stops to show for the table: the errors of its pipelines, and those of batches that were submitted directly.
    ///
    /// A pipeline's stop can end without a commit, as when its file is removed, so only the pipeline knows if it lasts.
    #[must_use]
    pub fn shown(&self, of_pipelines: Vec<TableStop>) -> Vec<TableStop> {
        let mut shown = Vec::from_iter(of_pipelines.into_iter().map(|stop| self.reviewed(stop)));
        for (position, pending) in self.pending.stops.iter().enumerate() {
            let mut later = self.pending.stops[position + 1..].iter();
            let is_latest = later.all(|other| other.owner != pending.owner);
            let is_direct = !matches!(pending.owner, BatchOwner::Pipeline(_));
            if is_direct && is_latest && !pending.is_passed {
                shown.push(self.with_acceptance(&pending.owner, pending.stop.clone()));
            }
        }
        shown
    }

    /// A pipeline's error, which says so if its cause has been accepted since.
    #[must_use]
    pub fn reviewed(&self, stop: TableStop) -> TableStop {
        match stop.pipeline.clone() {
            Some(pipeline) => self.with_acceptance(&BatchOwner::Pipeline(pipeline), stop),
            None => stop,
        }
    }

    fn with_acceptance(&self, owner: &BatchOwner, stop: TableStop) -> TableStop {
        let Some((code, subjects)) = cause_of(stop.remedy.as_ref()) else {
            return stop;
        };
        let accepted = self.accepted_for(owner);
        let is_resynced =
            |subject: &String| (accepted.resynced).contains(&(code.to_owned(), subject.clone()));
        // Only the next attempt can tell whether a resync was late enough.
        let (state, accepted) = if subjects.iter().all(|name| accepted.contains(code, name)) {
            (format!("{code} is accepted"), Some(code.to_owned()))
        } else if subjects.iter().all(is_resynced) {
            ("the table has been resynced since".to_owned(), None)
        } else {
            return stop;
        };

        let step = match owner {
            BatchOwner::Pipeline(_) => "the table continues with the pipeline's next attempt",
            BatchOwner::Source(_) | BatchOwner::Content(_) => "submit the batch again",
        };
        TableStop {
            hint: format!("{state}; {step}"),
            remedy: Some(StopRemedy::Retry { accepted }),
            ..stop
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Warning, WarningCode};

    const FIRST: BatchOwner = BatchOwner::Content(1);
    const SECOND: BatchOwner = BatchOwner::Content(2);

    fn dropped() -> Warning {
        Warning::new(WarningCode::RowsRemain, "a partition was dropped")
    }

    fn null_in(column: &str) -> Warning {
        Warning::new(WarningCode::NullAsText, "NULL is text").in_column(column)
    }

    /// Submits a batch with these warnings, and returns whether it commits.
    fn submit(record: &mut StopRecord, owner: &BatchOwner, warnings: &[Warning]) -> bool {
        let checked = record.accepted_for(owner).check("t", warnings);
        match &checked {
            Ok(()) => record.follow_commit(owner, false),
            Err(error) => record.note(owner, error),
        }
        checked.is_ok()
    }

    fn accept(record: &mut StopRecord, code: &str) -> bool {
        record.accept(code, AcceptanceTerm::Pending, false)
    }

    #[test]
    fn an_event_is_accepted_for_one_commit_of_its_owner() {
        let mut record = StopRecord::default();
        assert!(!submit(&mut record, &FIRST, &[dropped()]));
        assert!(accept(&mut record, "ROWS_REMAIN"));
        assert!(!submit(&mut record, &SECOND, &[dropped()]));
        assert!(submit(&mut record, &FIRST, &[dropped()]));
        assert!(!submit(&mut record, &FIRST, &[dropped()]));
    }

    #[test]
    fn an_event_is_accepted_in_advance_only_for_always() {
        let mut record = StopRecord::default();
        assert!(!accept(&mut record, "ROWS_REMAIN"));
        assert_eq!(record, StopRecord::default());
        assert!(record.accept("ROWS_REMAIN", AcceptanceTerm::Always, false));
        assert!(submit(&mut record, &FIRST, &[dropped()]));
        assert!(submit(&mut record, &SECOND, &[dropped()]));
    }

    #[test]
    fn an_unused_acceptance_ends_with_the_next_commit_of_its_pipeline() {
        let mut record = StopRecord::default();
        let owner = BatchOwner::Pipeline("p".into());
        submit(&mut record, &owner, &[dropped()]);
        accept(&mut record, "ROWS_REMAIN");
        assert!(submit(&mut record, &owner, &[]));
        assert!(!submit(&mut record, &owner, &[dropped()]));
    }

    #[test]
    fn an_acceptance_does_not_cover_an_event_that_joins_the_batch_later() {
        let mut record = StopRecord::default();
        let owner = BatchOwner::Pipeline("p".into());
        let events = [dropped().about("first"), dropped().about("second")];
        submit(&mut record, &owner, &events[..1]);
        accept(&mut record, "ROWS_REMAIN");
        assert!(!submit(&mut record, &owner, &events));
        accept(&mut record, "ROWS_REMAIN");
        assert!(submit(&mut record, &owner, &events));
    }

    #[test]
    fn removing_a_warning_accepts_no_stop() {
        let mut record = StopRecord::default();
        submit(&mut record, &FIRST, &[dropped()]);
        assert!(!record.accept("ROWS_REMAIN", AcceptanceTerm::Nothing, true));
        assert!(!submit(&mut record, &FIRST, &[dropped()]));
    }

    #[test]
    fn other_batches_neither_use_nor_end_an_acceptance() {
        let mut record = StopRecord::default();
        submit(&mut record, &FIRST, &[dropped()]);
        submit(&mut record, &SECOND, &[]);
        assert_eq!(record.shown(Vec::new()), []);
        assert!(accept(&mut record, "ROWS_REMAIN"));
        submit(&mut record, &SECOND, &[]);
        assert!(submit(&mut record, &FIRST, &[dropped()]));
    }

    #[test]
    fn a_batch_with_two_causes_passes_once_both_are_accepted() {
        let mut record = StopRecord::default();
        let warnings = [dropped(), null_in("a")];
        for code in ["ROWS_REMAIN", "NULL_AS_TEXT"] {
            assert!(!submit(&mut record, &FIRST, &warnings));
            assert_eq!(record.shown(Vec::new()).len(), 1);
            assert!(accept(&mut record, code));
        }
        assert!(submit(&mut record, &FIRST, &warnings));
    }

    #[test]
    fn a_cause_of_the_source_stays_accepted_for_its_columns_only() {
        let mut record = StopRecord::default();
        submit(&mut record, &FIRST, &[null_in("a"), null_in("b")]);
        accept(&mut record, "NULL_AS_TEXT");
        assert!(submit(&mut record, &FIRST, &[null_in("a"), null_in("b")]));
        // Repeating the command must not widen it.
        accept(&mut record, "NULL_AS_TEXT");
        assert!(submit(&mut record, &SECOND, &[null_in("b")]));
        assert!(!submit(&mut record, &SECOND, &[null_in("c")]));
    }

    #[test]
    fn a_resync_ends_only_the_stops_for_missed_deletes() {
        let mut record = StopRecord::default();
        submit(&mut record, &FIRST, &[dropped()]);
        submit(&mut record, &SECOND, &[null_in("a")]);
        record.follow_commit(&BatchOwner::Content(3), true);
        assert!(record.accepted_for(&FIRST).precedes_resync(&dropped()));
        assert!(!record.accepted_for(&SECOND).precedes_resync(&null_in("a")));
    }

    #[test]
    fn an_accepted_stop_is_shown_as_accepted() {
        let mut record = StopRecord::default();
        submit(&mut record, &FIRST, &[dropped()]);
        assert!(!record.shown(Vec::new())[0].is_accepted());
        accept(&mut record, "ROWS_REMAIN");
        let shown = record.shown(Vec::new());
        assert_eq!(
            shown[0].hint,
            "ROWS_REMAIN is accepted; submit the batch again"
        );
    }

    #[test]
    fn of_earlier_acceptances_only_those_of_the_source_stay() {
        let codes = BTreeSet::from(["NULL_AS_TEXT".to_owned(), "ROWS_REMAIN".to_owned()]);
        let mut before = StopRecord::default().with_earlier(codes.clone(), true);
        assert!(submit(&mut before, &FIRST, &[dropped(), null_in("a")]));
        let mut after = StopRecord::default().with_earlier(codes, false);
        assert!(submit(&mut after, &FIRST, &[null_in("a")]));
        assert!(!submit(&mut after, &FIRST, &[dropped()]));
    }
}
