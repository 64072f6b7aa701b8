//! Starts copies.
//!
//! A copy needs every earlier transaction to be visible, and every later one to be in the stream. So the table is
//! published; a barrier waits for the transactions that may have written to it before; the stream passes the end of the
//! log after that; and the transactions that it delivered meanwhile become visible. The copy starts at its position then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidegate_change::{Code, Result, WarningCode};

use super::driver::Driver;
use super::guards::StoredRows;
use super::settling::Settling;
use super::source::{Database, SourceTable};
use super::state::{CopyProgress, Mirror};
use super::target::{Checkpoint, News, Prepared, Status, Tables, Target};
use crate::{CopyPlan, Lsn, Problem};

const BARRIER_POLL: Duration = Duration::from_millis(100);
/// A wait that lasts longer is reported, and polled less often.
const SLOW_WAIT: Duration = Duration::from_secs(5);

/// The warnings about a source's definition that a copy raises again if they still hold.
const SOURCE_WARNINGS: [WarningCode; 5] = [
    WarningCode::ColumnSkipped,
    WarningCode::SourceTableSkipped,
    WarningCode::NoReplicaIdentity,
    WarningCode::PartitionIdentity,
    WarningCode::CascadeNotLogged,
];

/// A published table that waits for its copy.
struct Waiting<T> {
    /// Any change to it restarts the wait, so that all events after the copy's start have these columns.
    source: T,
    /// Its entry in [`Copies::barriers`].
    round: usize,
    /// What it will add to the checkpoint.
    bytes: usize,
}

pub(super) struct Copies<T> {
    /// The tables without a mirror that may have to begin a wait, or begin it again.
    wanted: BTreeSet<String>,
    waiting: BTreeMap<String, Waiting<T>>,
    /// The barriers that tables wait for, in the order of raising, each with the end of the log after it had passed.
    barriers: Vec<(u64, Option<Lsn>)>,
    /// When the last barrier was raised, and whether the wait for it was reported.
    raised: (Duration, bool),
    pub(super) settling: Settling,
}

impl<T> Default for Copies<T> {
    fn default() -> Self {
        Self {
            wanted: BTreeSet::new(),
            waiting: BTreeMap::new(),
            barriers: Vec::new(),
            raised: (Duration::ZERO, false),
            settling: Settling::default(),
        }
    }
}

impl<T> Copies<T> {
    pub(super) fn cancel(&mut self, table: &str) {
        self.waiting.remove(table);
        if self.waiting.is_empty() {
            self.barriers.clear();
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// How often to check whether a copy may start.
    pub(super) fn poll_interval(&self, now: Duration) -> Option<Duration> {
        self.waiting
            .keys()
            .any(|table| !self.settling.contains(table))
            .then(|| match now < self.raised.0 + SLOW_WAIT {
                true => BARRIER_POLL,
                false => Duration::from_secs(1),
            })
    }

    /// The positions that copies wait for.
    pub(super) fn awaited(&self) -> impl Iterator<Item = Lsn> {
        self.barriers.iter().filter_map(|(_, until)| *until)
    }
}

impl<D: Database> Driver<'_, D> {
    /// Has a table copied if it has a source and no mirror.
    pub(super) fn want_copy(&mut self, table: &str) {
        if self.capture().get(table).is_none() {
            self.copies.wanted.insert(table.to_owned());
            self.unmeasured.insert(table.to_owned());
        }
    }

    /// The tables whose copy has yet to start. A name may repeat.
    pub(super) fn unstarted(&self) -> impl Iterator<Item = &String> {
        let tables = self.copies.waiting.keys().chain(&self.copies.wanted);
        tables.filter(|table| self.sources.contains_key(*table) && D::feeds(self.target, table))
    }

    /// Moves each table that needs a copy towards it. Returns whether any copy started.
    pub(super) async fn advance_copies(&mut self) -> Result<bool> {
        self.publish().await?;
        // ORDER: publishing extends the delays of the tables that have changed again.
        self.copies.settling.release(self.catalog_read);
        let may_start = self.pass_barriers().await?;
        let (mut has_started, mut failed) = (false, BTreeSet::new());
        while self.has_room()
            && let Some((table, source)) = self.next_copy(may_start, &failed)
        {
            has_started = true;
            if let Err(error) = Box::pin(self.start_copy(&table, source)).await {
                self.interrupt_read(&table);
                self.fail(&table, error).await?;
                failed.insert(table);
            }
        }
        Ok(has_started)
    }

    /// A copy that can resume, or else one that can start.
    fn next_copy(&self, may_start: bool, failed: &BTreeSet<String>) -> Option<(String, D::Table)> {
        let is_paused = |(table, mirror): &(&String, &Mirror<D::Tracking>)| {
            mirror.is_copying() && !self.reads.is_running(table)
        };
        let has_passed = |(_, until): &(u64, Option<Lsn>)| {
            until.is_some_and(|at| at <= self.database.position())
        };
        let barriers = &self.copies.barriers;
        let may_start = may_start && barriers.iter().any(has_passed);
        let waiting = self.copies.waiting.iter().take_while(|_| may_start);
        let ready = waiting.filter(|(_, own)| barriers.get(own.round).is_some_and(has_passed));
        let ready = ready.filter(|(table, _)| !self.copies.settling.contains(table));
        let paused = self
            .mirrors()
            .iter()
            .filter(is_paused)
            .map(|(table, _)| table);
        paused
            .chain(ready.map(|(table, _)| table))
            .filter(|table| self.target.is_due(table) && !failed.contains(*table))
            .find_map(|table| Some((table.clone(), self.sources.get(table)?.clone())))
    }

    /// Takes the wanted tables that must begin a wait now. One that has failed stays wanted.
    fn take_wanted(&mut self) -> Vec<(String, D::Table)> {
        let mut due = Vec::new();
        for table in std::mem::take(&mut self.copies.wanted) {
            let source = self
                .sources
                .get(&table)
                .filter(|_| self.capture().get(&table).is_none());
            let known = self.copies.waiting.get(&table).map(|own| &own.source);
            if known
                .zip(source)
                .is_some_and(|(known, source)| known.has_shape_of(source))
            {
                continue;
            }
            if known.is_some() {
                self.copies.settling.extend(&table, self.target.elapsed());
            }
            self.copies.cancel(&table);
            match source {
                Some(source) if self.target.is_due(&table) => due.push((table, source.clone())),
                Some(_) => drop(self.copies.wanted.insert(table)),
                None => {}
            }
        }
        due
    }

    /// Publishes the tables that need a copy, and raises a barrier for them.
    async fn publish(&mut self) -> Result<()> {
        let due = self.take_wanted();
        if due.is_empty() {
            return Ok(());
        }
        let mut reserved: usize = self.copies.waiting.values().map(|own| own.bytes).sum();
        let (mut new, mut has_published) = (Vec::new(), false);
        for (table, source) in due {
            let bytes = D::tracked_bytes(&source);
            let mut outcome = Problem::check(&source.problems())
                .and_then(|()| self.target.check_room(&table, reserved + bytes));
            if outcome.is_ok() {
                let published = self.database.publish(&source).await;
                outcome = published.map(|is_new| has_published |= is_new);
            }
            self.want_copy(&table);
            match outcome {
                Ok(()) => {
                    reserved += bytes;
                    new.push((table, bytes));
                }
                Err(error) => self.fail(&table, error).await?,
            }
        }
        if new.is_empty() {
            return Ok(());
        }
        if has_published {
            Box::pin(self.read_catalog()).await?;
        }
        let (barrier, round) = (
            self.database.raise_barrier().await?,
            self.copies.barriers.len(),
        );
        self.copies.barriers.push((barrier, None));
        self.copies.raised = (self.target.elapsed(), false);
        for (table, bytes) in new {
            if let Some(source) = self
                .sources
                .get(&table)
                .filter(|own| own.is_published())
                .cloned()
            {
                self.copies.waiting.insert(
                    table,
                    Waiting {
                        source,
                        round,
                        bytes,
                    },
                );
            }
        }
        // The second reading may have changed or removed the source of a table that was waiting already.
        let due = self.take_wanted();
        self.copies
            .wanted
            .extend(due.into_iter().map(|(table, _)| table));
        Ok(())
    }

    /// Notes the barriers that have passed. Returns whether every streamed transaction is visible.
    async fn pass_barriers(&mut self) -> Result<bool> {
        let (copies, database) = (&mut self.copies, &mut self.database);
        if !copies.has_waiting() {
            return Ok(false);
        }
        let mut held: Vec<_> = copies.barriers.iter_mut().collect();
        held.retain(|(_, until)| until.is_none());
        if !held.is_empty() {
            let horizon = database.horizon().await?;
            let (passed, blocked): (Vec<_>, Vec<_>) = held
                .into_iter()
                .partition(|(barrier, _)| *barrier < horizon);
            if !passed.is_empty() {
                let end = Some(database.mark().await?);
                passed.into_iter().for_each(|(_, until)| *until = end);
            }
            let is_slow = self.target.elapsed() > copies.raised.0 + SLOW_WAIT;
            if let Some((barrier, _)) = blocked.first().filter(|_| is_slow && !copies.raised.1) {
                let blockers = database.blockers(*barrier).await?;
                let text = format!("a copy waits for open transactions to end: {blockers}");
                self.target.report(News::Notice(&text));
                copies.raised.1 = true;
            }
        }
        database.is_visible().await
    }

    /// Starts a table's copy, or resumes it.
    async fn start_copy(&mut self, table: &str, source: D::Table) -> Result<()> {
        let is_new = self.copies.waiting.contains_key(table);
        let Some(stored_rows) = (if is_new {
            self.admit_copy(table, &source)
        } else {
            Some(StoredRows::Replaced)
        }) else {
            return Ok(());
        };
        let (mirror, is_joint) = match is_new {
            true => {
                let layout = source.layout();
                // The comparisons of a polled table reject duplicate keys.
                let is_indexed = source.has_ordered_key() || !D::HAS_LOG;
                let prepared = match self
                    .target
                    .prepare(table, &layout, is_indexed, stored_rows)
                    .await
                {
                    Err(error)
                        if !stored_rows.are_replaced() && error.code() == Code::TableDiffers =>
                    {
                        return self.fail_copy(table, stored_rows, error).await;
                    }
                    prepared => prepared?,
                };
                let mirror = self
                    .new_mirror(table, &source, prepared, stored_rows)
                    .await?;
                (Some(mirror), prepared.is_joint)
            }
            false => (self.mirrors().get(table).cloned(), false),
        };
        self.copies.cancel(table);
        let Some((progress, mut mirror)) =
            mirror.and_then(|mirror| Some((mirror.copy.clone()?, mirror)))
        else {
            return Ok(());
        };
        // A comparison writes only the differences, and enforces the limit on deletes and the uniqueness of keys.
        if !D::HAS_LOG && !progress.is_atomic && (progress.replaces || progress.is_exact) {
            let verb = if progress.replaces {
                "comparing it with"
            } else {
                "copying"
            };
            self.target
                .report(News::Progress(table, &format!("{verb} {}", source.name())));
            self.capture_mut().begin_with_comparison(table, mirror);
            return Ok(());
        }
        let verb = if is_new {
            "copying"
        } else {
            "resuming the copy of"
        };
        let message = format!("{verb} {}", source.name());
        self.target.report(News::Progress(table, &message));
        let plan = CopyPlan {
            start: progress.start,
            time_micros: if D::HAS_LOG {
                progress.time_ms.saturating_mul(1000)
            } else {
                progress.start.0
            },
            is_exact: progress.is_exact,
            cursor: progress.cursor,
            copied_rows: progress.rows,
            // An atomic copy keeps all its chunks until the last.
            memory: self
                .target
                .staging_memory()
                .filter(|_| !progress.is_atomic && progress.stored_rows.are_replaced()),
            ordinal: self.target.next_version(table),
            // Without a log, the replacer deletes by key instead of truncating.
            replaces: progress.replaces && (D::HAS_LOG || !source.layout().has_key),
            may_divide: !progress.is_exact && self.target.takes_remote_files(table),
            ..self.plan(&mirror)
        };
        let replacer = if progress.stored_rows.are_replaced() {
            self.database
                .replacer(&source, &plan)
                .filter(|_| progress.is_atomic)
        } else {
            let deletes_max = (progress.stored_rows == StoredRows::Checked).then_some(0);
            let plan = CopyPlan {
                deletes_max,
                ..plan.clone()
            };
            Some(self.target.comparer(table, &source.layout(), &plan).await?)
        };
        let copy = self.database.copy(source, plan, &mut mirror.source).await?;
        tracing::debug!(table, phase = ?mirror.phase(), start = %progress.start, "started a copy");
        self.capture_mut().uncopied.remove(table);
        self.capture_mut().tables.insert(table.to_owned(), mirror);
        self.reads.spawn(table, copy, progress.is_exact, replacer);
        if is_joint {
            self.join_copy(table);
        }
        Ok(())
    }

    /// A read of all rows that starts now, at the table's position.
    pub(super) fn plan(&self, mirror: &Mirror<D::Tracking>) -> CopyPlan {
        CopyPlan {
            epoch: mirror.epoch,
            row_ids: mirror.row_ids.clone().unwrap_or_default(),
            start: if D::HAS_LOG {
                mirror.next
            } else {
                self.database.position()
            },
            time_micros: if D::HAS_LOG {
                self.target.now_ms().saturating_mul(1000)
            } else {
                self.database.position().0
            },
            rows_max: self.target.options().rows_max,
            directory: self.scratch.path().to_owned(),
            ..CopyPlan::default()
        }
    }

    /// The mirror for a copy that starts at the stream's position.
    async fn new_mirror(
        &mut self,
        table: &str,
        source: &D::Table,
        prepared: Prepared,
        stored_rows: StoredRows,
    ) -> Result<Mirror<D::Tracking>> {
        let layout = source.layout();
        let row_ids = match layout.has_key {
            true => None,
            false => Some(self.target.row_ids(table, &layout).await?),
        };
        if row_ids.as_ref().is_some_and(|ids| ids.is_revealing) {
            let warning = super::revealing_row_ids(super::MirrorName::parse(table).table);
            self.target.warn(table, warning).await?;
        }
        let warnings = source.warnings(self.target.profile(table).await?.can_compare);
        let has_ended = |code: &WarningCode| warnings.iter().all(|warning| !warning.is(*code));
        let ended = Vec::from_iter(SOURCE_WARNINGS.into_iter().filter(has_ended));
        self.target.withdraw(table, &ended).await?;
        for warning in warnings {
            self.target.warn(table, warning).await?;
        }
        let (start, time_ms) = (self.database.position(), self.target.now_ms());
        // The stream has passed the activity that was read before the wait, but perhaps not a later one.
        let waiting = self.copies.waiting.get(table).map(|own| &own.source);
        let compared = self
            .repairs
            .begin_whole(table, waiting.unwrap_or(source), time_ms);
        Ok(Mirror {
            source: self.database.track(source),
            epoch: self.target.next_version(table),
            selection: self.target.selection(table),
            row_ids,
            next: start,
            copy: Some(CopyProgress {
                stored_rows,
                start,
                time_ms,
                is_exact: !source.has_ordered_key() || (D::HAS_LOG && prepared.needs_snapshot),
                is_atomic: prepared.is_atomic,
                replaces: prepared.replaces,
                cursor: None,
                rows: 0,
            }),
            complete: start,
            gone: None,
            is_altering: false,
            repair: None,
            comparing: None,
            compared,
        })
    }
}
