//! Describes the tables of PostgreSQL, and follows changes of their definitions.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use tidegate_capture::Scope;
use tidegate_capture::mirror::{Catalog, ChangeLog, Followed, Mirror, SourceLoss, Verdict};
use tidegate_change::{Result, WarningCode};
use tidegate_postgres::{self as pg, Table, UnloggedUpdates, table_warnings};
use tidegate_stream::checkpoint::parts::json_bytes;
use tidegate_stream::source::Listing;

use super::Postgres;
use super::checks::{check_again, select_published};
use super::notices::give_notices;
use super::warnings::{end_partition_warnings, watch_key_grants, watch_triggers, watch_wal_limit};
use crate::databases::{adapt, set_warning};
use crate::mirrors::MirrorSession;
use crate::privacy::{describe_postgres, describe_postgres_shape, sighting};
use crate::progress::HasDatabase;
use crate::progress::postgres::Tracked;
use crate::spec::DatabaseSettings;

impl Catalog for Postgres {
    fn read_tables<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let database = session.postgres_database(&mut self.connection).await?;
            if session.checkpoint.database().identities(false).is_empty() {
                // The mirrors of an earlier release have the names that the settings refer to.
                let mirrors = session.checkpoint.database().postgres.iter();
                let known = sighting(
                    database,
                    &Listing::default(),
                    mirrors.map(|(_, mirror)| describe_postgres_shape(&mirror.source.shape)),
                );
                session.follow_catalog(false, &known);
            }
            let (connection, capture) = (
                &mut self.connection,
                &mut session.checkpoint.database_mut().postgres,
            );
            capture.log.retention = Some(self.slot.check(connection, capture.needed()).await?);
            let preflight = check_again(connection, &session.spec, &self.slot).await?;
            let warning = preflight.standby_warning();
            if warning.is_none() || warning != self.standby_warning {
                self.standby_warning.clone_from(&warning);
                set_warning(session, WarningCode::SynchronousStandby, warning).await?;
            }
            Box::pin(watch_wal_limit(session, &preflight)).await?;
            let problem = pg::TriggerProblem::find(connection, &self.slot).await?;
            Box::pin(watch_triggers(session, problem)).await?;
            pg::forget_visible(connection, &mut self.unseen).await?;
            let (mut tables, mut listing) = select_published(
                connection,
                &session.spec,
                &self.slot,
                &mut self.descriptions,
            )
            .await?;
            session.follow_catalog(
                false,
                &sighting(database, &listing, tables.iter().map(describe_postgres)),
            );
            let withheld = session.review_sources(false, &mut listing).await?;
            tables.retain(|table| !withheld.contains(&table.shape.source()));
            let (mut tables, skipped): (Vec<_>, Vec<_>) =
                tables.into_iter().partition(Table::is_logged);
            self.slot.unpublish_others(connection, &tables).await?;
            Box::pin(end_partition_warnings(session, &tables)).await?;
            self.published.clear();
            let oids = skipped.iter().map(|table| table.shape.oid).collect();
            let capture = &mut session.checkpoint.database_mut().postgres;
            let reported = std::mem::replace(&mut capture.log.skipped, oids);
            let new = skipped.iter().filter(|t| !reported.contains(&t.shape.oid));
            for warning in Vec::from_iter(new.flat_map(|table| table_warnings(table, true))) {
                session.warn(None, warning).await?;
            }
            for table in &mut tables {
                session.spec.choose_decimals(table);
            }
            let grants = BTreeMap::from_iter(
                tables
                    .iter()
                    .map(|table| (table.shape.source(), table.key_grant())),
            );
            Box::pin(watch_key_grants(session, &grants, |target| {
                target.poll.is_none()
            }))
            .await?;
            give_notices(session, &tables, &listing.names);
            session.note_logged_tables(listing);
            let generated = Vec::from_iter(
                tables
                    .iter()
                    .map(|table| (table.shape.source(), table.generated_inputs())),
            );
            Box::pin(session.watch_generated(generated)).await?;
            Ok(tables)
        })
    }

    fn describe<'a>(
        &'a mut self,
        session: &'a MirrorSession,
        tables: &'a [&'a Table],
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let oids: Vec<u32> = tables.iter().map(|table| table.shape.oid).collect();
            let mut tables = pg::describe(&mut self.connection, &self.slot, &oids).await?;
            for table in &mut tables {
                session.spec.choose_decimals(table);
            }
            Ok(tables)
        })
    }

    fn adapt<'a>(
        session: &'a MirrorSession,
        table: &'a str,
        source: Table,
    ) -> BoxFuture<'a, Result<Table>> {
        Box::pin(adapt::to_table(session, table, source))
    }

    fn follow<'a>(
        &'a mut self,
        mirror: &'a mut Mirror<Tracked>,
        source: &'a Table,
    ) -> BoxFuture<'a, Result<Followed>> {
        Box::pin(async move {
            let (known, mut unlogged) = (&mut mirror.source, None);
            let mut suspicion = source.suspicion(&known.shape);
            let is_upgraded =
                std::mem::replace(&mut known.upgraded, self.slot.upgraded()) != known.upgraded;
            if is_upgraded {
                known.shape.renumber(&source.shape);
            }
            if source.shape.has_other_partitions(&known.shape) {
                let partitions = known.new_partitions.get_or_insert_default();
                let scope = partitions
                    .follow(&mut self.connection, &known.shape, &source.shape)
                    .await?;
                unlogged = scope.map(|scope| {
                    (
                        scope,
                        "a partition was attached, detached, dropped, truncated or rewritten",
                    )
                });
                let reason = "the log may lack updates and deletes of a new partition";
                match partitions
                    .follow_publication(&mut self.connection, &known.shape, &source.shape)
                    .await?
                {
                    UnloggedUpdates::Impossible => {}
                    UnloggedUpdates::Possible => suspicion = Some(reason),
                    UnloggedUpdates::Found => unlogged = Some((Scope::Whole, reason)),
                }
            }
            // The stream has skipped any changes that the table got under another name.
            if mirror.gone.is_some() {
                unlogged = Some((Scope::Whole, "its source was missing for a time"));
            }
            let verdict = match pg::compare(&known.shape, known.former.as_ref(), source) {
                pg::Verdict::Same => Verdict::Same,
                pg::Verdict::Recopy(reason) => Verdict::Recopy(reason),
                pg::Verdict::Alter {
                    renames,
                    fills,
                    former,
                } => {
                    // The catalog is ahead of the stream, so the new columns are too.
                    mirror.complete = self.mark().await?;
                    known.former.insert(former).until = mirror.complete;
                    Verdict::Alter { renames, fills }
                }
            };
            if is_upgraded {
                // A slot that was created again by hand looks like one that pg_upgrade kept.
                suspicion = Some("the server was upgraded");
            }
            known.shape = source.shape.clone();
            Ok(Followed {
                verdict,
                unlogged,
                suspicion,
                ..Followed::default()
            })
        })
    }

    fn catalog_loss(known: &Tracked, source: &Table) -> Option<SourceLoss> {
        if known.shape.oid != source.shape.oid {
            return Some(SourceLoss::Table);
        }
        let has_lost = source.shape.has_lost_partitions(&known.shape);
        has_lost.then_some(SourceLoss::Partitions)
    }

    fn gap_loss(known: &Tracked, source: &Table) -> Option<SourceLoss> {
        let (new, count) = source.shape.new_files(&known.shape);
        (new > 0).then_some(if new == count {
            SourceLoss::Truncate
        } else {
            SourceLoss::Partitions
        })
    }

    fn tracked_bytes(source: &Table) -> usize {
        json_bytes(&source.shape)
    }

    fn track(&self, source: &Table) -> Tracked {
        Tracked {
            shape: source.shape.clone(),
            former: None,
            new_partitions: None,
            snapshot: None,
            upgraded: self.slot.upgraded(),
        }
    }
}
