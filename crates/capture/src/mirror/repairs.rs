//! Compares rows with the source in the background, where the log lacks their changes, and corrects the differences.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::TryStreamExt;
use tidegate_change::{Result, Warning, WarningCode};

use super::batch::TableShare;
use super::driver::Driver;
use super::source::{Database, SourceTable, Tracking};
use super::state::{Compared, Mirror, Phase, Repair};
use super::target::{Checkpoint, Comparer, News, Options, Profile, Status, Tables, Target};
use crate::rows::references::tuples;
use crate::rows::superseded::Superseded;
use crate::{Chunk, CopyPlan, Layout, Lsn, Ranges, Rank, RowsWith, Scope};

/// A comparison is followed by a pause so many times as long.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// With more stored rows in a range, the source scans the range.
const LOOKUPS_MAX: usize = 1_000;
/// The warnings whose cause ends when all rows of a table have been read.
pub(super) const REPAIRED: [WarningCode; 2] = [
    WarningCode::CascadeNotLogged,
    WarningCode::NoReplicaIdentity,
];

/// When a comparison was reading. Its wait for the stream and the commit of other tables do not load the source.
struct Timer {
    began: Duration,
    ended: Arc<OnceLock<Duration>>,
}

#[derive(Default)]
pub(super) struct Repairs {
    /// For each running comparison.
    timers: BTreeMap<String, Timer>,
    /// Until when a table is not compared again.
    rests: BTreeMap<String, Duration>,
    /// The tables that this run has decided to read whole.
    read: BTreeSet<String>,
}

/// Whether a table whose updates are not in the log is to be compared. Its activity lags, and can be reset.
fn is_due(last: Option<Compared>, now: Compared, rows: u64, options: Options) -> bool {
    let Some(last) = last else { return true };
    let age = Duration::from_millis(now.time_ms.abs_diff(last.time_ms));
    last.activity != now.activity
        || age >= options.compare_interval
        || (options.once && rows <= options.once_rows_max)
}

/// The ranges to which a comparison can be limited.
async fn usable_ranges(
    target: &impl Tables,
    table: &str,
    layout: &Layout,
    scope: Scope,
) -> Result<Option<Ranges>> {
    // Without a key, a row that is both read and streamed would be added twice. Only the stream can skip it, and
    // only for the whole table.
    match scope {
        Scope::Ranges(ranges)
            if ranges.fit(layout)
                && (layout.has_key || !(ranges.adds_rows || ranges.is_rewritten))
                && !target.has_transform(table) =>
        {
            let columns = [ranges.column.clone()];
            let stored = target.stored_rows(table, &columns, None).await?;
            Ok(stored.map(|_| ranges))
        }
        _ => Ok(None),
    }
}

/// The keys that a table has within some ranges, if they are few. Without an index on the ranges' column, looking
/// them up costs the source less than scanning the partition that now covers the ranges.
async fn stored_keys(
    target: &impl Tables,
    table: &str,
    layout: &Layout,
    ranges: &Ranges,
) -> Result<Option<RowsWith>> {
    let keys = layout.keys();
    let others = keys.iter().filter(|name| **name != ranges.column);
    let columns = Vec::from_iter([&ranges.column].into_iter().chain(others).cloned());
    let stored = target.stored_rows(table, &columns, Some(ranges));
    let Some(mut stored) = stored.await? else {
        return Ok(None);
    };
    let mut values = BTreeSet::new();
    while let Some(rows) = stored.try_next().await? {
        let all = Vec::from_iter(0..rows.num_rows());
        for key in tuples(&rows, &keys, &all)? {
            match key.filter(|_| values.len() < LOOKUPS_MAX) {
                Some(key) => values.insert(key),
                None => return Ok(None),
            };
        }
    }
    Ok(Some(RowsWith {
        columns: keys,
        values,
    }))
}

impl Repairs {
    /// Notes that all rows of a table are about to be read.
    pub(super) fn begin_whole(
        &mut self,
        table: &str,
        source: &impl SourceTable,
        time_ms: i64,
    ) -> Option<Compared> {
        let activity = source.activity()?;
        self.read.insert(table.to_owned());
        Some(Compared { activity, time_ms })
    }

    /// Has a comparison that begins now record when it ends.
    fn timed(
        &mut self,
        table: &str,
        comparer: Comparer,
        clock: Box<dyn Fn() -> Duration + Send>,
    ) -> Comparer {
        let ended = Arc::new(OnceLock::new());
        self.timers.insert(
            table.to_owned(),
            Timer {
                began: clock(),
                ended: Arc::clone(&ended),
            },
        );
        Box::new(move |files| {
            Box::pin(async move {
                let corrections = comparer(files).await;
                ended.get_or_init(clock);
                corrections
            })
        })
    }

    /// Starts the pause after a comparison that was committed, or has failed.
    pub(super) fn end_comparison(&mut self, table: &str, now: Duration, has_log: bool) {
        let timer = self.timers.remove(table);
        let spent = timer.map_or(Duration::ZERO, |timer| {
            timer
                .ended
                .get()
                .unwrap_or(&now)
                .saturating_sub(timer.began)
        });
        // A polled table may have no other way to get its changes.
        let pause = if has_log {
            (spent * PAUSE_FACTOR).max(PAUSE_MIN)
        } else {
            spent
        };
        tracing::debug!(table, ?spent, ?pause, "ended a comparison");
        self.rests.retain(|_, until| *until > now);
        self.rests.insert(table.to_owned(), now + pause);
    }
}

impl<D: Database> Driver<'_, D> {
    /// Has a table compared if its source may have changed without a trace in the log.
    pub(super) async fn watch_activity(&mut self, table: &str, source: &D::Table) -> Result<()> {
        let (Some(activity), Some(mirror)) = (source.activity(), self.mirrors().get(table)) else {
            return Ok(());
        };
        let (options, last, time_ms) =
            (self.target.options(), mirror.compared, self.target.now_ms());
        let now = Compared { activity, time_ms };
        // A single run reads a table once, however busy it is.
        let is_read = options.once && self.repairs.read.contains(table);
        if is_read || !is_due(last, now, source.rows(), options) {
            return Ok(());
        }
        let Profile {
            can_compare,
            appends,
            ..
        } = self.target.profile(table).await?;
        // An insert that the stream delivered after the comparison would undo the row's later, unlogged update.
        let until = self.database.mark().await?;
        self.repairs.read.insert(table.to_owned());
        if let Some(mirror) = self.mirror_mut(table) {
            mirror.compared = Some(now);
            if can_compare {
                mirror.doubt(Scope::Whole, until);
            }
        }
        let has_missed = !can_compare && last.is_some_and(|last| last.activity < activity);
        let code = WarningCode::NoReplicaIdentity;
        if has_missed && !self.target.accepts_missed_changes(table, code).await? {
            if let Some(guard) = appends.then(|| self.capture_mut().guard(table)).flatten() {
                guard.is_doubted = true;
                self.forget(table);
                let message = "comparing it with the source, because the server has counted updates or deletes";
                self.target.report(News::Event(table, message));
                return Ok(());
            }
            if let Some(mirror) = self.mirror_mut(table) {
                mirror.doubt(Scope::Whole, until);
            }
            self.halt_for_unlogged_updates(table);
        }
        Ok(())
    }

    /// The tables that this run has yet to compare, each with the end of its pause if that is ahead.
    fn doubted(&self, now: Duration) -> impl Iterator<Item = (&String, &Repair, Option<Duration>)> {
        let once = self.target.options().once;
        self.mirrors().iter().filter_map(move |(table, mirror)| {
            let repair = mirror
                .repair
                .as_ref()
                .filter(|repair| !once || repair.since <= self.start)?;
            let rest = self
                .repairs
                .rests
                .get(table)
                .filter(|until| !once && **until > now);
            Some((table, repair, rest.copied()))
        })
    }

    /// The positions that comparisons wait for, and when the first pause of another ends.
    pub(super) fn pending_repairs(&self, now: Duration) -> (Vec<Lsn>, Option<Duration>) {
        let rested = self.doubted(now).filter(|(.., rest)| rest.is_none());
        (
            rested.map(|(_, repair, _)| repair.until).collect(),
            self.doubted(now).filter_map(|(.., rest)| rest).min(),
        )
    }

    /// Starts the comparisons that are due, oldest first. Returns whether any started.
    pub(super) async fn advance_repairs(&mut self) -> Result<bool> {
        let position = self.database.position();
        let due = self
            .doubted(self.target.elapsed())
            .filter_map(|(table, repair, rest)| {
                let mirror = self.mirrors().get(table)?;
                let layout = mirror.source.layout();
                let is_ready = match mirror.phase() {
                    Phase::Following => true,
                    Phase::CatchingUp => layout.has_key && !mirror.source.has_snapshot(),
                    _ => false,
                };
                // The catalog may show columns that the stream has not reached.
                let is_level = self
                    .sources
                    .get(table)
                    .is_none_or(|source| source.layout() == layout);
                // Every poll that overlaps a comparison must outrank it.
                let has_changes = if D::HAS_LOG {
                    mirror.next == position
                } else {
                    !self.polls.is_running(table)
                };
                let is_current = is_level && has_changes && repair.until <= position;
                (rest.is_none() && is_ready && is_current && self.target.is_due(table))
                    .then(|| (repair.since, table.clone()))
            });
        let due: BTreeSet<_> = due.collect();
        if due.is_empty() || !self.has_room() || !self.database.is_visible().await? {
            return Ok(false);
        }
        for (_, table) in due {
            let started = match (self.mirrors().get(&table), self.sources.get(&table)) {
                _ if !self.has_room() => break,
                (Some(mirror), Some(source)) => {
                    self.start_comparison(&table, mirror.clone(), source.clone())
                        .await
                }
                // Its source is gone, so it keeps its rows.
                _ => {
                    self.mirror_mut(&table)
                        .and_then(|mirror| mirror.repair.take());
                    Ok(())
                }
            };
            if let Err(error) = started {
                self.fail(&table, error).await?;
            }
        }
        Ok(true)
    }

    async fn start_comparison(
        &mut self,
        table: &str,
        mut mirror: Mirror<D::Tracking>,
        source: D::Table,
    ) -> Result<()> {
        let Some(mut repair) = mirror.repair.take() else {
            return Ok(());
        };
        let profile = self.target.profile(table).await?;
        if !profile.can_compare {
            // Such a table keeps the rows that a truncate removes.
            match repair.scope {
                Scope::Ranges(ranges) if !ranges.adds_rows => {
                    self.capture_mut().tables.insert(table.to_owned(), mirror);
                }
                _ => self.recopy(table, "the log lacks some of its changes"),
            }
            return Ok(());
        }
        let layout = source.layout();
        let ranges = match repair.scope {
            // A verification has compared the same range on both sides.
            Scope::Ranges(ranges) if repair.limits.is_some() => {
                ranges.has_valid_bounds(&layout).then_some(ranges)
            }
            scope => usable_ranges(&*self.target, table, &layout, scope).await?,
        };
        repair.scope = ranges.clone().map_or(Scope::Whole, Scope::Ranges);
        let filter = match &ranges {
            Some(ranges) if layout.has_key && !ranges.adds_rows && !ranges.is_rewritten => {
                stored_keys(&*self.target, table, &layout, ranges).await?
            }
            _ => None,
        };
        let limits = repair.limits.as_ref();
        let plan = CopyPlan {
            cursor: limits.and_then(|limits| limits.from.clone()),
            until: limits.and_then(|limits| limits.to.clone()),
            deletes_max: limits.map(|limits| limits.deletes_max),
            filter: filter.and_then(|keys| source.condition(&keys)),
            is_exact: !source.has_ordered_key(),
            rank: Rank::Comparison(self.target.next_version(table)),
            ranges,
            ..self.plan(&mirror)
        };
        if !D::HAS_LOG {
            repair.until = plan.start;
        }
        let (is_exact, is_whole) = (plan.is_exact, plan.ranges.is_none());
        let comparer = self.target.comparer(table, &layout, &plan).await?;
        let mut tracking = mirror.source.clone();
        let copy = self
            .database
            .copy(source.clone(), plan, &mut tracking)
            .await?;
        if is_whole && !layout.has_key {
            mirror.source = tracking;
        }
        tracing::debug!(table, scope = ?repair.scope, start = %mirror.next, "started a comparison");
        mirror.comparing = Some(repair);
        let comparer = self.repairs.timed(table, comparer, self.target.clock());
        self.capture_mut().tables.insert(table.to_owned(), mirror);
        self.reads.cancel(table);
        if D::HAS_LOG && profile.keeps_history && layout.has_key {
            self.reads
                .superseded
                .insert(table.to_owned(), Superseded::default());
        }
        self.reads.spawn(table, copy, is_exact, Some(comparer));
        Ok(())
    }

    /// Keeps corrections out of a table's history where the stream has changed their rows since.
    pub(super) async fn drop_superseded(
        &mut self,
        table: &str,
        layout: &Layout,
        share: &mut TableShare,
    ) -> Result<()> {
        let is_compared = self.is_compared(table);
        let Some(superseded) = self.reads.superseded.get_mut(table).filter(|_| is_compared) else {
            return Ok(());
        };
        if let Some(changes) = &share.changes {
            superseded.note(changes, layout).await?;
        }
        if let Some(chunk) = &mut share.chunk {
            for file in std::mem::take(&mut chunk.files) {
                let needed = superseded.filter(file, layout, self.scratch.path());
                chunk.files.extend(needed.await?);
            }
        }
        if std::mem::take(&mut superseded.is_inexact) {
            let message = "rows changed during a comparison, so their earlier versions may have later values or lack \
                large ones; current rows are right";
            self.target
                .warn(table, Warning::new(WarningCode::HistoryGap, message))
                .await?;
        }
        Ok(())
    }

    pub(super) fn is_compared(&self, table: &str) -> bool {
        self.mirrors().get(table).map(Mirror::phase) == Some(Phase::Comparing)
    }

    /// Has some rows of a table compared once the stream has passed a position, and says why.
    pub(super) fn doubt(&mut self, table: &str, scope: Scope, until: Lsn, reason: &str) {
        let what = if scope == Scope::Whole {
            "it"
        } else {
            "a range of it"
        };
        let Some(mirror) = self.mirror_mut(table) else {
            return;
        };
        let is_new = mirror.repair.is_none();
        mirror.doubt(scope, until);
        if is_new {
            let message = format!("comparing {what} with the source, because {reason}");
            self.target.report(News::Event(table, &message));
        }
    }

    /// Discards the corrections of a range of a table without a key, unless the source has no rows there. The stream
    /// may have yet to deliver those rows or their deletes, which would then count twice.
    pub(super) async fn check_range(&mut self, table: &str, chunk: &mut Chunk) -> Result<()> {
        let is_unsafe = self.mirrors().get(table).is_some_and(|mirror| {
            let is_range = mirror
                .comparing
                .as_ref()
                .is_some_and(|own| own.scope != Scope::Whole);
            is_range && chunk.rows > 0 && !mirror.source.layout().has_key
        });
        if is_unsafe {
            chunk.files.clear();
            let since = self
                .mirrors()
                .get(table)
                .and_then(|own| Some(own.comparing.as_ref()?.since));
            let until = self.database.mark().await?;
            self.doubt(
                table,
                Scope::Whole,
                until,
                "it has no key, and the range has rows again",
            );
            if let Some((repair, since)) = self
                .mirror_mut(table)
                .and_then(|own| own.repair.as_mut())
                .zip(since)
            {
                repair.since = repair.since.min(since);
            }
        }
        Ok(())
    }
}
