//! Describes the tables of MySQL, and follows changes of their definitions.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use tidegate_capture::mirror::{Catalog, ChangeLog, Copier, Followed, Mirror, Verdict};
use tidegate_capture::{Lsn, Scope};
use tidegate_change::Result;
use tidegate_mysql::{self as my, Effect, Preflight, Table, Traced};
use tidegate_stream::checkpoint::parts::json_bytes;

use super::Mysql;
use super::checks::{check, check_table, select};
use crate::databases::adapt;
use crate::mirrors::MirrorSession;
use crate::progress::mysql::Tracked;
use crate::spec::DatabaseSettings;

fn fingerprints(source: &Table) -> BTreeSet<u32> {
    source.watches.iter().map(my::Watch::fingerprint).collect()
}

fn storage_id(source: &Table) -> Option<u64> {
    source.storage_ids.as_ref().map(|ids| *ids.end())
}

/// Why the binlog may lack changes of a table. Notes its current storage.
fn suspicion(known: &mut Tracked, source: &Table, effects: &[&Effect]) -> Option<&'static str> {
    let before = known.storage_id;
    known.storage_id = storage_id(source).or(before);
    let ids = before.zip(source.storage_ids.as_ref());
    if ids.is_some_and(|(before, now)| before < *now.start()) {
        return Some("it was truncated or rebuilt, and the binlog has a filter");
    }
    let has_crashed = effects.iter().any(|effect| effect.is_crash());
    has_crashed.then_some("the server crashed while it wrote the binlog")
}

/// Whether the catalog may already have shown one of these statements when it supplied what an earlier one left open.
fn breaks_assumption(known: &Tracked, effects: &[&Effect]) -> bool {
    let mut early = effects
        .iter()
        .filter(|effect| effect.alters_columns() && Some(effect.lsn) < known.defaults_read);
    early.any(|effect| {
        known
            .assumed
            .as_ref()
            .is_none_or(|assumed| assumed.is_changed_by(effect))
    })
}

/// Gives a mirror the definition after some statements. `ahead` is the end of the binlog, if the stream is behind it.
fn adopt(mirror: &mut Mirror<Tracked>, traced: Traced, ahead: Option<Lsn>) -> Verdict {
    let known = &mut mirror.source;
    // Rows that were read after the statement were read by name, and a copy also took its definition from the catalog.
    if traced.first < mirror.complete && (known.assumed.is_none() || !traced.renames.is_empty()) {
        return Verdict::Recopy("its columns changed again before it had caught up".to_owned());
    }
    let assumed = known.assumed.get_or_insert_default();
    if let Some(end) = ahead.filter(|_| traced.assumed != my::Assumed::default()) {
        if !traced.assumed.columns.is_empty() {
            mirror.complete = mirror.complete.max(end);
        }
        assumed.columns.extend(traced.assumed.columns);
        assumed.charset |= traced.assumed.charset;
        known.defaults_read = Some(end);
    }
    known.shape = traced.shape;
    known.former = Some(traced.former);
    known.unexplained = None;
    Verdict::Alter {
        renames: traced.renames,
        fills: traced.fills,
    }
}

impl Mysql {
    /// Whether the table has another creation time, which no statement up to the stream's position explains.
    async fn was_recreated(
        &mut self,
        known: &mut Tracked,
        source: &Table,
        has_statements: bool,
    ) -> Result<bool> {
        let times = known.created.zip(source.created);
        let differs = !has_statements
            && times.is_some_and(|(before, now)| before.0 == now.0 && before.1 != now.1);
        if differs && known.recreated.is_none() {
            known.recreated = Some(self.mark().await?);
        }
        if !differs || known.recreated <= Some(known.examined) {
            (known.created, known.recreated) = (source.created, None);
            return Ok(differs);
        }
        Ok(false)
    }

    /// Whether the catalog has shown a change that no statement up to the stream's position explains.
    async fn is_unexplained(&mut self, known: &mut Tracked, source: &Table) -> Result<bool> {
        known.unexplained = match known.unexplained {
            _ if known.shape == source.shape => None,
            None => Some(self.mark().await?),
            since => since,
        };
        Ok(known
            .unexplained
            .is_some_and(|since| since <= known.examined))
    }
}

impl Catalog for Mysql {
    fn read_tables<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let preflight = Preflight::read(&mut self.connection, &self.address, "").await?;
            check(&preflight, Some(self.stream.position), &[])?;
            // A statement is streamed just before the catalog shows it. If this wait is too short, its table is copied again.
            if self.spool.has_statements {
                self.is_visible().await?;
            }
            let (mut tables, mut listing) = select(
                &mut self.connection,
                &preflight,
                &session.spec,
                &self.selected,
            )
            .await?;
            self.selected = tables.iter().map(|table| table.shape.name()).collect();
            super::add_revoked_tables(&mut self.connection, &session.checkpoint, &mut listing)
                .await?;
            self.follow_names(session, &tables, &listing);
            let withheld = session.review_sources(false, &mut listing).await?;
            tables.retain(|table| !withheld.contains(&table.shape.source()));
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
            let names = Vec::from_iter(tables.iter().map(|table| table.shape.name()));
            let mut tables = my::describe(&mut self.connection, &names).await?;
            for table in &mut tables {
                session.spec.choose_mysql_decimals(table);
            }
            Ok(tables)
        })
    }

    fn adapt<'a>(
        session: &'a MirrorSession,
        table: &'a str,
        source: Table,
    ) -> BoxFuture<'a, Result<Table>> {
        Box::pin(async move {
            check_table(&source)?;
            adapt::to_table(session, table, source).await
        })
    }

    fn follow<'a>(
        &'a mut self,
        mirror: &'a mut Mirror<Tracked>,
        source: &'a Table,
    ) -> BoxFuture<'a, Result<Followed>> {
        Box::pin(async move {
            let (is_copying, known) = (mirror.is_copying(), &mut mirror.source);
            // No statement explains these, and the driver follows their changes.
            known.shape.filter.clone_from(&source.shape.filter);
            let concerns = |own: &&Effect| {
                own.lsn >= known.examined && own.concerns(&known.shape, self.reading.folds_names)
            };
            let effects: Vec<_> = self.spool.effects.iter().filter(concerns).collect();
            let may_be_written = self.spool.effects.iter().any(|effect| {
                effect.lsn >= known.examined
                    && effect.may_write(&known.shape, self.reading.folds_names)
            });
            let position = self.stream.position;
            let mut ahead = None;
            if effects.iter().any(|effect| effect.alters_columns()) {
                let end = my::executed(&mut self.connection, Some(position)).await?;
                ahead = (end > position).then_some(end);
            }
            let verdict = my::compare(
                &known.shape,
                known.former.as_ref(),
                &effects,
                source,
                ahead.is_none(),
            );
            let is_misread = breaks_assumption(known, &effects);
            let has_statements = effects.iter().any(|effect| !effect.is_crash());
            let suspicion = suspicion(known, source, &effects);
            let adds_cascade = effects.iter().any(|effect| effect.adds_cascade());
            let emptied = effects.iter().filter_map(|effect| effect.partitions());
            let emptied = emptied
                .map(|names| known.partitions.remove(names))
                .reduce(Scope::join);
            known.partitions.observe(&source.partitions);
            known.examined = known.examined.max(self.stream.position);
            let recopy = |reason: &str| Verdict::Recopy(reason.to_owned());
            let verdict = match verdict {
                my::Verdict::Recopy(reason) => Verdict::Recopy(reason),
                _ if mirror.gone.is_some() => recopy("it was missing for a time"),
                _ if is_copying && known.shape != source.shape => {
                    recopy("its columns changed during the copy")
                }
                _ if is_misread => recopy(
                    "a definition or default changed again before it was read from the catalog",
                ),
                my::Verdict::Same if self.is_unexplained(known, source).await? => {
                    recopy("its definition changed without a statement in the binlog")
                }
                my::Verdict::Same => Verdict::Same,
                my::Verdict::Alter(traced) => adopt(mirror, *traced, ahead),
            };
            let known = &mut mirror.source;
            let watched = std::mem::replace(&mut known.watches, fingerprints(source));
            let has_lost_cascades = std::mem::take(&mut known.has_hidden_cascades)
                || !watched.is_subset(&known.watches)
                || adds_cascade;
            let unlogged = if self.was_recreated(known, source, has_statements).await? {
                Some((
                    Scope::Whole,
                    "it was created again without a statement in the binlog",
                ))
            } else {
                emptied.map(|scope| (scope, "partitions were dropped, truncated or reorganized"))
            };
            Ok(Followed {
                verdict,
                unlogged,
                suspicion,
                has_lost_cascades,
                may_be_written,
            })
        })
    }

    fn tracked_bytes(source: &Table) -> usize {
        json_bytes(&(&source.shape, &source.partitions))
    }

    fn track(&self, source: &Table) -> Tracked {
        Tracked {
            shape: source.shape.clone(),
            examined: self.stream.position,
            former: None,
            snapshot: None,
            unexplained: None,
            has_hidden_cascades: false,
            has_column_grants: source.has_column_grants,
            watches: fingerprints(source),
            partitions: source.partitions.clone(),
            created: source.created,
            recreated: None,
            storage_id: storage_id(source),
            defaults_read: None,
            assumed: None,
        }
    }
}
