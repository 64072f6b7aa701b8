//! The polled sources in which the catalog cannot identify every column: all in MySQL, and some views in PostgreSQL.

use std::collections::BTreeSet;

use tidegate_change::Result;
use tidegate_mysql as mysql;
use tidegate_privacy::identity::{
    DistinctCounts, Entries, Identities, Recomputed, Revision, ViewLineage, dependencies, mentions,
};
use tidegate_stream::spec::Target;

use super::definitions::creation_times;
use super::views::{Relations, hidden_fields};
use crate::mirrors::MirrorSession;
use crate::polling::{Polling, Source};
use crate::progress::HasDatabase;
use crate::rows::{Reader, Relation};

/// The source of one target.
pub(super) struct Watched<'a> {
    pub(super) target: &'a Target,
    pub(super) relation: &'a Relation,
    pub(super) hidden: BTreeSet<String>,
    /// Those fields, and the hidden names that the source lacks at present.
    pub(super) hidden_names: BTreeSet<String>,
    pub(super) recomputed: Recomputed,
    pub(super) before: Option<Revision>,
    pub(super) now: Revision,
    is_view: bool,
    /// Whether it is a MySQL view whose definition or tables the catalog does not show.
    pub(super) is_opaque: bool,
    /// Whether the catalog shows none of its tables, or not all functions, so that DDL cannot be told from an update.
    pub(super) is_unreadable: bool,
}

impl Watched<'_> {
    pub(super) fn name(&self) -> &str {
        &self.relation.layout.source
    }

    pub(super) fn is_revised(&self) -> bool {
        self.before.as_ref().is_some_and(|before| {
            let ids = before.storage.zip(self.now.storage);
            before.created != self.now.created || ids.is_some_and(|(before, now)| before != now)
        })
    }

    /// Whether any clear column may have taken the place of a hidden one.
    pub(super) fn needs_comparison(&self) -> bool {
        !self.hidden.is_empty() && (self.is_opaque || self.is_revised())
    }

    pub(super) fn earlier_counts(&self) -> DistinctCounts {
        self.before
            .as_ref()
            .map(|before| before.counts.clone())
            .unwrap_or_default()
    }

    pub(super) fn has_table(&self, session: &MirrorSession) -> bool {
        session.stored(&self.target.name).is_some() && !session.has_missing_files(&self.target.name)
    }

    pub(super) async fn source(&self, session: &MirrorSession) -> Result<Source> {
        Box::pin(Source::new(
            &session.host,
            &session.spec,
            &session.checkpoint,
            self.target,
            self.relation.clone(),
        ))
        .await
    }

    /// Whether its table would store hidden values if it took the place of the other source.
    pub(super) fn would_reveal(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|source| {
            source
                .relation
                .layout
                .source_fields()
                .iter()
                .map(|field| field.name())
        });
        !self.is_view
            && !other.is_view
            && self.name() != other.name()
            && !other.hidden.is_subset(&self.hidden)
            && own.eq(others)
    }
}

impl Polling {
    pub(super) async fn watch<'a>(
        &mut self,
        session: &MirrorSession,
        before: &Identities,
        entries: &Entries,
        relations: &'a Relations,
    ) -> Result<Vec<Watched<'a>>> {
        let identities = session.checkpoint.database().identities(true);
        let mut all = Vec::new();
        let mut tables = Vec::new();
        for (target, relation) in relations.values() {
            let Ok(relation) = relation else {
                continue;
            };
            let source = &relation.layout.source;
            let identity = identities.get(source);
            let lineage = identity.and_then(|identity| identity.view.as_ref());
            let digests = lineage.map(ViewLineage::digests).unwrap_or_default();
            let table = relation.mysql_table();
            if table.is_none() && digests.is_empty() {
                continue;
            }
            // A table whose spec cannot be read fails on its own.
            let Ok((hidden, hidden_names)) = hidden_fields(session, target, relation).await else {
                continue;
            };
            let below = dependencies(entries, source);
            let created = match table {
                Some(table) if table.is_view => creation_times(&below),
                Some(table) => Vec::from_iter(table.created.map(|(_, time)| time)),
                None => Vec::new(),
            };
            let earlier = before.get(source);
            // A renamed view has brought its revision with it.
            let revision = earlier
                .or(identity)
                .and_then(|known| known.revision.as_ref());
            let recomputed = lineage
                .zip(revision)
                .map(|(lineage, revision)| lineage.recomputed(revision, &below, &hidden_names));
            let is_mysql_view = table.is_some_and(|table| table.is_view);
            tables.extend(table.cloned());
            all.push(Watched {
                target,
                relation,
                hidden,
                hidden_names,
                recomputed: recomputed.unwrap_or_default(),
                before: earlier.and_then(|known| known.revision.clone()),
                now: Revision {
                    created,
                    mentions: mentions(&below, digests.keys()),
                    digests,
                    ..Revision::default()
                },
                is_view: table.is_none_or(|table| table.is_view),
                is_opaque: is_mysql_view && !lineage.is_some_and(ViewLineage::is_complete),
                is_unreadable: is_mysql_view
                    && (lineage.is_none_or(|lineage| lineage.tables.is_empty())
                        || below.values().any(|entry| entry.has_unseen_calls)),
            });
        }
        if let Reader::Mysql(connection) = &mut self.reader
            && all
                .iter()
                .any(|watched| !watched.is_view && !watched.hidden.is_empty())
        {
            mysql::add_storage_ids(connection, &mut tables).await?;
        }
        for (watched, table) in all.iter_mut().zip(tables) {
            watched.now.storage = table
                .created
                .zip(table.storage_ids)
                .map(|((server, _), ids)| (server, *ids.start()));
        }
        Ok(all)
    }
}
