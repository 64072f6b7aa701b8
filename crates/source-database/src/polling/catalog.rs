//! Describes the sources of polled tables. After any change of one, all its rows are read again.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_capture::mirror::{
    Catalog, Followed, Mirror, SourceTable, Verdict, revealing_row_ids,
};
use tidegate_capture::{Layout, Problem};
use tidegate_change::spec::{Hiding, TextComparisons};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_stream::source::Listing;
use tidegate_stream::spec::Target;

use super::privacy::{follow_views, remove_redefined};
use super::{Polling, Source, Tracked};
use crate::databases::mysql::add_revoked_tables;
use crate::databases::no_match;
use crate::databases::postgres::warnings::watch_key_grants;
use crate::mirrors::MirrorSession;
use crate::privacy::sighting;
use crate::progress::polled::PollSettings;
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::rows::{Clock, Reader, Relation};

pub(super) const CHANGED: &str = "its columns, its key or the settings that read them changed";

/// About the size of a table's `poll` field in the checkpoint.
const TRACKED_BYTES: usize = 250;

const REPLICA_MESSAGE: &str = "the source is a replica, which cannot list its primary's open transactions, so an update in \
    one that lasts longer than poll.overlap is found only by the next reconciliation; poll the primary, or acknowledge \
    this warning once poll.overlap covers the longest transaction";
const PRIVILEGE_MESSAGE: &str = "the account may not list open transactions, so one that lasts longer than poll.overlap is \
    found only by the next reconciliation; to avoid that, grant it PROCESS";

/// The source of one target.
#[derive(Clone)]
pub(crate) struct Table {
    pub(super) source: Arc<Source>,
    /// From when it was described.
    clock: Clock,
}

impl Table {
    fn is_polled_on_replica(&self) -> bool {
        self.clock.is_replica && self.source.column.is_some()
    }
}

impl SourceTable for Table {
    fn name(&self) -> String {
        self.source.relation.layout.source.clone()
    }

    /// Each target has its own polls, even if they share a source.
    fn log_key(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(self.source.target.name.as_bytes())
    }

    fn layout(&self) -> Layout {
        self.source.relation.layout.clone()
    }

    fn rows(&self) -> u64 {
        self.source.relation.rows
    }

    fn has_shape_of(&self, other: &Self) -> bool {
        self.source.fingerprint == other.source.fingerprint
            && self.source.relation.description() == other.source.relation.description()
    }

    /// A source with a problem is rejected when it is described.
    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    fn warnings(&self, _: bool) -> Vec<Warning> {
        let lacks_privilege = self.clock.is_blind && self.source.column.is_some();
        let message = self
            .is_polled_on_replica()
            .then_some(REPLICA_MESSAGE)
            .or_else(|| lacks_privilege.then_some(PRIVILEGE_MESSAGE));
        let mut warnings = self.source.relation.skipped_warnings();
        warnings
            .extend(message.map(|message| Warning::new(WarningCode::TransactionsHidden, message)));
        warnings
    }

    fn text_comparisons(&self) -> TextComparisons {
        self.source.relation.text_comparisons()
    }

    fn has_ordered_key(&self) -> bool {
        self.source.relation.has_ranges
    }
}

impl Polling {
    /// Checks each relation against the settings of its target, and sets aside those that fail.
    async fn admit(
        &mut self,
        session: &MirrorSession,
        relations: BTreeMap<String, (Target, Result<Relation>)>,
    ) -> Vec<Table> {
        self.rejected.clear();
        let mut tables = Vec::new();
        for (name, (target, relation)) in relations {
            let source = async {
                Box::pin(Source::new(
                    &self.host,
                    &session.spec,
                    &session.checkpoint,
                    &target,
                    relation?,
                ))
                .await
            };
            match source.await {
                Ok(source) => tables.push(Table {
                    source: Arc::new(source),
                    clock: self.clock,
                }),
                Err(error) => drop(self.rejected.insert(name, error)),
            }
        }
        tables
    }
}

/// Warns the tables that were copied before their server became a replica.
async fn warn_of_replica(session: &mut MirrorSession, tables: &[Table]) -> Result<()> {
    for table in tables.iter().filter(|table| table.is_polled_on_replica()) {
        let name = &table.source.target.name;
        if let Some(mirror) = session.polled.tables.get_mut(name)
            && !std::mem::replace(&mut mirror.source.has_replica_warning, true)
        {
            session
                .warn(
                    Some(name),
                    Warning::new(WarningCode::TransactionsHidden, REPLICA_MESSAGE),
                )
                .await?;
        }
    }
    Ok(())
}

/// Records what the checkpoint's backup must know about a table, and reports the row ids of an earlier release.
async fn note_settings(session: &mut MirrorSession, source: &Source) -> Result<()> {
    let table = &source.target.name;
    let known = session.progress(table).database().poll_settings;
    let spec = match session.stored(table) {
        // A table that cannot be opened fails on its own, and keeps what is recorded.
        Some(_) => match session.host.sink.resolved(table).await {
            Ok(stored) => stored,
            Err(_) => return Ok(()),
        },
        None => session.resolved_spec(&source.target).await?,
    };
    let hidden = spec.hidden();
    let layout = &source.relation.layout;
    let has_hidden_fields = layout
        .source_fields()
        .iter()
        .any(|field| hidden.get(field.name()).is_some());
    let was_polled = session.progress(table).database().poll.is_some();
    if known.is_none() && was_polled && has_hidden_fields && !layout.has_key {
        session.warn(Some(table), revealing_row_ids(table)).await?;
    }
    let column = source.poll.column.as_ref();
    let hiding = column.and_then(|name| hidden.get(name));
    let mut has_sequence_warning = known.is_some_and(|known| known.has_sequence_warning);
    if let Some(name) = column.filter(|_| hiding == Some(Hiding::Excluded) && !has_sequence_warning)
    {
        let message = format!(
            "table {table} excludes its poll.column {name}; a sequence column is not hidden, and the data directory keeps \
             its latest value; if that is sensitive, poll by another column, or by none"
        );
        session
            .warn(
                None,
                Warning::new(WarningCode::HiddenValuesStored, message).at(table),
            )
            .await?;
        has_sequence_warning = true;
    }
    let masks_column = matches!(hiding, Some(Hiding::Masked(_)));
    let progress = session.progress(table).database_mut();
    progress.watermark_column = column.filter(|_| !masks_column).cloned();
    progress.poll_settings = Some(PollSettings {
        selection: source.target.selection(),
        hides_column: hiding.is_some(),
        masks_column,
        has_sequence_warning,
    });
    Ok(())
}

impl Catalog for Polling {
    fn read_tables<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let mut catalog = self
                .reader
                .catalog(&session.spec, |target| target.poll.is_some(), false)
                .await?;
            let mut listing = Listing {
                names: catalog.names,
                ids: catalog.oids,
                ..Listing::default()
            };
            let mut database = 0;
            match &mut self.reader {
                Reader::Mysql(connection) => {
                    add_revoked_tables(connection, &session.checkpoint, &mut listing).await?;
                }
                Reader::Postgres(connection) => {
                    database = session.postgres_database(connection).await?;
                }
            }
            let before = session.checkpoint.database().identities(true).clone();
            session.follow_catalog(true, &sighting(database, &listing, catalog.described));
            let relations = &mut catalog.relations;
            let entries = Box::pin(follow_views(
                &mut self.reader,
                session,
                &before,
                database,
                relations,
            ))
            .await?;
            Box::pin(self.check_revisions(session, &before, &entries, relations)).await?;
            let withheld = session.review_sources(true, &mut listing).await?;
            for target in withheld
                .iter()
                .flat_map(|source| session.spec.targets(source))
            {
                catalog.relations.remove(&target.name);
            }
            session.route_polled(&(&listing.names - &withheld));
            let names = listing.names.clone();
            session.note_polled_tables(listing);
            session.needs_log |= catalog.needs_log;
            if !session.needs_log && session.polled_tables().is_empty() {
                return Err(no_match());
            }
            for table in catalog.relations.keys() {
                session.note_if_new(table);
            }
            let tables = self.admit(session, catalog.relations).await;
            let tables = Box::pin(self.retrace_erasures(session, tables, names)).await?;
            warn_of_replica(session, &tables).await?;
            let generated = Vec::from_iter(
                tables
                    .iter()
                    .map(|table| (table.name(), table.source.relation.generated_inputs())),
            );
            Box::pin(session.watch_generated(generated)).await?;
            for table in &tables {
                Box::pin(note_settings(session, &table.source)).await?;
            }
            let grants = BTreeMap::from_iter(
                tables
                    .iter()
                    .map(|table| (table.name(), table.source.relation.key_grant())),
            );
            Box::pin(watch_key_grants(session, &grants, |target| {
                target.poll.is_some()
            }))
            .await?;
            Ok(tables)
        })
    }

    fn route(
        &mut self,
        session: &mut MirrorSession,
        sources: &[Table],
    ) -> BTreeMap<String, Result<Vec<usize>>> {
        let mut routes = BTreeMap::from_iter(
            session
                .polled_tables()
                .into_iter()
                .map(|table| (table, Ok(Vec::new()))),
        );
        for (position, table) in sources.iter().enumerate() {
            routes.insert(table.source.target.name.clone(), Ok(vec![position]));
        }
        for (table, error) in std::mem::take(&mut self.rejected) {
            routes.insert(table, Err(error));
        }
        routes
    }

    fn describe<'a>(
        &'a mut self,
        session: &'a MirrorSession,
        tables: &'a [&'a Table],
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let names = BTreeSet::from_iter(tables.iter().map(|table| &table.source.target.name));
            let mut catalog = self
                .reader
                .catalog(
                    &session.spec,
                    |target| {
                        names.contains(&target.name) && !self.always_checked.contains(&target.name)
                    },
                    false,
                )
                .await?;
            Box::pin(remove_redefined(
                &mut self.reader,
                session,
                &mut catalog.relations,
            ))
            .await?;
            Ok(self.admit(session, catalog.relations).await)
        })
    }

    fn adapt<'a>(_: &'a MirrorSession, _: &'a str, table: Table) -> BoxFuture<'a, Result<Table>> {
        Box::pin(ready(Ok(table)))
    }

    fn follow<'a>(
        &'a mut self,
        mirror: &'a mut Mirror<Tracked>,
        table: &'a Table,
    ) -> BoxFuture<'a, Result<Followed>> {
        mirror.source.layout = table.layout();
        let verdict = if mirror.source.fingerprint == table.source.fingerprint {
            Verdict::Same
        } else {
            Verdict::Recopy(CHANGED.to_owned())
        };
        Box::pin(ready(Ok(Followed {
            verdict,
            ..Followed::default()
        })))
    }

    fn tracked_bytes(_: &Table) -> usize {
        TRACKED_BYTES
    }

    fn track(&self, table: &Table) -> Tracked {
        Tracked::new(
            table.source.fingerprint,
            table.source.relation.layout.clone(),
            table.is_polled_on_replica(),
        )
    }
}
