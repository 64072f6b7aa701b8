//! What all table modes share when they merge one slice of a batch.
//!
//! - `merge`: groups, finds and resolves the events of a table without history;
//! - `output`: writes the result;
//! - `report`: the rejects, the watermark and an example of a tie;
//! - `unseen`: the keys of the rows that no slice has touched.
//!
//! `history` and `snapshot` build on this module, and `merging::dispatch` chooses among the three.

mod merge;
mod output;
mod report;
pub(crate) mod unseen;

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::source::InvalidEvent;
use tidegate_merge::history::HistoryRules;
use tidegate_merge::{MergeRules, Merged, Revisions};

pub(crate) use self::merge::{merge_slice, merge_whole, places_of};
pub(crate) use self::output::{write, write_together};
pub(crate) use self::report::{accepted_max, rejects_of, tie_example};
use crate::events::partition::Slice;
use crate::merge::lookup::Found;
use crate::merge::plan::Numbers;
use crate::merge::writing::open_files::OpenFiles;
use crate::merge::writing::slice_output::Output;
use crate::read::matches::Matches;
use crate::resources::limits::Limits;
use crate::table::TableView;

/// What the slices of an attempt have in common.
#[derive(Clone, Debug)]
pub(crate) struct SliceMeans {
    /// The version that they change.
    pub table: Arc<TableView>,
    /// How events are merged.
    pub rules: Arc<MergeRules>,
    /// Where their rows go.
    pub files: Arc<OpenFiles>,
    /// Set for SCD 2 tables.
    pub history: Option<Arc<HistoryRules>>,
    /// Set if the batch is a snapshot: the sequence of its rows.
    pub snapshot: Option<SequenceBytes>,
    /// The rows of a snapshot that were dropped while it was read.
    pub matches: Arc<Matches>,
    /// Memory and temporary space.
    pub limits: Limits,
}

impl SliceMeans {
    /// The means of a batch, with files that end with the rows they were opened for.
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

    /// Whether slices can be merged first and written later, see [`merge_slice`].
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

/// What a slice did.
#[derive(Debug)]
pub(crate) struct SliceOutput {
    /// What it wrote.
    pub output: Output,
    /// Events that the merge did not take.
    pub rejects: Vec<InvalidEvent>,
    /// Greatest sequence of the events that were taken (R-W1).
    pub max_sequence: Option<SequenceBytes>,
    /// The position of an event whose key has a tie.
    pub tie_example: Option<String>,
}

/// A slice that is merged, and not written yet.
#[derive(Debug)]
pub(crate) struct MergedSlice {
    found: Found,
    merged: Merged,
    rejects: Vec<InvalidEvent>,
    max_sequence: Option<SequenceBytes>,
    tie_example: Option<String>,
}

/// What became of a slice.
#[derive(Debug)]
pub(crate) enum Sliced<T = SliceOutput> {
    /// It is merged.
    Merged(Box<T>),
    /// The stored rows of its keys do not fit into memory together: these are to be merged in its place.
    Cut(Vec<Slice>),
}
