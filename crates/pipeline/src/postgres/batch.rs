//! Commits one spool, and the chunks that are ready, to all tables at once.

use std::collections::BTreeMap;

use arrow::array::AsArray;
use tidegate_apply::SourceInput;
use tidegate_change::spec::{OnInvalid, OnUnrepresentable};
use tidegate_change::{Error, Result};
use tidegate_decode::FileFormat;
use tidegate_postgres::{Changes, Chunk, Lsn, Route, Spool, Staged, mark, translate};
use tidegate_query::ReadOptions;

use super::driver::Driver;
use super::state::Mirror;
use crate::host::blocking;
use crate::session::Delivery;
use crate::staging::source_file;

/// What one table gets, and what it has once that is committed.
#[derive(Default)]
struct Share {
    changes: Option<Staged>,
    chunk: Option<Chunk>,
    next: Option<Lsn>,
    complete: Option<Lsn>,
}

fn route(mirror: &Mirror) -> Route {
    let complete = match (&mirror.copy, &mirror.snapshot) {
        (Some(_), _) => None,
        // An exact copy has every value.
        (None, Some(_)) => Some(Lsn::default()),
        (None, None) => Some(mirror.complete),
    };
    Route {
        shape: mirror.shape.clone(),
        former: mirror.former.clone(),
        new_partitions: mirror.new_partitions.clone(),
        epoch: mirror.epoch,
        from: mirror.next,
        snapshot: mirror.snapshot.clone(),
        complete,
    }
}

impl Share {
    /// None if it has no events.
    fn delivery(&self, mirror: &Mirror, spool: &Spool) -> Option<Delivery> {
        let chunk = self.chunk.as_ref().and_then(|chunk| chunk.file.as_ref());
        let changes = format!("changes from {}", spool.start);
        let files = [(self.changes.as_ref(), changes.as_str()), (chunk, "copy")];
        let staged = files.iter().filter_map(|(file, _)| *file);
        let unrepresentable = staged.flat_map(|file| file.unrepresentable.iter().copied());
        let invalid_rows = mirror
            .shape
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
            keys: mirror.shape.keys(),
            invalid_rows,
            ..Delivery::default()
        };
        (!delivery.files.is_empty()).then_some(delivery)
    }
}

impl Driver<'_> {
    /// Returns the spool, without its messages.
    pub(super) async fn commit(
        &mut self,
        spool: Spool,
        chunks: BTreeMap<String, Result<Chunk>>,
    ) -> Result<Spool> {
        let (spool, changes) = self.translate(spool).await?;
        let mut shares: BTreeMap<String, Share> = BTreeMap::new();
        for (table, changes) in changes {
            match self.resolve(&table, changes, spool.end).await {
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
                        share.complete = Some(mark(&mut self.connection).await?);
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
        let deliveries = shares.iter().filter_map(|(table, share)| {
            Some((
                table.clone(),
                share.delivery(self.mirrors().get(table)?, &spool)?,
            ))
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
        Ok(spool)
    }

    /// The changes of each table that the spool continues.
    async fn translate(&mut self, mut spool: Spool) -> Result<(Spool, Vec<(String, Changes)>)> {
        let mirrors = self.mirrors().iter();
        let (tables, routes): (Vec<_>, Vec<_>) = mirrors
            .filter(|(table, mirror)| mirror.next >= spool.start && self.session.is_due(table))
            .map(|(table, mirror)| (table.clone(), route(mirror)))
            .unzip();
        let mut relations = std::mem::take(&mut self.relations);
        let (host, directory) = (&self.session.host, self.scratch.path().to_owned());
        let _turn = self.session.options.stop.guard(host.staging_turn()).await?;
        let (spool, relations, changes) = blocking(move || {
            let changes = translate(&mut spool, &mut relations, routes, &directory)?;
            Ok((spool, relations, changes))
        })
        .await?;
        self.relations = relations;
        Ok((spool, tables.into_iter().zip(changes).collect()))
    }

    /// Completes the changes that depend on other rows. None if the table cannot take them now.
    async fn resolve(
        &mut self,
        table: &str,
        mut changes: Changes,
        end: Lsn,
    ) -> Result<Option<Share>> {
        if let Some(reason) = changes.doubt.take() {
            self.recopy(table, &reason);
            return Ok(None);
        }
        let is_copying = (self.mirrors().get(table)).is_some_and(Mirror::is_copying_exactly);
        if is_copying && (changes.needs_lookup() || changes.needs_rows()) {
            // The stream returns for these changes when the table has all its rows.
            return Ok(None);
        }
        let mut complete = None;
        if changes.needs_lookup() {
            let Some(source) = self.sources.get(table) else {
                self.forget(table);
                return Ok(None);
            };
            let has_all = changes.look_up(&mut self.connection, source).await?;
            let read = *complete.insert(mark(&mut self.connection).await?);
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
        Ok(!spec.expectations.is_empty()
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
        let estimate = self.sources.get(table).map_or(0, |source| source.rows);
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
        if is_copied && Some(next) >= self.session.checkpoint.postgres.position {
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
