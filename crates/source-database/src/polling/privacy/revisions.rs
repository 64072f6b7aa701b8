//! Finds the polled sources that have exchanged columns, or names, without a change of their definitions.
//!
//! The catalog shows only that a table was altered or replaced, as it does after `OPTIMIZE TABLE`, or that a function
//! has changed. Rows then decide: a column that still has its stored values is the same column.
//! Where the catalog shows nothing, every poll checks rows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidegate_apply::Guard;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_privacy::identity::{Descent, DistinctCounts, Entries, Identities};
use tidegate_privacy::polling::{Verdicts, emptied, is_suspect_by_position};

use super::comparison::SAMPLE_ROWS;
use super::definitions::{creation_times, mysql_entries};
use super::distinct::count_distinct;
use super::views::Relations;
use super::watched::Watched;
use crate::mirrors::MirrorSession;
use crate::polling::Polling;
use crate::progress::HasDatabase;
use crate::rows::{Reader, Stored};

/// The pause after the distinct values of all sources were counted, as a multiple of the time that it took.
const COUNT_PAUSE_FACTOR: u32 = 100;
const SECOND_US: i64 = 1_000_000;

/// What the check of one target found.
struct Exchanges {
    /// The sources whose rows it may have now.
    tables: Vec<String>,
    columns: Verdicts,
    /// The new columns that only their positions made suspects, and that lack the hidden values.
    unrelated: Vec<String>,
}

impl Exchanges {
    async fn record(self, session: &mut MirrorSession, watched: &Watched<'_>) -> Result<()> {
        for warning in self.columns.warnings {
            session.warn(Some(&watched.target.name), warning).await?;
        }
        if self.tables.is_empty() && self.columns.stopping.is_empty() && self.unrelated.is_empty() {
            return Ok(());
        }
        let identities = session.checkpoint.database_mut().identities_mut(true);
        let identity = identities.get_or_default(watched.name());
        for table in &self.tables {
            identity.add_ancestor(table, Descent::Copied);
        }
        for field in &self.unrelated {
            if let Some(history) = identity.histories.get_mut(field) {
                history.suspected.clear();
            }
        }
        for field in &self.columns.stopping {
            identity.suspect_redefined(field, watched.hidden_names.clone());
        }
        Ok(())
    }
}

impl Polling {
    /// Checks the sources that have changed since `before`. An error becomes the target's, and its check is repeated.
    pub(in crate::polling) async fn check_revisions(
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
                .map(|watched| (watched.name(), Some(watched.now.clone()))),
        );
        let mut errors = Vec::new();
        let all_counts = Box::pin(self.count_hidden(&all)).await;
        for (watched, counts) in all.iter().zip(all_counts) {
            let checked = match counts {
                Ok(counts) => {
                    let checked = Box::pin(self.check(session, watched, &hiding, &counts)).await;
                    if let Some(Some(revision)) = revisions.get_mut(watched.name()) {
                        revision.counts.extend(counts);
                    }
                    checked
                }
                Err(error) => Err(error),
            };
            match checked {
                Ok(found) => Box::pin(found.record(session, watched)).await?,
                Err(error) => errors.push((watched, error)),
            }
        }
        let mut failures = Vec::new();
        for (watched, error) in errors {
            revisions.insert(watched.name(), watched.before.clone());
            failures.push((watched.target.name.clone(), error));
        }
        let identities = session.checkpoint.database_mut().identities_mut(true);
        for (source, revision) in revisions {
            if identities
                .get(source)
                .is_some_and(|known| known.revision != revision)
            {
                identities.get_or_default(source).revision = revision;
            }
        }
        for (table, error) in failures {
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

    /// The counts of each source's hidden columns. They are the earlier ones, unless it has changed or a count is due.
    async fn count_hidden(&mut self, all: &[Watched<'_>]) -> Vec<Result<DistinctCounts>> {
        let began = self.host.elapsed();
        let is_due = began >= self.distinct_count_due;
        let mut counts = Vec::new();
        for watched in all {
            counts.push(
                if is_due || watched.is_revised() || watched.before.is_none() {
                    self.recount(watched).await
                } else {
                    Ok(watched.earlier_counts())
                },
            );
        }
        if is_due {
            let now = self.host.elapsed();
            self.distinct_count_due = now + now.saturating_sub(began) * COUNT_PAUSE_FACTOR;
        }
        counts
    }

    async fn recount(&mut self, watched: &Watched<'_>) -> Result<DistinctCounts> {
        if watched.relation.mysql_table().is_none() {
            return Ok(DistinctCounts::new());
        }
        let earlier = watched.earlier_counts();
        let counts = count_distinct(&mut self.reader, watched.relation, &watched.hidden).await?;
        // After DDL since the catalog was read, the next check needs the earlier counts.
        if !watched.needs_comparison()
            && !emptied(&earlier, &counts).is_empty()
            && let Reader::Mysql(connection) = &mut self.reader
        {
            let entries =
                mysql_entries(connection, BTreeSet::from([watched.name().to_owned()])).await?;
            if creation_times(&entries) != watched.now.created {
                return Ok(earlier);
            }
        }
        Ok(counts)
    }

    async fn check(
        &mut self,
        session: &mut MirrorSession,
        watched: &Watched<'_>,
        hiding: &[&Watched<'_>],
        counts: &DistinctCounts,
    ) -> Result<Exchanges> {
        Box::pin(self.report_unreadable(session, watched)).await?;
        if watched.is_opaque && !watched.hidden.is_empty() {
            self.always_checked.insert(watched.target.name.clone());
        }
        Ok(Exchanges {
            tables: Box::pin(self.exchanged_tables(session, watched, hiding)).await?,
            columns: Box::pin(self.compare_columns(session, watched, counts)).await?,
            unrelated: Box::pin(self.unrelated_columns(session, watched, counts)).await?,
        })
    }

    /// A column that is added in front of a hidden one looks like its new name, until the values show otherwise.
    async fn unrelated_columns(
        &mut self,
        session: &MirrorSession,
        watched: &Watched<'_>,
        counts: &DistinctCounts,
    ) -> Result<Vec<String>> {
        let identities = session.checkpoint.database().identities(true);
        let Some(identity) = identities
            .get(watched.name())
            .filter(|_| watched.is_revised())
        else {
            return Ok(Vec::new());
        };
        let earlier = watched.earlier_counts();
        let mut names = BTreeSet::new();
        for field in watched.relation.layout.source_fields() {
            if let Some(history) = identity.histories.get(field.name())
                && is_suspect_by_position(history, &earlier, counts)
            {
                names.insert(field.name().clone());
            }
        }
        let mut added = count_distinct(&mut self.reader, watched.relation, &names).await?;
        added.retain(|_, count| *count <= 1);
        Ok(added.into_keys().collect())
    }

    /// The sources with hidden columns whose rows it may have now.
    async fn exchanged_tables(
        &mut self,
        session: &MirrorSession,
        watched: &Watched<'_>,
        hiding: &[&Watched<'_>],
    ) -> Result<Vec<String>> {
        let mut tables = Vec::new();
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
                tables.push(other.name().to_owned());
            } else if (watched.is_revised() && other.is_revised()) || (is_as_old && ids.is_none()) {
                unidentified.extend(other.has_table(session).then_some(*other));
            }
        }
        if !unidentified.is_empty() && watched.has_table(session) {
            let source = Box::pin(watched.source(session)).await?;
            let stored = Stored::open(&self.host, &watched.target.name).await?;
            let mut probes = Box::pin(self.start_probes(&source, SAMPLE_ROWS, None)).await?;
            let probe = Box::pin(self.next_probe(&source, &mut probes)).await?;
            self.finish_probes(probes);
            if !probe.compare(&stored).await?.is_mostly_equal() {
                for other in unidentified {
                    let stored = Stored::open(&self.host, &other.target.name).await?;
                    if probe.compare(&stored).await?.is_mostly_equal() {
                        tables.push(other.name().to_owned());
                    }
                }
            }
        }
        Ok(tables)
    }
}
