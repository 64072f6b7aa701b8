//! Hands the result of a merge or a sweep to the composer, and holds its change rows until they are asked for.

use tidegate_change::Result;
use tidegate_index::MergePermits;

use super::{Held, Runner};
use crate::job::pool::Called;
use crate::job::task::{MergeOutcome, Order, Outcome, Task};
use crate::merge::merged::Merged;
use crate::merge::part::MergePart;
use crate::merge::writing::feed_decision::{FeedDecision, decide_feed};
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::resources::stage::Stage;

impl Runner {
    /// Stages the rows of a result. With `needs_feed`, the task is repeated only for its change files.
    pub(super) async fn hand_over(
        &self,
        order: &Order,
        mut part: MergePart,
        needs_feed: bool,
        limits: &Limits,
        rows: &mut Stage,
    ) -> Result<Box<MergeOutcome>> {
        let outline = part.outline();
        // No other task can make change files unnecessary. For deletes alone, the coordinator decides.
        if needs_feed || (outline.has_adds && decide_feed(&[outline]) == FeedDecision::Write) {
            let output = &mut part.merged.output;
            output
                .finish_feed(&part.table.view, FeedDecision::Write)
                .await?;
        }
        let output = &mut part.merged.output;
        if needs_feed {
            // The task that this one repeats has delivered the index entries.
            drop(output.take_run());
        } else if part.table.view.ranges.is_divided() {
            // Entries hold no keys, so the coordinator could not tell their ranges.
            let permits = match &order.task {
                Task::Merge(task) => task.permits.clone(),
                _ => MergePermits::default(),
            };
            Box::pin(output.write_range_runs(&part.table.view, &permits)).await?;
        }
        let manifest = part.export(rows).await?;
        Ok(Box::new(MergeOutcome {
            stopped: None,
            outline,
            manifest,
            holds_feed: self.hold_feed(order, part, limits)?,
        }))
    }

    /// Keeps the change rows that are left of a merge, and nothing else of it. Returns whether there are any.
    fn hold_feed(&self, order: &Order, mut part: MergePart, limits: &Limits) -> Result<bool> {
        if !part.wants_feed || part.merged.output.feed.rows() == 0 {
            return Ok(false);
        }
        let mut rest = Merged::new(limits, &SpillDirectory::new(limits, order.attempt))?;
        std::mem::swap(&mut rest.output.feed, &mut part.merged.output.feed);
        let mut reserved = None;
        // On the coordinator they stay within the memory of their batch.
        if let Some(host) = &self.host {
            reserved = host.held_budget().reserve(rest.output.feed.held_bytes());
            if reserved.is_none() {
                rest.output.feed.spill()?;
            }
        }
        part.merged = rest;
        self.state()
            .held
            .insert(order.number, (Held::Merge(Box::new(part)), reserved));
        Ok(true)
    }

    pub(super) async fn write_feed(&self, merge: u32) -> Called<Outcome> {
        let mut part = self.take_merge(merge)?;
        let output = &mut part.merged.output;
        output
            .finish_feed(&part.table.view, FeedDecision::Write)
            .await?;
        Ok(Outcome::WriteFeed(Box::new(output.files())))
    }
}
