//! Merges one slice of a batch, and defines the types that all table modes share for that.
//!
//! A batch, together with the stored rows that it changes, may exceed memory, and should use all cores. Its events are
//! therefore divided by key into *slices*, which are merged independently. For each slice, the merge groups the events
//! by key, finds the keys in the index, reads the stored rows that it needs, resolves each key, and writes the result.
//!
//! The size of a slice's events does not predict the size of its stored rows, which only the index lookup reveals. A
//! slice that needs too many of them is cut into smaller slices before they are read, except in snapshots and in SCD
//! type 2 tables:
//!
//! ```text
//! slice: 1,000 small partial updates of keys 1 to 1000; limit for stored rows: 64 MiB
//! lookup: the stored rows of these keys take about 100 MiB
//! result: Sliced::Cut, with slices of consecutive keys whose stored rows fit; the caller merges each of them
//! ```
//!
//! Invariant: all events of a key are in the same slice, and all slices read the same table version. The rows of the
//! table therefore do not depend on how a batch is sliced, or on the order in which its slices run. If the events of
//! one key exceed memory, `hot_keys` processes them piece by piece.
//!
//! The parts of this module are:
//!
//! - `merge`: groups, finds and resolves the events of a table without history;
//! - `constraints`: fails a batch that violates a primary key or `NOT NULL`;
//! - `output`: writes the result;
//! - `report`: computes the rejects, the watermark and an example of a tie;
//! - `unseen`: finds the keys of the rows that no slice has touched.
//!
//! The sibling modules `history` and `snapshot` build on this one, and `dispatch` chooses among the three.

pub(crate) mod constraints;
mod merge;
mod output;
mod report;
pub(crate) mod unseen;

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::source::{InvalidEvent, OldImages};
use tidegate_merge::history::HistoryRules;
use tidegate_merge::{ArrivalOf, Grouped, MergeRules, Merged, Revisions};

pub(crate) use self::merge::{merge_slice, merge_whole};
pub(crate) use self::output::{write, write_together};
pub(crate) use self::report::{accepted_max, rejects_of, tie_example};
use crate::events::partition::Slice;
use crate::merge::lookup::Found;
use crate::merge::plan::Numbers;
use crate::merge::writing::open_files::OpenFiles;
use crate::merge::writing::slice_output::Output;
use crate::read::matches::Matches;
use crate::read::row_order::RowNumbering;
use crate::resources::limits::Limits;
use crate::table::TableView;

/// The table version, rules and resources that all slices of an attempt share.
#[derive(Clone, Debug)]
pub(crate) struct SliceMeans {
    /// The table version that the slices read and change.
    pub table: Arc<TableView>,
    /// The rules by which events are merged.
    pub rules: Arc<MergeRules>,
    /// The open data files to which the slices write their rows.
    pub files: Arc<OpenFiles>,
    /// The rules for row versions, if the table is of SCD type 2.
    pub history: Option<Arc<HistoryRules>>,
    /// The sequence of the snapshot's rows, if the batch is a snapshot.
    pub snapshot: Option<SequenceBytes>,
    /// Whether that snapshot replaces an earlier one of its version (R-P9).
    pub is_correction: bool,
    /// How the rows of an append table get their order.
    pub numbering: Option<RowNumbering>,
    /// The stored rows that matched rows of a snapshot, which were therefore dropped while the snapshot was read.
    pub matches: Arc<Matches>,
    /// The limits of memory and temporary space.
    pub limits: Limits,
}

impl SliceMeans {
    /// Creates the context for the slices of a batch. By default, a data file ends with the rows that it was opened
    /// for.
    ///
    /// # Errors
    /// `CORRUPT` if the plan contradicts the table.
    pub(crate) fn new(table: &Arc<TableView>, numbers: &Numbers, limits: &Limits) -> Result<Self> {
        let rules = numbers.rules(table)?;
        let history = history_rules(table, numbers, &rules)?;
        Ok(Self {
            table: Arc::clone(table),
            rules,
            files: Arc::default(),
            matches: Arc::default(),
            history,
            snapshot: numbers.snapshot.clone(),
            is_correction: numbers.is_correction,
            numbering: numbers.numbering,
            limits: limits.clone(),
        })
    }

    /// Lets some events replace values that key changes carried in earlier batches (R-K6).
    ///
    /// # Errors
    /// As [`Self::new`].
    pub(crate) fn revise(&mut self, numbers: &Numbers, revisions: Revisions) -> Result<()> {
        let table = &*self.table;
        let rules = numbers.own_rules(table)?;
        self.rules = Arc::new(rules.with_revisions(revisions));
        self.history = history_rules(table, numbers, &self.rules)?;
        Ok(())
    }

    /// Gives the rows of an append table their order. Of the equal events of a row, the first counts.
    ///
    /// # Errors
    /// `INTERNAL` if the rows do not match their groups.
    pub(crate) fn number_rows(
        &self,
        merged: &mut Merged,
        grouped: &Grouped,
        arrival: ArrivalOf<'_>,
    ) -> Result<()> {
        if let Some(numbering) = self.numbering {
            let first = |group: &u32| grouped.event_rows(*group as usize).map(arrival).min();
            let events = merged
                .row_groups
                .iter()
                .map(|group| first(group).unwrap_or_default());
            merged.rows = numbering.numbered(&merged.rows, events)?;
        }
        Ok(())
    }

    /// Returns whether slices can be merged first and written later, as [`merge_slice`] does. That excludes SCD type 2
    /// tables and snapshots.
    pub(crate) fn writes_separately(&self) -> bool {
        self.history.is_none() && self.snapshot.is_none()
    }
}

fn history_rules(
    table: &TableView,
    numbers: &Numbers,
    rules: &Arc<MergeRules>,
) -> Result<Option<Arc<HistoryRules>>> {
    let history =
        |_| HistoryRules::new(rules, &table.resolved.spec, &numbers.truncate_times).map(Arc::new);
    table.layout.history.as_ref().map(history).transpose()
}

/// The result of a slice that has been merged and written.
#[derive(Debug)]
pub(crate) struct SliceOutput {
    /// The output that the slice wrote.
    pub output: Output,
    /// The events that the merge rejected.
    pub rejects: Vec<InvalidEvent>,
    /// The greatest sequence of the accepted events, which advances the watermark (R-W1).
    pub max_sequence: Option<SequenceBytes>,
    /// The position of an event whose key has a tie.
    pub tie_example: Option<String>,
    /// What the tied deletes have shown (R-T8).
    pub old_images: OldImages,
}

/// A slice that has been merged, but not written yet.
#[derive(Debug)]
pub(crate) struct MergedSlice {
    found: Found,
    merged: Merged,
    rejects: Vec<InvalidEvent>,
    max_sequence: Option<SequenceBytes>,
    tie_example: Option<String>,
}

/// The outcome of trying to merge a slice within a limit for its stored rows.
#[derive(Debug)]
pub(crate) enum Sliced<T = SliceOutput> {
    /// The slice was merged.
    Merged(Box<T>),
    /// The stored rows of the slice's keys do not fit into memory together, so the caller must merge these smaller
    /// slices instead.
    Cut(Vec<Slice>),
}
