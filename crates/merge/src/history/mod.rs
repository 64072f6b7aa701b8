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

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::ArrayRef;
use tidegate_change::TableSpec;
use tidegate_change::history::HistoryLayout;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::{ColumnMark, TableMode};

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
    /// Positions of the leaves that only a seed has had, ascending (R-H15).
    seeded: Vec<usize>,
    /// The truncates that reach all keys, ascending. Each acts as a delete.
    truncates: Vec<Bound>,
    /// Those of the source tables that have their own, in addition.
    source_truncates: BTreeMap<String, Vec<Bound>>,
    /// The batch's truncates of all sources, ascending.
    new_truncates: Vec<SequenceBytes>,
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
        let is_seeded = |leaf: &usize| {
            spec.has_mark(
                &merge.payload[leaves[*leaf].column].name,
                ColumnMark::Seeded,
            )
        };
        let bound = |sequence: &SequenceBytes| Bound {
            sequence: sequence.clone(),
            time: truncate_times.get(sequence).copied(),
        };
        let bounds = |source: Option<&str>| {
            let all = BTreeSet::from_iter(merge.truncates(source));
            Vec::from_iter(all.into_iter().map(bound))
        };
        let sources = &merge.context.source_truncates;
        let new = sources.values().flat_map(|own| &own.new);
        let new = BTreeSet::from_iter(new.chain(&merge.context.new_truncates));
        Ok(Self {
            tracked: (0..visible).filter(is_tracked).collect(),
            seeded: (0..visible).filter(is_seeded).collect(),
            merge: Arc::clone(merge),
            takes_late_events: spec.mode != TableMode::Snapshot,
            layout,
            defaults: Page::new(leaves.iter().map(Leaf::unset).collect()),
            leaves,
            truncates: bounds(None),
            source_truncates: sources
                .keys()
                .map(|name| (name.clone(), bounds(Some(name))))
                .collect(),
            new_truncates: new.into_iter().cloned().collect(),
        })
    }

    /// The truncates of this batch, ascending.
    #[must_use]
    pub fn new_truncates(&self) -> &[SequenceBytes] {
        &self.new_truncates
    }

    /// The truncates that reach a key, ascending.
    fn truncates(&self, keys: &[ArrayRef], key: usize) -> &[Bound] {
        let source = self.merge.truncated_source(keys, key);
        let own = source.and_then(|source| self.source_truncates.get(source));
        own.unwrap_or(&self.truncates)
    }
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to build history rows").with_source(error)
}
