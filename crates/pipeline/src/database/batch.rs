//! Commits one spool, and the chunks that are ready, to all tables at once.

use std::collections::BTreeMap;

use arrow::array::AsArray;
use tidegate_apply::SourceInput;
use tidegate_capture::{Changes, Chunk, Layout, Lsn, Staged};
use tidegate_change::spec::{OnInvalid, OnTruncate, OnUnrepresentable};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::FileFormat;
use tidegate_query::ReadOptions;

use super::driver::Driver;
use super::source::{Database, SourceTable, Span, Tracking};
use super::state::Mirror;
use super::{Transform, events};
use crate::session::Delivery;
use crate::staging::source_file;

type Translated<D> = (Changes, Option<<D as Database>::Lookups>);

/// What one table gets, and what it has once that is committed.
#[derive(Default)]
struct Share {
    changes: Option<Staged>,
    chunk: Option<Chunk>,
    next: Option<Lsn>,
    complete: Option<Lsn>,
}

impl Share {
    /// None if it has no events.
    fn delivery(&self, mirror: &Mirror<impl Tracking>) -> Option<Delivery> {
        let chunk = self.chunk.as_ref().and_then(|chunk| chunk.file.as_ref());
        // An append table identifies copied rows by their file, so each chunk needs its own name.
        let name = match mirror.copy.as_ref().map_or(0, |copy| copy.rows) {
            0 => "copy".to_owned(),
            rows => format!("copy after row {rows}"),
        };
        let files = [(self.changes.as_ref(), "changes"), (chunk, name.as_str())];
        let staged = files.iter().filter_map(|(file, _)| *file);
        let unrepresentable = staged.flat_map(|file| file.unrepresentable.iter().copied());
        let invalid_rows = mirror
            .source
            .unrepresentable_rows(&unrepresentable.collect());
        let files = files.into_iter().filter_map(|(file, name)| {
            let input = SourceInput::Path(file?.path.to_path_buf());
            Some(source_file(name, input, Some(FileFormat::Arrow)))
        });
        let positions = [
            (mirror.next_name(), self.next),
            (mirror.complete_name(), self.complete),
        ];
        let positions = positions.into_iter();
        let delivery = Delivery {
            files: files.collect(),
            positions: positions
                .filter_map(|(name, at)| Some((name, at?.0)))
                .collect(),
            keys: mirror.source.layout().keys(),
            invalid_rows,
            ..Delivery::default()
        };
        (!delivery.files.is_empty()).then_some(delivery)
    }
}

impl<D: Database> Driver<'_, D> {
    pub(super) async fn commit(
        &mut self,
        span: Span,
        chunks: BTreeMap<String, Result<Chunk>>,
    ) -> Result<()> {
        let changes = self.translate(span).await?;
        let mut shares: BTreeMap<String, Share> = BTreeMap::new();
        for (table, changes) in changes {
            match self.resolve(&table, changes, span.end).await {
                Ok(share) => shares.extend(share.map(|share| (table, share))),
                Err(error) => self.fail(&table, error).await?,
            }
        }
        for (table, chunk) in chunks {
            match chunk {
                // It is copied again, so the chunk is obsolete.
                _ if !self.mirrors().contains_key(&table) => {}
                Ok(chunk) => {
                    let share = shares.entry(table).or_default();
                    if chunk.is_last {
                        share.complete = Some(self.database.mark().await?);
                    }
                    share.chunk = Some(chunk);
                }
                Err(error) => {
                    shares.remove(&table);
                    self.interrupt_copy(&table);
                    self.fail(&table, error).await?;
                }
            }
        }
        for table in Vec::from_iter(shares.keys().cloned()) {
            if let Some(share) = shares.get_mut(&table)
                && let Err(error) = Box::pin(self.convert(&table, share)).await
            {
                if shares.remove(&table).is_some_and(|own| own.chunk.is_some()) {
                    self.interrupt_copy(&table);
                }
                self.fail(&table, error).await?;
            }
        }
        let deliveries = shares.iter().filter_map(|(table, share)| {
            Some((table.clone(), share.delivery(self.mirrors().get(table)?)?))
        });
        let deliveries: BTreeMap<_, _> = deliveries.collect();
        let delivered: Vec<_> = deliveries.keys().cloned().collect();
        let committed = self.session.commit(deliveries).await?;
        for (table, share) in shares {
            if committed.contains(&table) || delivered.binary_search(&table).is_err() {
                self.advance(&table, share);
            } else if share.chunk.is_some() {
                self.interrupt_copy(&table);
            }
        }
        Ok(())
    }

    /// A table's transform, for a source with these columns.
    pub(super) async fn transform(
        &self,
        table: &str,
        layout: &Layout,
    ) -> Result<Option<Transform>> {
        match self.session.target(table) {
            Some(target) => Transform::of(&self.session.host, target, layout).await,
            None => Ok(None),
        }
    }

    /// Applies the settings that the table itself cannot: `on_truncate: fail`, `transform` and `mode: append`.
    async fn convert(&self, table: &str, share: &mut Share) -> Result<()> {
        let Some((target, mirror)) = self.session.target(table).zip(self.mirrors().get(table))
        else {
            return Ok(());
        };
        if let Some(file) = share
            .changes
            .as_ref()
            .filter(|_| target.on_truncate == OnTruncate::Fail)
            && events::has_truncate(file).await?
        {
            let name = self.session.spec.name();
            return Err(Error::new(Code::TruncateRefused, "the source table was truncated").with_hint(format!(
                "to accept that, run `tidegate pipeline recopy {name} --table {table}`; to keep the rows, set on_truncate: ignore"
            )));
        }
        if share.changes.is_none() && share.chunk.is_none() {
            return Ok(());
        }
        let (layout, directory) = (mirror.source.layout(), self.scratch.path());
        let (transform, appends) = (self.transform(table, &layout).await?, target.appends());
        let chunk = share.chunk.as_mut().map(|chunk| (&mut chunk.file, false));
        for (slot, deletes_filtered) in chunk.into_iter().chain([(&mut share.changes, !appends)]) {
            if let Some((transform, file)) = transform.as_ref().zip(slot.as_ref()) {
                *slot = transform.apply(file, deletes_filtered, directory).await?;
            }
            if let Some(file) = slot.as_ref().filter(|_| appends) {
                *slot = events::without_old_keys(file, &layout, directory).await?;
            }
        }
        Ok(())
    }

    /// The changes of each table that the spool continues.
    async fn translate(&mut self, span: Span) -> Result<Vec<(String, Translated<D>)>> {
        let mirrors = self.mirrors().iter();
        let (tables, mirrors): (Vec<_>, Vec<_>) = mirrors
            .filter(|(table, mirror)| mirror.next >= span.start && self.session.is_due(table))
            .map(|(table, mirror)| (table.clone(), mirror.clone()))
            .unzip();
        let host = &self.session.host;
        let _turn = self.session.options.stop.guard(host.staging_turn()).await?;
        let changes = self.database.translate(mirrors).await?;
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
        let is_copying = (self.mirrors().get(table)).is_some_and(Mirror::is_copying_exactly);
        if is_copying && (lookups.is_some() || changes.needs_rows()) {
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
        }
        if changes.needs_rows() {
            Box::pin(self.offer_rows(table, &mut changes)).await?;
        }
        let (file, unmatched) = changes.finish()?;
        if unmatched > 0 && !self.filters_rows(table).await? {
            self.recopy(
                table,
                "it has no key, and lacks a row that the source deleted",
            );
            return Ok(None);
        }
        Ok(Some(Share {
            changes: file,
            chunk: None,
            next: self.mirrors().get(table).map(|own| own.next.max(end)),
            complete,
        }))
    }

    /// Whether the table's settings may keep rows of the source out of it.
    async fn filters_rows(&self, table: &str) -> Result<bool> {
        let (_, spec) = self.session.host.sink.latest(table).await?;
        Ok(self.session.transform_of(table).is_some()
            || !spec.expectations.is_empty()
            || spec.apply_as_deletes.is_some()
            || spec.on_invalid == OnInvalid::Quarantine
            || spec.on_unrepresentable == OnUnrepresentable::Quarantine)
    }

    /// Scans the row ids of a table without a key, for the rows that its deletes mean.
    async fn offer_rows(&self, table: &str, changes: &mut Changes) -> Result<()> {
        let sink = &self.session.host.sink;
        let (snapshot, spec) = sink.latest(table).await?;
        let options = ReadOptions {
            columns: Some(spec.keys),
            ..ReadOptions::default()
        };
        let root = sink.tables().reader().root(table)?;
        let mut rows = tidegate_query::read(&root, &snapshot, &options)?;
        while changes.needs_rows()
            && let Some(batch) = rows.next_batch().await?
        {
            let ids = batch.columns().first();
            let ids = ids.and_then(|column| column.as_string_opt::<i32>());
            let ids = ids.ok_or_else(|| Error::internal("row ids are not strings"))?;
            ids.iter().flatten().try_for_each(|id| changes.offer(id))?;
        }
        Ok(())
    }

    fn advance(&mut self, table: &str, share: Share) {
        let estimate = self.sources.get(table).map_or(0, SourceTable::rows);
        let now_ms = self.session.host.now_ms();
        let Some(mirror) = self.mirror_mut(table) else {
            return;
        };
        mirror.complete = mirror.complete.max(share.complete.unwrap_or_default());
        let mut news = None;
        if let Some((copy, chunk)) = mirror.copy.as_mut().zip(share.chunk) {
            copy.rows += chunk.rows as u64;
            copy.cursor = chunk.cursor;
            let (rows, spent_ms) = (copy.rows, now_ms.abs_diff(copy.time_ms));
            news = Some(match estimate.saturating_sub(rows) {
                left if left > 0 && !chunk.is_last => {
                    let seconds = spent_ms.saturating_mul(left) / rows.max(1) / 1000;
                    format!("copied {rows} of about {estimate} rows; about {seconds} s left")
                }
                _ if chunk.is_last => format!("copied all {rows} rows"),
                _ => format!("copied {rows} rows"),
            });
            mirror.copy.take_if(|_| chunk.is_last);
        }
        mirror.advance(share.next.unwrap_or_default());
        let (is_copied, next, complete) = (mirror.copy.is_none(), mirror.next, mirror.complete);
        if is_copied && Some(next) >= self.capture().position {
            self.session.succeed(table);
        }
        if let Some(news) = news {
            self.report_progress(table, &news);
            if is_copied {
                self.copies.cancel(table);
                self.goal = self.goal.max(complete);
            }
        }
    }
}
