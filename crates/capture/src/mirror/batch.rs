//! Commits one spool, and the chunks that are ready, to all tables at once.

use std::collections::BTreeMap;

use arrow::array::AsArray;
use futures::TryStreamExt;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};

use super::driver::Driver;
use super::repairs::REPAIRED;
use super::source::{ChangeLog, Database, SourceTable, Span, Tracking};
use super::state::{Mirror, Phase};
use super::target::{Delivery, News, Status, Tables, Target};
use crate::{Changes, Chunk, FIRST_ROWS, Lsn, ParentChanges, Scope, Staged};

type Translated<D> = (Changes, Option<<D as ChangeLog>::Lookups>);

/// What one table gets, and what it has once that is committed.
#[derive(Default)]
pub(super) struct Share {
    pub(super) changes: Option<Staged>,
    /// What happened to the rows that its foreign keys refer to.
    pub(super) parents: ParentChanges,
    /// The rows that were read again because of that.
    pub(super) repairs: Vec<Staged>,
    pub(super) chunk: Option<Chunk>,
    pub(super) next: Option<Lsn>,
    pub(super) complete: Option<Lsn>,
}

impl Share {
    /// Takes its events; none if it has none to commit.
    fn delivery(&mut self, mirror: &Mirror<impl Tracking>, is_joint: bool) -> Option<Delivery> {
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
    pub(super) async fn commit(
        &mut self,
        span: Span,
        chunks: BTreeMap<String, Result<Chunk>>,
    ) -> Result<()> {
        let mut shares: BTreeMap<String, Share> = BTreeMap::new();
        let mut polls = self.take_polls(&mut shares).await?;
        for (table, changes) in self.translate(span).await? {
            match self.resolve(&table, changes, span.end).await {
                Ok(share) => shares.extend(share.map(|share| (table, share))),
                Err(error) => {
                    // Corrections must not be committed before the changes during their read.
                    if self.is_compared(&table) && chunks.contains_key(&table) {
                        self.interrupt_read(&table);
                    }
                    self.fail(&table, error).await?;
                }
            }
        }
        for (table, chunk) in chunks {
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
                    shares.remove(&table);
                    self.interrupt_read(&table);
                    self.fail(&table, error).await?;
                }
                // It was altered or is copied again, so the chunk is obsolete.
                _ => {}
            }
        }
        Box::pin(self.follow_cascades(span, &mut shares)).await?;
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

    /// Leaves a table out of the batch.
    pub(super) async fn drop_share(
        &mut self,
        table: &str,
        shares: &mut BTreeMap<String, Share>,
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

    /// Applies a table's settings to its share, and takes the events that it commits now.
    async fn deliver(&mut self, table: &str, share: &mut Share) -> Result<Option<Delivery>> {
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
        let layout = mirror.source.layout();
        if let Some(file) = share.changes.take() {
            if self.target.reads_source(table, &file) && !self.database.is_visible().await? {
                return Err(not_visible());
            }
            share.changes = self.target.convert(table, &layout, file, true).await?;
        }
        // A comparer or a replacer has converted its rows already.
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

    /// The changes of each table that the spool continues.
    async fn translate(&mut self, span: Span) -> Result<Vec<(String, Translated<D>)>> {
        let mirrors = D::capture(self.target).tables.iter();
        let (tables, mirrors): (Vec<_>, Vec<_>) = mirrors
            .filter(|(table, mirror)| {
                D::HAS_LOG
                    && mirror.next >= span.start
                    && !mirror.is_held()
                    && self.target.is_due(table)
            })
            .map(|(table, mirror)| (table.clone(), (mirror.clone(), self.sources.get(table))))
            .unzip();
        let changes = self.database.translate(self.target, mirrors).await?;
        Ok(tables.into_iter().zip(changes).collect())
    }

    /// Completes the changes that depend on other rows. None if the table cannot take them now.
    async fn resolve(
        &mut self,
        table: &str,
        (mut changes, lookups): Translated<D>,
        end: Lsn,
    ) -> Result<Option<Share>> {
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
            // The stream returns for these changes when the table has all its rows.
            return Ok(None);
        }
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
        Ok(Some(Share {
            changes: file,
            parents,
            next: self.mirrors().get(table).map(|mirror| mirror.next.max(end)),
            complete,
            ..Share::default()
        }))
    }

    /// Scans the row ids of a table without a key, for the rows that its deletes mean.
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

    /// Records a share as committed.
    async fn advance(&mut self, table: &str, share: Share) -> Result<()> {
        let estimate = self.sources.get(table).map_or(0, SourceTable::rows);
        let now_ms = self.target.now_ms();
        let Some(mirror) = self.mirror_mut(table) else {
            return Ok(());
        };
        mirror.complete = mirror.complete.max(share.complete.unwrap_or_default());
        let (mut news, mut compared) = (None, None);
        if let Some(chunk) = share.chunk {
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
        let has_copied = news.is_some() && is_copied;
        if has_copied || compared.is_some() {
            tracing::debug!(table, %complete, has_copied, "finished a read");
            self.reads.cancel(table);
            if D::HAS_LOG {
                self.goal = self.goal.max(complete);
            }
        }
        if compared.is_some() {
            self.end_comparison(table);
        }
        if has_copied {
            self.cascades.note_copied(table, complete);
            self.target
                .withdraw(
                    table,
                    &[
                        WarningCode::SourceTableMissing,
                        WarningCode::ChangesNotMirrored,
                    ],
                )
                .await?;
        } else if D::HAS_LOG && compared.is_some_and(|repair| repair.scope == Scope::Whole) {
            // A comparison does not reveal the foreign keys that the account cannot see.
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

/// The error for changes whose rows the source cannot be asked for yet.
#[must_use]
pub fn not_visible() -> Error {
    Error::new(
        Code::Unavailable,
        "a committed transaction is not visible to queries yet",
    )
    .with_hint("check the database's synchronous standbys")
}

/// Describes a copy. `estimate` is none after its last chunk.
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
