//! Streams stored records and events through the timelines of some keys, and writes the result.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::ArrayRef;
use tidegate_change::history::slot_hash;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::source::OldImages;
use tidegate_change::{CanonicalKeys, Result};
use tidegate_index::IndexHash;
use tidegate_index::KeyRank;
use tidegate_merge::history::{
    Changes, HistoryRules, Identity, Reach, Record, RecordPlace, Sink, Step, Timeline, select,
};

use super::outlines::{self, Search};
use super::records::{RecordQueue, locate};
use crate::merge::lookup::is_purged;
use crate::merge::slice::SliceMeans;
use crate::merge::writing::slice_output::Output;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;

/// Approximate bytes that planning holds for each key and each outline.
const PLANNED_BYTES: usize = 512;

/// The stored records that one key needs.
pub(super) struct KeyPlan {
    key: u32,
    /// Ascending; the last one is the head.
    steps: VecDeque<Step>,
    head: Option<Record>,
}

impl KeyPlan {
    pub(super) fn timeline<'a>(&self, rules: &'a HistoryRules, keys: &[ArrayRef]) -> Timeline<'a> {
        Timeline::new(rules, keys, self.key, self.head.as_ref())
    }
}

/// One pass over some keys.
pub(super) struct Fold<'a> {
    means: &'a SliceMeans,
    rules: &'a HistoryRules,
    keys: &'a [ArrayRef],
    hashes: Vec<IndexHash>,
    ranks: Vec<KeyRank>,
    /// The keys that are not planned yet, with the places of their heads.
    unplanned: VecDeque<(u32, Option<RecordPlace>)>,
    heads: RecordQueue,
    older: RecordQueue,
    bytes_max: usize,
    sink: Sink,
    output: Output,
    feed: KeptBatches,
    /// Events that are late beyond retention.
    pub(super) rejected: Vec<u32>,
    pub(super) tie_example: Option<u32>,
    pub(super) old_images: OldImages,
}

impl<'a> Fold<'a> {
    pub(super) async fn new(
        means: &'a SliceMeans,
        rules: &'a HistoryRules,
        keys: &'a [ArrayRef],
    ) -> Result<Self> {
        let (table, limits) = (&means.table, &means.limits);
        let hashes = CanonicalKeys::encode(keys)?.index_hashes(table.index.seed());
        let ranks = table.ranks(keys)?;
        let places = locate(table, &hashes, &ranks).await?;
        let bytes_max = limits.stored_bytes(limits.at_once());
        let mut heads = RecordQueue::new(table, keys, bytes_max / 2)?;
        let found = places.iter().zip(0..);
        heads
            .waiting
            .extend(found.filter_map(|(place, key)| Some((place.clone()?, key))));
        let mut output = Output::default();
        if !rules.new_truncates().is_empty() {
            for (place, _) in &heads.waiting {
                output
                    .seen
                    .entry(Arc::clone(&place.path))
                    .or_default()
                    .push(place.row);
            }
        }
        Ok(Self {
            means,
            rules,
            keys,
            hashes,
            ranks,
            unplanned: (0..).zip(places).collect(),
            heads,
            older: RecordQueue::new(table, keys, bytes_max / 2)?,
            bytes_max,
            sink: Sink::default(),
            output,
            feed: KeptBatches::new(&SpillDirectory::new(limits, table.attempt), bytes_max),
            rejected: Vec::new(),
            tie_example: None,
            old_images: OldImages::default(),
        })
    }

    /// Plans as many of the next keys as fit in memory, and queues their records. Empty after the last key.
    pub(super) async fn plan(
        &mut self,
        reach: impl Fn(usize) -> Reach,
    ) -> Result<VecDeque<KeyPlan>> {
        let (table, rules) = (&*self.means.table, self.rules);
        let (mut plans, mut searches, mut bytes) = (VecDeque::new(), Vec::new(), 0);
        while bytes < self.bytes_max
            && let Some((key, place)) = self.unplanned.pop_front()
        {
            bytes += PLANNED_BYTES;
            let mut plan = KeyPlan {
                key,
                steps: VecDeque::new(),
                head: None,
            };
            if let Some(place) = place {
                let head = self.heads.pop(table, rules).await?;
                if !is_purged(table, head.arrived_ms()) {
                    let reach = reach(key as usize);
                    let is_late = reach.first() <= Some(head.sequence());
                    let unread = if is_late { head.slots() } else { 0 };
                    bytes += PLANNED_BYTES * unread.unsigned_abs() as usize;
                    let (hash, outlines) = (self.hashes[key as usize], vec![head.outline(place)]);
                    searches.push(Search {
                        rank: self.ranks.get(key as usize).copied(),
                        hash,
                        reach,
                        unread,
                        outlines,
                    });
                    plan.head = Some(head);
                }
                if !self.heads.is_ready() {
                    // The plans hold one page of heads at a time.
                    bytes = self.bytes_max;
                }
            }
            plans.push_back(plan);
        }
        Box::pin(outlines::complete(table, rules, &mut searches)).await?;
        for (plan, search) in plans
            .iter_mut()
            .filter(|plan| plan.head.is_some())
            .zip(searches)
        {
            plan.steps = select(rules, search.outlines, &search.reach).into();
            let older = plan.steps.iter().rev().skip(1).rev();
            self.older
                .waiting
                .extend(older.map(|step| (step.place.clone(), plan.key as usize)));
        }
        Ok(plans)
    }

    /// Feeds the events of a key to its timeline, each after the stored records up to its sequence.
    pub(super) async fn push_events(
        &mut self,
        plan: &mut KeyPlan,
        timeline: &mut Timeline<'_>,
        changes: &Changes,
    ) -> Result<()> {
        for event in changes.events(plan.key as usize) {
            self.push_stored(plan, timeline, Some(event.sequence()))
                .await?;
            let row = event.row;
            if !timeline.push_event(event, &mut self.sink)? {
                self.rejected.push(row);
            }
            self.flush_if_full().await?;
        }
        Ok(())
    }

    pub(super) async fn finish_key(
        &mut self,
        mut plan: KeyPlan,
        mut timeline: Timeline<'_>,
    ) -> Result<()> {
        self.push_stored(&mut plan, &mut timeline, None).await?;
        timeline.finish(&mut self.sink)
    }

    async fn push_stored(
        &mut self,
        plan: &mut KeyPlan,
        timeline: &mut Timeline<'_>,
        until: Option<&SequenceBytes>,
    ) -> Result<()> {
        while plan
            .steps
            .front()
            .is_some_and(|step| until.is_none_or(|until| step.sequence <= *until))
            && let Some(step) = plan.steps.pop_front()
        {
            let record = match plan.head.take_if(|_| plan.steps.is_empty()) {
                Some(head) => head,
                None => self.older.pop(&self.means.table, self.rules).await?,
            };
            timeline.push_stored(step, record, &mut self.sink)?;
            self.flush_if_full().await?;
        }
        Ok(())
    }

    /// Pending output keeps the pages that it refers to in memory, so those count too.
    async fn flush_if_full(&mut self) -> Result<()> {
        if self.sink.bytes() + self.heads.loaded_bytes + self.older.loaded_bytes > self.bytes_max {
            Box::pin(self.flush()).await?;
        }
        Ok(())
    }

    /// Writes the pending output.
    pub(super) async fn flush(&mut self) -> Result<()> {
        (self.heads.loaded_bytes, self.older.loaded_bytes) = (0, 0);
        let writes = std::mem::take(&mut self.sink).finish(self.rules, self.keys)?;
        let hash = |(key, slot): &Identity| slot_hash(self.hashes[*key as usize], *slot);
        let visible = [(
            &writes.visible.0,
            writes.visible.1.iter().map(hash).collect(),
        )];
        let hidden: Vec<IndexHash> = writes.hidden.1.iter().map(hash).collect();
        let (table, output) = (&self.means.table, &mut self.output);
        output
            .write_rows(table, &self.means.files, &visible)
            .await?;
        output
            .write_tombstones(table, &writes.hidden.0, &hidden)
            .await?;
        for place in writes.dead {
            output.dead.entry(place.path).or_default().push(place.row);
        }
        output.counters.add(&writes.counters);
        self.tie_example = self.tie_example.or(writes.tie_example);
        self.old_images.add(writes.old_images);
        self.feed.push(writes.feed)
    }

    /// Everything that was flushed.
    pub(super) fn into_output(self) -> Output {
        Output {
            kept_feed: Some(self.feed),
            ..self.output
        }
    }
}
