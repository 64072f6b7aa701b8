//! The resolver of SCD type 2 (R-H1 to R-H14). [`tidegate_change::history`] describes what is stored.
//!
//! For one key: [`Changes`] has its events; [`select`] picks, from the [`Outline`]s of its stored records, the few that
//! those events can affect; a [`Timeline`] folds records and events in sequence order; a [`Sink`] collects what must be
//! written. The timeline holds two instants at a time, so the caller can stream any number of them through it.

mod changes;
mod image;
mod record;
mod select;
mod sink;
mod timeline;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::TableSpec;
use tidegate_change::history::HistoryLayout;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::TableMode;

pub use changes::{Changes, Event};
pub use record::{Outline, Record, RecordPlace};
pub use select::{Reach, Step, select};
pub use sink::{Identity, Sink, Writes};
pub use timeline::Timeline;

use crate::leaves::Leaf;
use crate::{Error, MergeRules, Result};
use image::Page;
use record::Bound;

/// The rules of one SCD 2 table for one batch.
#[derive(Debug)]
pub struct HistoryRules {
    merge: Arc<MergeRules>,
    layout: HistoryLayout,
    /// The visible leaves.
    leaves: Vec<Leaf>,
    /// One row with the values of leaves that no event has set.
    defaults: Arc<Page>,
    /// Positions of the leaves whose changes open a version.
    tracked: Vec<usize>,
    /// All truncates, ascending. Each acts as a delete of every key.
    truncates: Vec<Bound>,
    /// Snapshot versions only increase, so a snapshot table needs no hidden events (R-H4).
    takes_late_events: bool,
}

impl HistoryRules {
    /// The rules of a table, given the commit times of its truncates in microseconds.
    ///
    /// # Errors
    /// `INTERNAL` if the table keeps no history.
    pub fn new(
        merge: &Arc<MergeRules>,
        spec: &TableSpec,
        truncate_times: &BTreeMap<SequenceBytes, i64>,
    ) -> Result<Self> {
        let layout = merge.layout.history.clone();
        let layout = layout.ok_or_else(|| Error::internal("the table keeps no history"))?;
        let visible = merge.leaves.len() - usize::from(layout.commit_time.is_some());
        let leaves: Vec<Leaf> = merge.leaves.iter().take(visible).cloned().collect();
        let is_tracked = |leaf: &usize| spec.tracks(&merge.payload[leaves[*leaf].column].name);
        let bound = |sequence: &SequenceBytes| Bound {
            sequence: sequence.clone(),
            time: truncate_times.get(sequence).copied(),
        };
        let mut truncates: Vec<Bound> = merge.truncates().map(bound).collect();
        truncates.sort_by(|a, b| a.sequence.cmp(&b.sequence));
        Ok(Self {
            tracked: (0..visible).filter(is_tracked).collect(),
            merge: Arc::clone(merge),
            takes_late_events: spec.mode != TableMode::Snapshot,
            layout,
            defaults: Page::new(leaves.iter().map(Leaf::unset).collect()),
            leaves,
            truncates,
        })
    }

    /// The truncates of this batch, ascending.
    #[must_use]
    pub fn new_truncates(&self) -> &[SequenceBytes] {
        &self.merge.context.new_truncates
    }

    fn truncate_after(&self, sequence: &SequenceBytes) -> Option<&Bound> {
        let first = self
            .truncates
            .partition_point(|own| own.sequence <= *sequence);
        self.truncates.get(first)
    }
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to build history rows").with_source(error)
}
