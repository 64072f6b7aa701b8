//! Finds the polled MySQL sources that have exchanged columns, or names, without a change of their definitions.
//!
//! The catalog shows only that a table was altered or replaced, as it does after `OPTIMIZE TABLE`. Rows then decide: a
//! column that still has its stored values is the same column. Where the catalog shows nothing, every poll checks rows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidegate_apply::{Guard, Masks};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_mysql as mysql;
use tidegate_stream::spec::Target;

use super::emptied::{Relations, hidden_fields};
use super::evidence::{Evidence, add_evidence};
use super::probe::{Counterpart, Probe, texts};
use super::{Polling, Source};
use crate::identity::{Entries, dependencies};
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::identities::{Descent, Identities, Revision, ViewLineage};
use crate::rows::{Reader, Relation, Stored, renamed};

/// The rows of a check that every poll repeats.
const SAMPLE_ROWS: usize = 200;
/// The rows that a comparison of a whole source holds at a time.
const PROBE_ROWS: usize = 20_000;
/// DDL affects every row, so later probes are compared only for the columns about which these showed nothing.
const FULL_PROBES_MAX: usize = 50;
/// The same for a source without key ranges, where each probe may read the whole table.
const UNORDERED_PROBES_MAX: usize = 5;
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
    /// Whether the catalog shows none of its tables, or not all functions, so that DDL cannot be told from an update.
    is_unreadable: bool,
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

/// What the check of one target found.
#[derive(Default)]
struct Exchanges {
    /// The sources whose rows it may have now.
    tables: Vec<String>,
    /// The fields that may have the values of a hidden one.
    fields: BTreeSet<String>,
    warnings: Vec<Warning>,
}

impl Exchanges {
    fn judge(&mut self, watched: &Watched<'_>, stored: &Stored, field: String, evidence: Evidence) {
        let spec = &stored.resolved.spec;
        let column = renamed(spec, &field);
        let is_revised = watched.is_revised();
        // Without a sign in the catalog, one row is an ordinary update, and an earlier answer still holds.
        if !is_revised && (evidence.replaced <= 1 || spec.allows(column)) {
            return;
        }
        let is_suspicious = evidence.suspicious > 1
            && evidence.suspicious * 2 > evidence.replaced + evidence.confirming;
        let has_moved = is_revised && evidence.moved > evidence.confirming.min(1);
        let is_unproven = evidence.replaced > evidence.confirming
            || (evidence.confirming == 0 && evidence.unmatched > 0 && !spec.allows(column));
        if is_suspicious || has_moved || (is_unproven && Guard::is_strict(spec)) {
            self.fields.insert(field);
        } else if is_unproven {
            let message = format!(
                "{} may have been altered, and too few unchanged values confirm this column, which is stored in clear \
                 text; if a hidden column has taken its name, run `tidegate table hide {}` with --mask or --exclude; {}",
                watched.name(),
                spec.name,
                Guard::STRICT_HINT
            );
            self.warnings
                .push(Warning::new(WarningCode::NewClearColumn, message).in_column(column));
        }
    }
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
            let mut checked = match Box::pin(self.report_unreadable(session, watched)).await {
                Ok(()) => Box::pin(self.check(session, watched, &hiding)).await,
                Err(error) => Err(error),
            };
            if let Ok(found) = &mut checked {
                for warning in std::mem::take(&mut found.warnings) {
                    session.warn(Some(&watched.target.name), warning).await?;
                }
            }
            match checked {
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

    /// Warns about a view that could reveal a hidden column unnoticed, or rejects it for a strict table.
    async fn report_unreadable(
        &mut self,
        session: &mut MirrorSession,
        watched: &Watched<'_>,
    ) -> Result<()> {
        if !watched.is_unreadable || watched.hidden.is_empty() {
            return Ok(());
        }
        let table = &watched.target.name;
        let message = format!(
            "table {table}: the account cannot see how {} computes its columns, so a change of that view could store \
             hidden values; grant it SHOW VIEW, SELECT on the view's tables, and SHOW_ROUTINE or EXECUTE on *.* \
             if it calls stored functions",
            watched.name()
        );
        if Guard::is_strict(&session.resolved_spec(watched.target).await?.spec) {
            return Err(Error::new(Code::InvalidSpec, message));
        }
        if !self.reported_views.contains(table) {
            let warning = Warning::new(
                WarningCode::HiddenValuesStored,
                format!("{message}, or {}", Guard::STRICT_HINT),
            );
            session.warn(None, warning.at(table)).await?;
            self.reported_views.insert(table.clone());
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
                    is_unreadable: table.is_view
                        && (lineage.is_none_or(|lineage| lineage.tables.is_empty())
                            || dependencies(entries, source)
                                .values()
                                .any(|entry| entry.has_unseen_calls)),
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
        if !unidentified.is_empty() {
            let mut probes = Box::pin(self.start_probes(&source, SAMPLE_ROWS, None)).await?;
            let probe = Box::pin(self.next_probe(&source, &mut probes)).await?;
            self.finish_probes(probes);
            if !is_stored_in(&probe, &stored).await? {
                for other in unidentified {
                    if is_stored_in(&probe, &Stored::open(&self.host, &other.target.name).await?)
                        .await?
                    {
                        found.tables.push(other.name().to_owned());
                    }
                }
            }
        }
        if checks_columns {
            for (field, evidence) in Box::pin(self.read_evidence(watched, &source, &stored)).await?
            {
                found.judge(watched, &stored, field, evidence);
            }
        }
        Ok(found)
    }

    async fn read_evidence(
        &mut self,
        watched: &Watched<'_>,
        source: &Source,
        stored: &Stored,
    ) -> Result<BTreeMap<String, Evidence>> {
        // An incremental poll must not read the whole source each time.
        let is_sample = !watched.is_revised()
            && source.column.is_some()
            && !Guard::is_strict(&stored.resolved.spec);
        let rows = if is_sample { SAMPLE_ROWS } else { PROBE_ROWS };
        let mut full_probes = if watched.relation.has_ranges {
            FULL_PROBES_MAX
        } else {
            UNORDERED_PROBES_MAX
        };
        let masks = Masks::of(&stored.resolved)?;
        let mut totals = BTreeMap::<String, Evidence>::new();
        let mut undecided = Vec::<String>::new();
        let mut probes = Box::pin(self.start_probes(source, rows, None)).await?;
        loop {
            let probe = Box::pin(self.next_probe(source, &mut probes)).await?;
            if full_probes > 0 || has_values(&probe, &undecided)? {
                let mut compared = probe.compare(stored).await?;
                compared
                    .counterparts
                    .retain(|field, _| full_probes > 0 || undecided.contains(field));
                add_evidence(
                    &mut totals,
                    &probe,
                    &compared,
                    &watched.hidden,
                    masks.as_ref(),
                )?;
            }
            let is_last_full_probe = full_probes == 1;
            full_probes = full_probes.saturating_sub(1);
            undecided = totals
                .iter()
                .filter(|(_, total)| total.confirming + total.replaced == 0)
                .map(|(field, _)| field.clone())
                .collect();
            if is_sample || probes.has_ended || (full_probes == 0 && undecided.is_empty()) {
                self.finish_probes(probes);
                return Ok(totals);
            }
            if is_last_full_probe && source.transform.is_none() {
                let conditions = undecided
                    .iter()
                    .map(|field| format!("length({}) > 0", watched.relation.quoted(field).1));
                let filter = Vec::from_iter(conditions).join(" OR ");
                self.finish_probes(probes);
                probes = Box::pin(self.start_probes(source, rows, Some(filter))).await?;
            }
        }
    }
}

fn has_values(probe: &Probe, fields: &[String]) -> Result<bool> {
    for field in fields {
        if texts(probe.column(field)?)?
            .iter()
            .flatten()
            .any(|value| !value.is_empty())
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a table has most values of every clear column of some rows.
async fn is_stored_in(probe: &Probe, stored: &Stored) -> Result<bool> {
    Ok(probe
        .compare(stored)
        .await?
        .counterparts
        .values()
        .all(|values| is_mostly_equal(values)))
}
