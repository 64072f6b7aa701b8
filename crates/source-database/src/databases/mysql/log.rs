//! Streams the log of MySQL, and translates it into the changes of each table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_capture::mirror::{ChangeLog, Distances, Mirror, SourceLoss, Span};
use tidegate_capture::{Changes, Lsn, SpooledTable};
use tidegate_change::Result;
use tidegate_mysql::{self as my, Effect, History, Route, Table};
use tidegate_stream::host::{blocking, sleep};

use super::{Mysql, open_stream};
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::mysql::{Log, Tracked};

/// How long a cut waits for the stream to reach the end of the binlog, so that the catalog is not ahead of it.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);

impl ChangeLog for Mysql {
    /// The binlog has whole rows.
    type Lookups = std::convert::Infallible;

    const DISTANCES: Distances = Distances {
        backlog_min: 10_000,
        held_max: 5_000_000,
        held_text: "5 million transactions",
        retry_per_second: 10_000,
    };

    const LOGS_STATEMENTS: bool = true;

    fn distance(from: Lsn, to: Lsn) -> u64 {
        my::distance(from, to)
    }

    fn seek<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
        position: Lsn,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (address, connection) = (&self.address, &mut self.connection);
            self.stream =
                open_stream(session, address, connection, position, &self.directory).await?;
            Ok(())
        })
    }

    fn mark(&mut self) -> BoxFuture<'_, Result<Lsn>> {
        Box::pin(my::executed(
            &mut self.connection,
            Some(self.stream.position),
        ))
    }

    fn end(log: &Log) -> Lsn {
        log.end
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
            self.end = self.mark().await?;
            tokio::select! {
                () = self.stream.ready(Some(self.end)) => {}
                () = sleep(CATCH_UP_MAX) => {}
            }
            self.spool = self.stream.cut().await?;
            if self.spool.times_ms.is_none() && self.stream.position < self.end {
                // Setting gtid_purged adds transactions that the stream never delivers.
                let history = History::read(&mut self.connection, Some(self.end)).await?;
                history.check_retains(&self.spool.end)?;
            }
            Ok(Span {
                start: self.spool.start,
                end: self.stream.position,
                times_ms: self.spool.times_ms,
                has_ddl: self.spool.has_statements,
                is_full: self.spool.is_full,
            })
        })
    }

    fn touched(&self) -> Option<BTreeSet<u64>> {
        self.spool.touched()
    }

    fn logged_losses(&self, source: &Tracked, from: Lsn) -> Vec<SourceLoss> {
        let from = from.max(source.snapshot.unwrap_or_default());
        let effects = self.spool.effects.iter().filter(|effect| {
            effect.lsn >= from && effect.concerns(&source.shape, self.reading.folds_names)
        });
        effects.filter_map(Effect::loss).collect()
    }

    fn record<'a>(&'a mut self, session: &'a mut MirrorSession) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let capture = &mut session.checkpoint.database_mut().mysql;
            capture.log.end = self.end;
            if self.spool.start == self.stream.position
                && capture.log.bookmark(self.spool.start) == self.spool.end
            {
                return Ok(());
            }
            let tables = capture.tables.values().map(|mirror| mirror.next);
            let needed: BTreeSet<_> = tables.chain(capture.position).collect();
            let (bookmarks, end) = (&mut capture.log.bookmarks, self.stream.position);
            bookmarks.retain(|own| needed.contains(&own.position()) && own.position() != end);
            bookmarks.push(self.spool.end.clone());
            // ORDER: a table stores only a count, so the GTIDs behind it are saved before any table commits it.
            session.save().await
        })
    }

    fn translate<'a>(
        &'a mut self,
        session: &'a MirrorSession,
        mirrors: Vec<(Mirror<Tracked>, Option<&'a Table>)>,
    ) -> BoxFuture<'a, Result<Vec<(Changes, Option<Self::Lookups>)>>> {
        Box::pin(async move {
            let _turn = session
                .options
                .stop
                .guard(session.host.staging_turn())
                .await?;
            let mut routes = Vec::new();
            // A missing source is read by its last known names.
            let misread = Vec::from_iter(
                mirrors
                    .iter()
                    .map(|(mirror, live)| live.is_none() && self.passes_names(&mirror.source)),
            );
            for (
                Mirror {
                    source,
                    epoch,
                    next,
                    row_ids,
                    ..
                },
                live,
            ) in mirrors
            {
                self.reading
                    .charsets
                    .load(&mut self.connection, &source.shape)
                    .await?;
                routes.push(Route {
                    row_ids: row_ids.unwrap_or_default(),
                    shape: source.shape,
                    former: source.former,
                    has_column_grants: source.has_column_grants
                        || live.is_some_and(|own| own.has_column_grants),
                    epoch,
                    watches: live.map(|table| table.watches.clone()).unwrap_or_default(),
                    from: next.max(source.snapshot.unwrap_or_default()),
                });
            }
            let (spool, directory) = (std::mem::take(&mut self.spool), self.directory.clone());
            let reading = self.reading.clone();
            let mut changes =
                blocking(move || my::translate(spool, routes, &reading, &directory)).await?;
            for (changes, _) in changes
                .iter_mut()
                .zip(misread)
                .filter(|(_, is_misread)| *is_misread)
            {
                changes.doubt = Some("a name passed to another column or table".to_owned());
            }
            Ok(changes.into_iter().map(|own| (own, None)).collect())
        })
    }

    fn look_up<'a>(
        &'a mut self,
        lookups: Self::Lookups,
        _: &'a Table,
        _: &'a mut Changes,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move { match lookups {} })
    }
}
