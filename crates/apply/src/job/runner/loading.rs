//! Merges a load in key order while its sources are still being read, so that its events are never spilled.
//!
//! Only the end of the input proves that this was right: no later event may have a merged key, and the whole batch must
//! settle to the same rules as its start. Otherwise the files are deleted, and the sources are read again.

use tidegate_change::{Error, Result};
use tokio::task::JoinSet;

use crate::job::task::Order;
use crate::maintenance::reshape::Reshape;
use crate::merge::merger::Merger;
use crate::merge::plan::{BatchTable, MergePlan};
use crate::read::settle::{Settled, Settlement, settle};
use crate::read::spec::ReadSpec;
use crate::read::summary::ReadSummary;
use crate::read::{NumberedSource, ReadPart, Round};
use crate::resources::threads::{died, start};
use crate::table::context::JobTable;
use crate::table::retention;
use crate::work::PhaseMeans;

/// The only read task of a batch that runs in this process.
pub(super) struct Loading<'a> {
    pub order: &'a Order,
    pub spec: &'a ReadSpec,
    pub sources: &'a [NumberedSource<'a>],
    pub table: &'a JobTable,
    pub means: &'a PhaseMeans,
}

impl<'a> Loading<'a> {
    /// Reads all sources. If it returns a merger, that has merged the events which the backlog lacks.
    ///
    /// # Errors
    /// Those of reading, settling and merging.
    pub(super) async fn read(&self) -> Result<(ReadPart, Option<Box<Merger>>)> {
        let mut round = self.round()?;
        if !starts_sorted(&mut round)? {
            return Ok((round.finish()?, None));
        }
        let Some((table, expected)) = self.open_table(round.summaries().to_vec()) else {
            return Ok((round.finish()?, None));
        };
        let horizon = retention::horizon(&table.view).await?;
        let plan = MergePlan::new(&table, expected, horizon)?;
        // The progress is that of reading.
        let means = PhaseMeans {
            limits: self.means.limits.clone(),
            observer: None,
        };
        let merger = Box::new(Merger::new(&table, &plan, &means)?);
        let merger = merge_while_sorted(&mut round, merger).await?;
        if !merger.has_loaded() {
            return Ok((round.finish()?, None));
        }
        if !read_independent_rest(&mut round)? {
            drop(round);
            Box::pin(merger.discard()).await?;
            return Ok((self.round()?.finish()?, None));
        }
        let mut part = round.finish()?;
        let is_confirmed = match settle(self.spec, part.summaries.clone())? {
            Settlement::Settled(settled) => has_same_rules(&plan.settled, &settled),
            Settlement::ReadAgain(_) => false,
        };
        if is_confirmed {
            return Ok((part, Some(merger)));
        }
        Box::pin(merger.discard()).await?;
        part.backlog = None;
        for summary in &mut part.summaries {
            summary.is_in_vain = true;
        }
        Ok((part, None))
    }

    fn round(&self) -> Result<Round<'a>> {
        Round::new(
            self.order.attempt,
            self.spec,
            self.sources,
            self.means,
            None,
        )
    }

    /// The table by the events so far, if they could be merged as a batch. A failure is left to the whole batch, whose
    /// later events may remove its cause.
    fn open_table(&self, summaries: Vec<ReadSummary>) -> Option<(BatchTable, Settled)> {
        let Settlement::Settled(settled) = settle(self.spec, summaries).ok()? else {
            return None;
        };
        let stored = self.table;
        let reshape = Reshape::between(&stored.snapshot, &stored.resolved, &settled.resolved);
        if reshape.ok()?.is_some() {
            return None;
        }
        let table = BatchTable::open(stored, &settled, None, self.order.writer).ok()?;
        Some((table, *settled))
    }
}

/// Reads until many events are sorted. Returns false as soon as that is ruled out.
fn starts_sorted(round: &mut Round<'_>) -> Result<bool> {
    let mut has_more = true;
    while has_more {
        has_more = round.advance()?;
        match round.backlog() {
            Some(backlog) if !backlog.has_only_sorted_upserts() => break,
            Some(backlog) if backlog.is_large() => return Ok(round.last_source_continues_order()),
            Some(_) => {}
            None => break,
        }
    }
    Ok(false)
}

/// Merges the complete key ranges, each while the next events are decoded.
async fn merge_while_sorted(round: &mut Round<'_>, mut merger: Box<Merger>) -> Result<Box<Merger>> {
    let mut merging = JoinSet::new();
    let mut is_read = false;
    while let Some(backlog) = round.backlog() {
        if !merger.is_load(backlog)? {
            break;
        }
        let complete = backlog.move_complete_range(&merger.means().limits)?;
        start(&mut merging, async move {
            Box::pin(merger.load(complete)).await?;
            Ok::<_, Error>(merger)
        });
        let has_more = round.advance();
        // No task may outlive a failed attempt, whose files are deleted next.
        let joined = merging.join_next().await;
        let joined = joined.ok_or_else(|| Error::internal("the merge of a load is missing"))?;
        merger = joined.map_err(died)??;
        if std::mem::replace(&mut is_read, !has_more?) {
            break;
        }
    }
    Ok(merger)
}

/// Reads to the end. Returns false at the first events that may affect a merged key.
fn read_independent_rest(round: &mut Round<'_>) -> Result<bool> {
    loop {
        let has_more = round.advance()?;
        if round
            .backlog()
            .is_some_and(|rest| rest.may_affect_moved_keys())
        {
            return Ok(false);
        }
        if !has_more {
            return Ok(true);
        }
    }
}

/// Whether a slice has the same result under both.
fn has_same_rules(expected: &Settled, found: &Settled) -> bool {
    let has_truncates = !found.truncates.is_empty() || !found.source_truncates.is_empty();
    // These four are used only to compose the commit, except for the times of truncates.
    let comparable = Settled {
        accepted: expected.accepted.clone(),
        counts: expected.counts.clone(),
        domains: expected.domains.clone(),
        source: expected.source.clone(),
        ..found.clone()
    };
    comparable == *expected && (!has_truncates || found.counts.timing == expected.counts.timing)
}
