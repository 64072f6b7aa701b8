//! Streams the log of PostgreSQL, and translates it into the changes of each table.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use tidegate_capture::mirror::{ChangeLog, Distances, Mirror, Phase, SourceLoss, Span};
use tidegate_capture::{Changes, Lsn, SpooledTable};
use tidegate_change::Result;
use tidegate_postgres::{self as pg, Moves, Relations, Route, Table};
use tidegate_stream::host::blocking;

use super::{Postgres, open_stream};
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::postgres::{Log, Tracked};

fn route(mirror: Mirror<Tracked>, source: Option<&Table>) -> Route {
    // A comparison's corrections are ordered before the changes during it, and may delete or replace the old key's row.
    let is_read = mirror.is_copying() || mirror.phase() == Phase::Comparing;
    let complete = match (is_read, &mirror.source.snapshot) {
        (true, _) => None,
        // An exact copy has every value.
        (false, Some(_)) => Some(Lsn::default()),
        (false, None) => Some(mirror.complete),
    };
    Route {
        source: source
            .filter(|_| mirror.source.shape.has_computed_columns())
            .cloned()
            .map(Box::new),
        shape: mirror.source.shape,
        former: mirror.source.former,
        new_partitions: mirror.source.new_partitions,
        epoch: mirror.epoch,
        logs_only_key: source.is_some_and(Table::logs_only_key),
        requires_names: mirror.gone.is_some(),
        row_ids: mirror.row_ids.unwrap_or_default(),
        from: mirror.next,
        snapshot: mirror.source.snapshot,
        complete,
    }
}

impl ChangeLog for Postgres {
    type Lookups = Moves;

    const DISTANCES: Distances = Distances {
        backlog_min: 16 << 20,
        held_max: 1 << 30,
        held_text: "1 GiB of WAL",
        retry_per_second: 4 << 20,
    };

    const LOGS_STATEMENTS: bool = false;

    fn seek<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
        position: Lsn,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.stream.close().await?;
            let (address, connection) = (&self.address, &mut self.connection);
            self.stream =
                open_stream(session, address, connection, position, &self.directory).await?;
            self.relations = Relations::default();
            Ok(())
        })
    }

    fn mark(&mut self) -> BoxFuture<'_, Result<Lsn>> {
        Box::pin(pg::mark(&mut self.connection))
    }

    fn end(log: &Log) -> Lsn {
        log.retention.unwrap_or_default().end
    }

    fn position(&self) -> Lsn {
        self.stream.position
    }

    fn ready(&mut self, until: Option<Lsn>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.stream.ready(until).await;
        })
    }

    fn spooled(&self) -> BTreeMap<u64, SpooledTable> {
        self.stream.spooled.tables()
    }

    fn discard_spool(&mut self) {
        self.spool.discard_messages();
    }

    fn cut(&mut self) -> BoxFuture<'_, Result<Span>> {
        Box::pin(async move {
            self.spool = self.stream.cut().await?;
            Ok(Span {
                start: self.spool.start,
                end: self.spool.end,
                times_ms: self.spool.times_ms(),
                has_ddl: self.spool.has_relations,
                is_full: self.spool.is_full,
            })
        })
    }

    fn touched(&self) -> Option<BTreeSet<u64>> {
        Some(self.spool.tables.clone())
    }

    fn logged_losses(&self, source: &Tracked, from: Lsn) -> Vec<SourceLoss> {
        let truncated = self.spool.truncated.get(&source.shape.oid);
        Vec::from_iter(
            truncated
                .filter(|at| **at >= from)
                .map(|_| SourceLoss::Truncate),
        )
    }

    fn record<'a>(&'a mut self, session: &'a mut MirrorSession) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            session
                .checkpoint
                .database_mut()
                .postgres
                .log
                .anchor
                .advance(&self.spool);
            self.unseen.extend(self.spool.xids());
            Ok(())
        })
    }

    fn translate<'a>(
        &'a mut self,
        session: &'a MirrorSession,
        mirrors: Vec<(Mirror<Tracked>, Option<&'a Table>)>,
    ) -> BoxFuture<'a, Result<Vec<(Changes, Option<Moves>)>>> {
        Box::pin(async move {
            let _turn = session
                .options
                .stop
                .guard(session.host.staging_turn())
                .await?;
            let routes = mirrors
                .into_iter()
                .map(|(mirror, source)| route(mirror, source))
                .collect();
            let (mut spool, directory) = (std::mem::take(&mut self.spool), self.directory.clone());
            let mut relations = std::mem::take(&mut self.relations);
            let (queries, runner) = pg::Queries::channel();
            let translated = blocking(move || {
                let changes =
                    pg::translate(&mut spool, &mut relations, routes, &queries, &directory)?;
                Ok((relations, changes))
            });
            runner.run(&mut self.connection).await;
            let (relations, changes) = translated.await?;
            self.relations = relations;
            let changes = changes.into_iter();
            Ok(changes
                .map(|(own, moves)| (own, (!moves.is_empty()).then_some(moves)))
                .collect())
        })
    }

    fn look_up<'a>(
        &'a mut self,
        moves: Moves,
        source: &'a Table,
        changes: &'a mut Changes,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(moves.look_up(&mut self.connection, source, changes))
    }

    fn confirm(&self, position: Lsn) {
        self.stream.confirm(position);
    }
}
