//! Finds the polled MySQL sources that have exchanged columns, or names, without a change of their definitions.
//!
//! The catalog shows only that a table was altered or replaced, as it does after `OPTIMIZE TABLE`. Rows then decide: a
//! column that still has its stored values is the same column. Where the catalog shows nothing, every poll checks rows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arrow::array::Array;
use arrow::datatypes::DataType;
use tidegate_change::Result;
use tidegate_mysql as mysql;
use tidegate_stream::spec::Target;

use super::emptied::{Relations, hidden_fields};
use super::probe::{Counterpart, Probe};
use super::{Polling, Source};
use crate::identity::{Entries, dependencies};
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::identities::{Descent, Identities, Revision, ViewLineage};
use crate::rows::{Reader, Relation, Stored, renamed};

/// Most estimated rows of a table that is searched for the values of a column that is NULL in its first rows.
const SEARCHED_ROWS_MAX: u64 = 10_000_000;
const SECOND_US: i64 = 1_000_000;

/// The source of one target.
struct Watched<'a> {
    target: &'a Target,
    relation: &'a Relation,
    hidden: BTreeSet<String>,
    before: Option<Revision>,
    now: Revision,
    is_view: bool,
    /// Whether it is a view whose definition or tables the catalog does not show.
    is_opaque: bool,
}

impl Watched<'_> {
    fn name(&self) -> &str {
        &self.relation.layout.source
    }

    fn is_revised(&self) -> bool {
        self.before.as_ref().is_some_and(|before| {
            let ids = before.storage.zip(self.now.storage);
            before.created != self.now.created || ids.is_some_and(|(before, now)| before != now)
        })
    }

    /// Whether its table would store hidden values if it took the place of the other source.
    fn would_reveal(&self, other: &Self) -> bool {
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

/// Whether a table has most of some values.
fn is_mostly_equal(values: &[(usize, Counterpart)]) -> bool {
    let equal = values.iter().filter(|value| value.1 == Counterpart::Equal);
    equal.count() * 2 >= values.len()
}

/// How many values of a field differ from the stored ones, if most do and a hidden column could have supplied them.
fn replaced_values(
    probe: &Probe,
    watched: &Watched<'_>,
    field: &str,
    values: &[(usize, Counterpart)],
) -> Result<usize> {
    let data_type = probe.column(field)?.data_type();
    let hidden = watched
        .hidden
        .iter()
        .filter_map(|name| probe.column(name).ok());
    let alike = Vec::from_iter(hidden.filter(|column| column.data_type() == data_type));
    if alike.is_empty() && *data_type != DataType::Utf8 {
        return Ok(0);
    }
    let is_replaced = |(row, counterpart): &&(usize, Counterpart)| match counterpart {
        // Unlike a backfill, an exchange leaves the NULL in the hidden column.
        Counterpart::Null => alike.iter().any(|column| column.is_null(*row)),
        other => *other == Counterpart::Different,
    };
    let replaced = values.iter().filter(is_replaced).count();
    let compared = values
        .iter()
        .filter(|value| value.1 != Counterpart::NoRow)
        .count();
    Ok(if replaced * 2 > compared { replaced } else { 0 })
}

/// What the check of one target found.
#[derive(Default)]
struct Exchanges {
    /// The sources whose rows it may have now.
    tables: Vec<String>,
    /// The fields that may have the values of a hidden one.
    fields: BTreeSet<String>,
}

fn has_table(session: &MirrorSession, target: &Target) -> bool {
    session.stored(&target.name).is_some() && !session.has_missing_files(&target.name)
}

impl Polling {
    /// Checks the sources that have changed since `before`. An error becomes the target's, and its check is repeated.
    pub(super) async fn check_revisions(
        &mut self,
        session: &mut MirrorSession,
        before: &Identities,
        entries: &Entries,
        relations: &mut Relations,
    ) -> Result<()> {
        let all = self.watch(session, before, entries, relations).await?;
        let hiding = Vec::from_iter(all.iter().filter(|watched| !watched.hidden.is_empty()));
        let latest = hiding
            .iter()
            .flat_map(|watched| &watched.now.created)
            .max()
            .copied();
        self.outlast(latest).await?;
        self.always_checked.clear();
        let mut revisions = BTreeMap::from_iter(
            all.iter()
                .map(|watched| (watched.name(), Some(&watched.now))),
        );
        let mut errors = Vec::new();
        for watched in &all {
            match Box::pin(self.check(session, watched, &hiding)).await {
                Ok(found) if found.tables.is_empty() && found.fields.is_empty() => {}
                Ok(found) => {
                    let identity = session
                        .checkpoint
                        .database_mut()
                        .identities_mut(true)
                        .get_or_default(watched.name());
                    for table in &found.tables {
                        identity.add_ancestor(table, Descent::Copied);
                    }
                    for field in &found.fields {
                        identity.suspect_redefined(field, watched.hidden.clone());
                    }
                }
                Err(error) => {
                    revisions.insert(watched.name(), watched.before.as_ref());
                    errors.push((watched.target.name.clone(), error));
                }
            }
        }
        let identities = session.checkpoint.database_mut().identities_mut(true);
        for (source, revision) in revisions {
            if identities
                .get(source)
                .is_some_and(|known| known.revision.as_ref() != revision)
            {
                identities.get_or_default(source).revision = revision.cloned();
            }
        }
        for (table, error) in errors {
            relations
                .entry(table)
                .and_modify(|(_, relation)| *relation = Err(error));
        }
        Ok(())
    }

    async fn watch<'a>(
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
            // A table whose spec cannot be read fails on its own.
            if let Ok(relation) = relation
                && let Some(table) = relation.mysql_table()
                && let Ok(hidden) = hidden_fields(session, target, relation).await
            {
                let source = &relation.layout.source;
                let lineage = identities
                    .get(source)
                    .and_then(|identity| identity.view.as_ref());
                let created = match table.is_view {
                    true => dependencies(entries, source)
                        .values()
                        .map(|entry| entry.created)
                        .filter(|time| *time > 0)
                        .collect(),
                    false => Vec::from_iter(table.created.map(|(_, time)| time)),
                };
                tables.push(table.clone());
                all.push(Watched {
                    target,
                    relation,
                    hidden,
                    before: before
                        .get(source)
                        .and_then(|identity| identity.revision.clone()),
                    now: Revision {
                        created,
                        storage: None,
                    },
                    is_view: table.is_view,
                    is_opaque: table.is_view && !lineage.is_some_and(ViewLineage::is_complete),
                });
            }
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

    /// Waits for the end of the second in which a table was created, because a change within it keeps the creation time.
    async fn outlast(&mut self, created: Option<i64>) -> Result<()> {
        if let Some(created) = created {
            let rest = (created + 1) * SECOND_US - self.reader.clock().await?.now;
            if (1..=SECOND_US).contains(&rest) {
                let seconds = Duration::from_micros(rest.unsigned_abs()).as_secs_f64();
                self.reader
                    .last_row(&format!("SELECT sleep({seconds})"))
                    .await?;
            }
        }
        Ok(())
    }

    async fn check(
        &mut self,
        session: &MirrorSession,
        watched: &Watched<'_>,
        hiding: &[&Watched<'_>],
    ) -> Result<Exchanges> {
        let mut found = Exchanges::default();
        let mut unidentified = Vec::new();
        for other in hiding {
            if !watched.would_reveal(other) {
                continue;
            }
            let is_as_old = other.now.created == watched.now.created;
            if is_as_old {
                self.always_checked
                    .extend([watched.target.name.clone(), other.target.name.clone()]);
            }
            let ids = other
                .before
                .as_ref()
                .and_then(|before| before.storage)
                .zip(watched.now.storage);
            if ids.is_some_and(|(before, now)| before == now) {
                found.tables.push(other.name().to_owned());
            } else if (watched.is_revised() && other.is_revised()) || (is_as_old && ids.is_none()) {
                unidentified.extend(has_table(session, other.target).then_some(*other));
            }
        }
        let is_hiding = !watched.hidden.is_empty();
        if is_hiding && watched.is_opaque {
            self.always_checked.insert(watched.target.name.clone());
        }
        let checks_columns = is_hiding && (watched.is_opaque || watched.is_revised());
        if !has_table(session, watched.target) || (unidentified.is_empty() && !checks_columns) {
            return Ok(found);
        }
        let source = Box::pin(Source::new(
            &self.host,
            &session.spec,
            &session.checkpoint,
            watched.target,
            watched.relation.clone(),
        ))
        .await?;
        let stored = Stored::open(&self.host, &watched.target.name).await?;
        let probe = Box::pin(self.probe(&source, None)).await?;
        if !unidentified.is_empty() && !is_stored_in(&probe, &stored).await? {
            for other in unidentified {
                if is_stored_in(&probe, &Stored::open(&self.host, &other.target.name).await?)
                    .await?
                {
                    found.tables.push(other.name().to_owned());
                }
            }
        }
        if checks_columns {
            found.fields = Box::pin(self.replaced_fields(watched, &source, &stored, probe)).await?;
        }
        Ok(found)
    }

    async fn replaced_fields(
        &mut self,
        watched: &Watched<'_>,
        source: &Source,
        stored: &Stored,
        mut probe: Probe,
    ) -> Result<BTreeSet<String>> {
        let spec = &stored.resolved.spec;
        let may_search = watched.is_revised()
            && source.transform.is_none()
            && watched.relation.rows <= SEARCHED_ROWS_MAX;
        let mut replaced = BTreeSet::new();
        let mut judged = BTreeSet::new();
        loop {
            let judged_before = judged.len();
            let mut conditions = Vec::new();
            for (field, values) in probe.compare(stored).await? {
                if judged.contains(&field) {
                    continue;
                }
                if values.is_empty() {
                    conditions.push(format!("{} IS NOT NULL", watched.relation.quoted(&field).1));
                    continue;
                }
                let count = replaced_values(&probe, watched, &field, &values)?;
                // Without a sign in the catalog, one row is an ordinary update, and an earlier answer still holds.
                if (count > 0 && watched.is_revised())
                    || (count > 1 && !spec.allows(renamed(spec, &field)))
                {
                    replaced.insert(field.clone());
                }
                judged.insert(field);
            }
            if !may_search || conditions.is_empty() || judged.len() == judged_before {
                return Ok(replaced);
            }
            probe = Box::pin(self.probe(source, Some(conditions.join(" OR ")))).await?;
        }
    }
}

/// Whether a table has most values of every clear column of some rows.
async fn is_stored_in(probe: &Probe, stored: &Stored) -> Result<bool> {
    Ok(probe
        .compare(stored)
        .await?
        .values()
        .all(|values| is_mostly_equal(values)))
}
