//! Commits one batch of a mirror: a span of the log and the rows that were read from the database, for all tables at
//! once.
//!
//! A source transaction may change several tables, and readers should see it whole. But one failing table must not stop
//! the others, and some tables are still being copied in *chunks*. `commit` therefore collects each table's part of the
//! batch, leaves out the tables that fail, and commits the other parts together. For example, for the span from 100 to
//! 200:
//!
//! ```text
//! table       its part of the batch                    afterwards
//! orders      3 logged changes                         committed, and needs the log from 200
//! items       1 logged change and a chunk of its copy  committed with orders; the copy's cursor advances
//! customers   no events                                needs the log from 200, without a commit
//! invoices    a change that fails to convert           left out, and still needs the log from 100
//! ```
//!
//! Copied rows have a sequence just below the log position at which their read began, so the logged change of `items`
//! wins over an older copy of the same row, whichever is committed first.
//!
//! Invariant: a table's position in the checkpoint advances only after its events are committed, or if it had none. If
//! a chunk is not committed, its read is interrupted, and is later resumed or repeated, so no rows are skipped.

use std::collections::BTreeMap;

use arrow::array::AsArray;
use futures::TryStreamExt;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};

use super::driver::Driver;
use super::repairs::REPAIRED;
use super::source::{ChangeLog, Database, SourceTable, Span, Tracking};
use super::state::{Mirror, Phase};
use super::target::{Delivery, News, Status, Tables, Target};
use crate::{Changes, Chunk, FIRST_ROWS, Lsn, ParentChanges, Staged};

/// A table's changes from the spool, and the lookups in the database that are needed to complete them.
type Translated<D> = (Changes, Option<<D as ChangeLog>::Lookups>);

/// One table's part of a batch: its events, and the positions that the table has once they are committed.
#[derive(Default)]
pub(super) struct TableShare {
    /// The table's changes from the log or from a poll.
    pub(super) changes: Option<Staged>,
    /// The changes of the parent rows that the table's foreign keys refer to.
    pub(super) parents: ParentChanges,
    /// The rows that were read again, because those changes may have cascaded to them without being logged.
    pub(super) repairs: Vec<Staged>,
    /// The rows from a copy or a comparison.
    pub(super) chunk: Option<Chunk>,
    /// The log position before which the table will have every transaction.
    pub(super) next: Option<Lsn>,
    /// The end of the log when the database was read for this table. The table is consistent once it reaches that
    /// position.
    pub(super) complete: Option<Lsn>,
}

impl TableShare {
    /// Moves the events into a delivery for the target. Returns `None` if there is nothing to commit.
    fn delivery(&mut self, mirror: &Mirror<impl Tracking>, is_joint: bool) -> Option<Delivery> {
        // A large key range of a copy may be committed before the logged changes, so that its file is in key order.
        let has_large_range = self.changes.is_some()
            && !is_joint
            && mirror.phase() == Phase::Copying
            && mirror.copy.as_ref().is_some_and(|copy| !copy.is_exact)
            && self.chunk.as_ref().is_some_and(|chunk| {
                chunk.rows >= FIRST_ROWS && chunk.files.len() + chunk.remote.len() > 0
            });

        // An append table identifies copied rows by their file, so each chunk needs its own name.
        let name = |number: u64| match mirror.copy.as_ref().map_or(0, |copy| copy.rows) + number {
            0 => "copy".to_owned(),
            rows => format!("copy after row {rows}"),
        };
        let read = self
            .chunk
            .iter_mut()
            .flat_map(|chunk| chunk.files.drain(..))
            .chain(self.repairs.drain(..));
        let logged = self.changes.take().map(|file| ("changes".to_owned(), file));
        let files: Vec<_> = logged
            .into_iter()
            .chain((0..).map(name).zip(read))
            .collect();

        let remote = self
            .chunk
            .as_mut()
            .map(|chunk| std::mem::take(&mut chunk.remote));
        let remote = remote.unwrap_or_default();
        let local = files.iter().flat_map(|(_, file)| &file.unrepresentable);
        let unrepresentable = local.chain(remote.iter().flat_map(|file| &file.unrepresentable));
        let unrepresentable = unrepresentable.copied().collect();

        let positions = [
            (mirror.next_name(), self.next),
            (mirror.complete_name(), self.complete),
        ];

        // A copy that replaces the table is delivered even if it has no rows, because it must delete the old ones.
        let is_whole_copy = mirror.phase() == Phase::Replacing
            && self.chunk.as_ref().is_some_and(|chunk| chunk.is_last);
        (is_whole_copy || !files.is_empty() || !remote.is_empty()).then(|| Delivery {
            invalid_rows: mirror.source.unrepresentable_rows(&unrepresentable),
            files,
            remote,
            positions: positions
                .into_iter()
                .filter_map(|(name, at)| Some((name, at?.0)))
                .collect(),
            layout: mirror.source.layout(),
            is_whole_copy,
            has_large_range,
            is_joint,
        })
    }
}

impl<D: Database> Driver<'_, D> {
    /// Commits the spooled span, the finished polls and `chunks`, and advances the tables that have succeeded.
    ///
    /// The failure of one table is recorded for that table. Only an error that concerns the whole run is returned.
    pub(super) async fn commit(
        &mut self,
        span: Span,
        chunks: BTreeMap<String, Result<Chunk>>,
    ) -> Result<()> {
        // Each table's part starts with its polled or logged changes.
        let mut shares: BTreeMap<String, TableShare> = BTreeMap::new();
        let mut polls = self.take_polls(&mut shares).await?;
        for (table, changes) in self.translate(span).await? {
            match self.resolve(&table, changes, span.end).await {
                Ok(share) => shares.extend(share.map(|share| (table, share))),
                Err(error) => {
                    // The corrections of a comparison must not be committed before the changes that were logged during
                    // its read.
                    if self.is_compared(&table) && chunks.contains_key(&table) {
                        self.interrupt_read(&table);
                    }
                    self.fail(&table, error).await?;
                }
            }
        }

        // The chunks of copies and comparisons are added.
        for (table, chunk) in chunks {
            if self.target.is_halted(&table) {
                self.interrupt_read(&table);
                continue;
            }
            match (self.mirrors().get(&table).map(Mirror::phase), chunk) {
                (Some(Phase::Copying | Phase::Replacing | Phase::Comparing), Ok(mut chunk)) => {
                    self.check_range(&table, &mut chunk).await?;
                    let share = shares.entry(table.clone()).or_default();
                    let is_streamed = self
                        .mirrors()
                        .get(&table)
                        .is_some_and(|own| own.is_copying() || own.awaits_snapshot());
                    if D::HAS_LOG && chunk.is_last && is_streamed {
                        share.complete = Some(self.database.mark().await?);
                    }
                    share.chunk = Some(chunk);
                }
                (Some(Phase::Copying | Phase::Replacing | Phase::Comparing), Err(error)) => {
                    let rows = self
                        .mirrors()
                        .get(&table)
                        .and_then(|mirror| Some(mirror.copy.as_ref()?.stored_rows));
                    shares.remove(&table);
                    self.interrupt_read(&table);
                    self.fail_copy(&table, rows.unwrap_or_default(), error)
                        .await?;
                }
                // The table was altered or is being copied again, so the chunk is obsolete.
                _ => {}
            }
        }

        // The rows that an unlogged foreign key cascade may have changed are read again.
        Box::pin(self.follow_cascades(span, &mut shares)).await?;

        // The parts are converted to the tables' formats, and committed together.
        let mut deliveries = BTreeMap::new();
        for table in Vec::from_iter(shares.keys().cloned()) {
            let Some(share) = shares.get_mut(&table) else {
                continue;
            };
            match Box::pin(self.deliver(&table, share)).await {
                Ok(delivery) => deliveries.extend(delivery.map(|delivery| (table, delivery))),
                Err(error) => self.drop_share(&table, &mut shares, error).await?,
            }
        }
        let delivered: Vec<_> = deliveries.keys().cloned().collect();
        let committed = self.target.commit(deliveries).await?;
        tracing::debug!(delivered = delivered.len(), committed = committed.len(), end = %span.end, "committed a batch");

        // A table advances if it has committed, or had nothing to commit.
        for (table, share) in shares {
            if committed.contains(&table) || delivered.binary_search(&table).is_err() {
                if let Err(error) = self.advance(&table, share).await {
                    self.fail(&table, error).await?;
                }
                if let Some(on_commit) = polls.remove(&table) {
                    let checked = on_commit().await;
                    self.end_poll(&table, checked);
                }
            } else if share.chunk.is_some() {
                self.interrupt_read(&table);
            }
        }
        Ok(())
    }

    /// Leaves a table out of the batch, interrupts the read that supplied its chunk, and records the error.
    pub(super) async fn drop_share(
        &mut self,
        table: &str,
        shares: &mut BTreeMap<String, TableShare>,
        error: Error,
    ) -> Result<()> {
        if shares
            .remove(table)
            .is_some_and(|share| share.chunk.is_some())
        {
            self.interrupt_read(table);
        }
        self.fail(table, error).await
    }

    /// Applies a table's settings, such as its filter or transform, to its part of the batch. Returns the events to
    /// commit now.
    async fn deliver(&mut self, table: &str, share: &mut TableShare) -> Result<Option<Delivery>> {
        let has_events =
            share.changes.is_some() || share.chunk.is_some() || !share.repairs.is_empty();
        if has_events && !Box::pin(self.check_row_ids(table)).await? {
            return Ok(None);
        }
        let Some(mirror) = D::capture(self.target)
            .tables
            .get(table)
            .filter(|_| has_events)
        else {
            return Ok(None);
        };

        // A conversion that queries the source must see the transactions whose changes it converts.
        let layout = mirror.source.layout();
        if let Some(file) = share.changes.take() {
            if self.target.reads_source(table, &file) && !self.database.is_visible().await? {
                return Err(not_visible());
            }
            share.changes = self.target.convert(table, &layout, file, true).await?;
        }

        // Only raw rows are converted here. The rows of a comparison, or of a polled table's replacement, are converted
        // already.
        let is_raw = mirror.phase() == Phase::Copying || (D::HAS_LOG && mirror.is_copying());
        if let Some(chunk) = share.chunk.as_mut().filter(|_| is_raw) {
            for file in std::mem::take(&mut chunk.files) {
                chunk
                    .files
                    .extend(self.target.convert(table, &layout, file, false).await?);
            }
            if mirror.phase() == Phase::Replacing {
                self.reads.gather(table, chunk);
            }
        }

        self.drop_superseded(table, &layout, share).await?;
        let mirror = self.mirrors().get(table);
        let mut delivery =
            mirror.and_then(|mirror| share.delivery(mirror, self.reads.is_joint(table)));
        if let Some(delivery) = delivery.as_mut().filter(|_| !D::HAS_LOG) {
            // A poll can be repeated, so only the checkpoint has its position.
            delivery.positions.clear();
        }
        Ok(delivery)
    }

    /// Decodes the spool into the changes of each table that can take them now.
    ///
    /// A table whose position is before the start of the span is skipped, because it would miss the changes in between.
    async fn translate(&mut self, span: Span) -> Result<Vec<(String, Translated<D>)>> {
        let mirrors = D::capture(self.target).tables.iter();
        let (tables, mirrors): (Vec<_>, Vec<_>) = mirrors
            .filter(|(table, mirror)| {
                D::HAS_LOG
                    && mirror.next >= span.start
                    && !mirror.is_held()
                    && self.target.takes_log(table)
            })
            .map(|(table, mirror)| (table.clone(), (mirror.clone(), self.sources.get(table))))
            .unzip();
        let changes = self.database.translate(self.target, mirrors).await?;
        Ok(tables.into_iter().zip(changes).collect())
    }

    /// Completes the changes that depend on other rows, in the database or in the table, and returns the table's part
    /// of the batch.
    ///
    /// Returns `None` if the table cannot take the changes now, or must be copied again.
    async fn resolve(
        &mut self,
        table: &str,
        (mut changes, lookups): Translated<D>,
        end: Lsn,
    ) -> Result<Option<TableShare>> {
        if let Some(reason) = changes.take_doubt() {
            self.recopy(table, &reason);
            return Ok(None);
        }
        if let Some(error) = changes.failure.take() {
            return Err(error);
        }
        if (lookups.is_some() || changes.needs_rows())
            && self
                .mirrors()
                .get(table)
                .is_some_and(Mirror::awaits_snapshot)
        {
            // The stream moves back for these changes once the table has all its rows.
            return Ok(None);
        }

        // Values that the log lacks are read from the database, which may already have later ones.
        let mut complete = None;
        if let Some(lookups) = lookups {
            let Some(source) = self.sources.get(table) else {
                self.forget(table);
                return Ok(None);
            };
            let has_all = self.database.look_up(lookups, source, &mut changes).await?;
            let read = *complete.insert(self.database.mark().await?);
            self.goal = if has_all { self.goal } else { read };
            if let Some(superseded) = self.reads.superseded.get_mut(table) {
                superseded.is_inexact = true;
            } else if (changes.has_later_values && self.reads.warned.insert(table.to_owned()))
                || self.target.profile(table).await?.keeps_history
            {
                let message = "the log lacks generated values, or large values of rows whose key changed, so earlier versions may have \
                    later values or NULL; current rows are right; REPLICA IDENTITY FULL prevents this, except for \
                    columns that a user-defined function generates";
                let warning = Warning::new(WarningCode::HistoryGap, message);
                self.target.warn(table, warning).await?;
            }
        }

        // In a table without a key, each delete must be matched with a stored row. Unless the table filters its rows, a
        // delete without a match shows that the table differs from its source.
        if changes.needs_rows() {
            Box::pin(self.offer_rows(table, &mut changes)).await?;
        }
        let parents = std::mem::take(&mut changes.parents);
        let (file, unmatched) = changes.finish()?;
        if unmatched > 0 && !self.target.profile(table).await?.filters_rows {
            self.recopy(
                table,
                "it has no key, and lacks a row that the source deleted",
            );
            return Ok(None);
        }

        Ok(Some(TableShare {
            changes: file,
            parents,
            next: self.mirrors().get(table).map(|mirror| mirror.next.max(end)),
            complete,
            ..TableShare::default()
        }))
    }

    /// Scans the row ids of a table without a key, until it has found the rows that the deletes in `changes` refer to.
    async fn offer_rows(&self, table: &str, changes: &mut Changes) -> Result<()> {
        let invalid = || Error::internal("a table without a key has no row ids");
        let rows = self
            .target
            .stored_rows(table, &changes.layout().keys(), None)
            .await?;
        let mut rows = rows.ok_or_else(invalid)?;

        while changes.needs_rows()
            && let Some(batch) = rows.try_next().await?
        {
            let ids = batch
                .columns()
                .first()
                .and_then(|column| column.as_string_opt::<i32>());
            ids.ok_or_else(invalid)?
                .iter()
                .flatten()
                .try_for_each(|id| changes.offer(id))?;
        }
        Ok(())
    }

    /// Records in the checkpoint that a table's part of the batch is committed, and ends the copy or comparison that it
    /// completes.
    async fn advance(&mut self, table: &str, share: TableShare) -> Result<()> {
        let estimate = self.sources.get(table).map_or(0, SourceTable::rows);
        let now_ms = self.target.now_ms();
        let Some(mirror) = self.mirror_mut(table) else {
            return Ok(());
        };

        // The table's positions and the cursor of its copy advance.
        mirror.complete = mirror.complete.max(share.complete.unwrap_or_default());
        let (mut news, mut compared) = (None, None);
        let mut copied_rows = 0;
        if let Some(chunk) = share.chunk {
            copied_rows = mirror.copy.as_ref().map_or(0, |copy| copy.rows) + chunk.rows as u64;
            if !D::HAS_LOG && chunk.is_last {
                if Self::is_unread(mirror) {
                    news = Some(progress(chunk.rows as u64, None, 0));
                }
                mirror.end_full_read();
            }
            compared = mirror.comparing.take();
            if let Some(copy) = &mut mirror.copy {
                (copy.rows, copy.cursor) = (copy.rows + chunk.rows as u64, chunk.cursor);
                news = Some(progress(
                    copy.rows,
                    (!chunk.is_last).then_some(estimate),
                    now_ms.abs_diff(copy.time_ms),
                ));
            }
            mirror.copy.take_if(|_| chunk.is_last);
        }
        mirror.advance(share.next.unwrap_or_default());

        // The table's status and progress are reported.
        let (is_copied, next, complete) = (!mirror.is_copying(), mirror.next, mirror.complete);
        // A failed comparison stays the table's error until one succeeds.
        let is_repaired = !mirror.is_in_doubt();
        let is_current = !D::HAS_LOG || Some(next) >= self.capture().position;
        if is_copied && is_current && (is_repaired || compared.is_some()) {
            self.target.succeed(table);
        }
        if let Some(news) = &news {
            self.target.report(News::Progress(table, news));
        }

        // A finished read is cleaned up. A single run must then continue until the table is consistent.
        let has_copied = news.is_some() && is_copied;
        if has_copied || compared.is_some() {
            tracing::debug!(table, %complete, has_copied, "finished a read");
            self.reads.cancel(table);
            if D::HAS_LOG {
                self.goal = self.goal.max(complete);
            }
        }
        if compared.is_some() {
            self.repairs
                .end_comparison(table, self.target.elapsed(), D::HAS_LOG);
        }

        // A finished copy, or a comparison of the whole table, withdraws the warnings about differences that it has
        // removed.
        if has_copied {
            self.cascades.note_copied(table, complete);
            self.store_text_comparisons(table).await;
            self.target.note_copy(table, copied_rows);
            self.capture_mut().unguard(table);
            self.target
                .withdraw(table, &[WarningCode::SourceTableMissing])
                .await?;
        } else if D::HAS_LOG && compared.is_some_and(|repair| repair.is_complete()) {
            // A comparison does not reveal the foreign keys that the account cannot see, so the warning about them
            // remains.
            let lasting = self
                .sources
                .get(table)
                .map(|source| source.warnings(true))
                .unwrap_or_default();
            let lasts = |code| {
                code == WarningCode::CascadeNotLogged && lasting.iter().any(|own| own.is(code))
            };
            let ended = Vec::from_iter(REPAIRED.into_iter().filter(|code| !lasts(*code)));
            self.target.withdraw(table, &ended).await?;
        }
        Ok(())
    }
}

/// Returns the error for a logged transaction that queries of the source cannot see yet.
#[must_use]
pub fn not_visible() -> Error {
    Error::new(
        Code::Unavailable,
        "a committed transaction is not visible to queries yet",
    )
    .with_hint("check the database's synchronous standbys")
}

/// Formats the progress of a copy. `estimate` is the expected number of rows, and is `None` after the last chunk.
fn progress(rows: u64, estimate: Option<u64>, spent_ms: u64) -> String {
    match estimate {
        None => format!("copied all {rows} rows"),
        Some(estimate) if estimate > rows => {
            let seconds = spent_ms.saturating_mul(estimate - rows) / rows.max(1) / 1000;
            format!("copied {rows} of about {estimate} rows; about {seconds} s left")
        }
        Some(_) => format!("copied {rows} rows"),
    }
}
