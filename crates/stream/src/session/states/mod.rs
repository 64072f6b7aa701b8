//! Updates the stored state of each source table before a save. No other code writes a state.
//!
//! A save visits only the tables that have changed, unless the database's list of tables has.

mod decision;

use std::collections::BTreeSet;

use tidegate_change::pipeline::{MirrorName, member_name};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind, TableId};

use self::decision::{Facts, Presence, Selection, decide};
use super::Session;
use crate::checkpoint::{SourceState, StateKind, TableProgress};
use crate::listing::Listing;
use crate::run::{Event, Failure};

/// Most changes of state that one save reports by name, so that they do not displace the rest of the history.
const REPORTED_MAX: usize = 20;

/// What this run has learned about the source tables.
#[derive(Debug, Default)]
pub(super) struct Observations {
    logged: Option<Listing>,
    polled: Option<Listing>,
    /// Whether all states were decided under the current listings.
    is_current: bool,
    /// The tables and members whose error has changed, or that were dropped.
    pub(super) changed: BTreeSet<String>,
}

impl Observations {
    pub(super) fn listings(&self) -> impl Iterator<Item = &Listing> {
        self.logged.iter().chain(&self.polled)
    }
}

impl Session {
    /// Notes the database's tables, as the reader of its log sees them.
    pub fn note_logged_tables(&mut self, listing: Listing) {
        self.observations.is_current &= self.observations.logged.as_ref() == Some(&listing);
        self.observations.logged = Some(listing);
    }

    /// Notes the database's tables and views, as a poll sees them.
    pub fn note_polled_tables(&mut self, listing: Listing) {
        self.observations.is_current &= self.observations.polled.as_ref() == Some(&listing);
        self.observations.polled = Some(listing);
    }

    /// Whether this run has read the database's list of tables.
    pub(super) fn has_listing(&self) -> bool {
        self.observations.listings().next().is_some()
    }

    pub(super) fn update_states(&mut self) {
        if !self.spec.reads_database() {
            self.observations.changed.clear();
            return;
        }
        let mut reports = Vec::new();
        let mut stale_tables = BTreeSet::new();
        for name in self.outdated_states() {
            let Some((table, source)) = MirrorName::parse(&name).member() else {
                continue;
            };
            let earlier = self.checkpoint.states.get(&name);
            let state = self.next_state(table, source, earlier);
            if state.as_ref() == earlier {
                continue;
            }
            if earlier.into_iter().chain(&state).any(SourceState::is_stale) {
                stale_tables.insert(table.to_owned());
            }
            let Some(state) = state else {
                self.checkpoint.states.remove(&name);
                continue;
            };
            tracing::debug!(
                table,
                source,
                state = state.kind.name(),
                "the state of a source table changed"
            );
            if earlier.is_none_or(|earlier| earlier.kind != state.kind) {
                reports.extend(describe(source, &state).map(|text| (Some(table.to_owned()), text)));
            }
            if state.is_stale() && !self.checkpoint.tables.contains_key(table) {
                // A table that was excluded for a time has no progress that could hold its error.
                self.route(source);
            }
            self.checkpoint.states.insert(name, state);
        }
        for table in stale_tables {
            self.update_stale_error(&table);
        }
        self.report_states(reports);
    }

    /// Makes a stale source the error of its table, so that exit codes, alerts and notifications include it.
    fn update_stale_error(&mut self, table: &str) {
        let failure = self
            .checkpoint
            .states_of(table)
            .find_map(|(source, state)| state.stale_failure(table, source));
        if let Some(failure) = &failure {
            self.notify(Event::Failed(failure));
        }
        if let Some(progress) = self.checkpoint.tables.get_mut(table) {
            progress.stale_error = failure;
            self.stops_mut().show_failure(table);
        }
    }

    /// The member names of the states that may have changed since the last save.
    fn outdated_states(&mut self) -> BTreeSet<String> {
        let mut changed = std::mem::take(&mut self.observations.changed);
        let checkpoints = [&self.checkpoint, &self.saved];
        for name in self.checkpoint.changed_tables(&self.saved) {
            let [now, before] = checkpoints.map(|checkpoint| checkpoint.tables.get(name));
            // Every batch changes the progress of a merged table, but only the states of the members that it names.
            let is_batch_of_members = now.zip(before).is_some_and(|(now, before)| {
                now.sources.len() > 1
                    && now.id == before.id
                    && now.sources.len() == before.sources.len()
            });
            if !is_batch_of_members {
                changed.insert(name.clone());
            }
        }
        if !std::mem::replace(&mut self.observations.is_current, true) {
            changed.extend(
                self.checkpoint
                    .states
                    .keys()
                    .chain(self.checkpoint.tables.keys())
                    .cloned(),
            );
            for source in self
                .observations
                .listings()
                .flat_map(|listing| &listing.names)
            {
                let targets = self.spec.matching_targets(source);
                changed.extend(
                    targets
                        .iter()
                        .map(|target| member_name(&target.name, source)),
                );
            }
        }
        let (mut members, tables): (BTreeSet<_>, BTreeSet<_>) = changed
            .into_iter()
            .partition(|name| MirrorName::parse(name).is_member());
        for table in tables {
            let progress = checkpoints
                .iter()
                .filter_map(|checkpoint| checkpoint.tables.get(&table));
            let routed = progress
                .flat_map(|progress| &progress.sources)
                .map(String::as_str);
            let known = self.checkpoint.states_of(&table).map(|(source, _)| source);
            members.extend(
                routed
                    .chain(known)
                    .map(|source| member_name(&table, source)),
            );
        }
        members
    }

    fn next_state(
        &self,
        table: &str,
        source: &str,
        earlier: Option<&SourceState>,
    ) -> Option<SourceState> {
        let target = self
            .spec
            .matching_targets(source)
            .into_iter()
            .find(|target| target.name == table);
        let selection = match (&target, self.spec.exclusion(source)) {
            (None, _) => Selection::Unmatched,
            (Some(_), Some(pattern)) => Selection::Excluded(pattern),
            (Some(_), None) => Selection::Selected,
        };
        let listing = if target.is_some_and(|target| target.poll.is_some()) {
            &self.observations.polled
        } else {
            &self.observations.logged
        };
        let progress = self.checkpoint.tables.get(table);
        let activity = progress.and_then(|progress| {
            self.checkpoint
                .mirror_status()?
                .activity(table, source, progress)
        });
        let presence = match listing {
            Some(listing) => match listing.omitted.get(source) {
                Some(omission) => Presence::Omitted(omission),
                None if listing.names.contains(source) => Presence::Readable,
                None => Presence::Missing,
            },
            // Until the catalog is read, only the file or a request for a new copy can change a state.
            None if selection != Selection::Selected
                || earlier.is_some_and(|earlier| earlier.kind.is_active()) =>
            {
                Presence::Readable
            }
            None => return earlier.cloned(),
        };
        let has_other_sources =
            progress.is_some_and(|progress| progress.sources.iter().any(|other| other != source));
        let is_replaced = progress.is_some_and(|progress| !progress.sources.contains(source))
            && !self.checkpoint.merges_sources(table);
        let facts = Facts {
            table,
            has_other_sources,
            selection,
            presence,
            failure: progress.and_then(|progress| self.failure_of(table, source, progress)),
            activity,
            written_to: self
                .written_to(table, source, earlier)
                .filter(|_| !is_replaced),
        };
        let mut state = decide(&facts, self.host.now_ms())?;
        if let Some(earlier) = earlier.filter(|earlier| earlier.kind == state.kind) {
            state.since_ms = earlier.since_ms;
        }
        Some(state)
    }

    /// The error that keeps the changes of one source out of a table.
    fn failure_of<'a>(
        &'a self,
        table: &str,
        source: &str,
        progress: &'a TableProgress,
    ) -> Option<&'a Failure> {
        if !progress.sources.contains(source) {
            return None;
        }
        // An error of an earlier run does not say which of several sources it belongs to.
        let is_attributable = progress.sources.len() == 1 && progress.stale_error.is_none();
        self.stops()
            .failure_of(table, source)
            .or(progress.settings_error.as_ref())
            .or_else(|| progress.error.as_ref().filter(|_| is_attributable))
    }

    /// The id of a table, if this pipeline has written the source to it.
    fn written_to(
        &self,
        table: &str,
        source: &str,
        earlier: Option<&SourceState>,
    ) -> Option<TableId> {
        // A command that only edits the checkpoint has not filled `stored`.
        let state = self.host.sink.local_state();
        let (id, _) = state.table_named(table)?;
        let is_written = |progress: &TableProgress| {
            progress.id.as_ref() == Some(id)
                && progress.settings.is_some()
                && progress.sources.contains(source)
        };
        let was_written = earlier.is_some_and(|earlier| earlier.written_to.as_ref() == Some(id))
            || self.checkpoint.tables.get(table).is_some_and(is_written)
            || self.saved.tables.get(table).is_some_and(is_written);
        was_written.then(|| id.clone())
    }

    fn report_states(&mut self, mut reports: Vec<(Option<String>, String)>) {
        if reports.len() > REPORTED_MAX {
            let count = reports.drain(REPORTED_MAX..).count();
            let name = self.spec.name();
            reports.push((None, format!("{count} more source tables are not mirrored; `tidegate pipeline status {name}` lists them")));
        }
        for (table, text) in reports {
            self.notify(Event::Notice(&text));
            let event = PipelineEvent::new(self.host.now_ms(), PipelineEventKind::Schema, &text);
            self.note(PipelineEvent { table, ..event });
        }
    }
}

/// The event for a new state. Errors and copies have events of their own.
fn describe(source: &str, state: &SourceState) -> Option<String> {
    let SourceState {
        kind,
        reason,
        remedy,
        ..
    } = state;
    match kind {
        StateKind::NotFollowed if !state.is_stale() => Some(format!(
            "{source} is not followed, because {reason}; to follow it, {remedy}"
        )),
        StateKind::Excluded | StateKind::Retired if state.written_to.is_some() => Some(format!(
            "{source} is {}, because {reason}; the table keeps its rows",
            kind.name()
        )),
        _ => None,
    }
}
