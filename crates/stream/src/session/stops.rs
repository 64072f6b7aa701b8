//! Owns everything that keeps a table of a pipeline from committing.
//!
//! Every stop has a cause and a remedy, which its [`Failure`] carries. They differ in how the cause is found again:
//!
//! | Stop | Found again by | Ends with |
//! |---|---|---|
//! | A *failure* | The next attempt, after a backoff | Its cause, or an acceptance |
//! | A *noticed* cause, such as a hole in a compacted topic | The checkpoint, before each attempt | An acceptance, or a seek |
//! | A *halt* of a mirror's table, such as for a truncate | The checkpoint; it is not retried | `pipeline recopy --table`, or an edit of a responsible setting |
//!
//! A halted table may also *park* its changes. [`StopStatus`] answers questions, and [`TableStops`] makes the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use tidegate_change::pipeline::{HaltCause, MirrorName, member_name, members_of};
use tidegate_change::quoting::printable;
use tidegate_change::stop::BatchOwner;
use tidegate_change::{AcceptedCauses, Code, Error, Result, Warning};
use tidegate_engine::StopNotes;

use super::Session;
use super::recovery::Recovery;
use crate::checkpoint::{Checkpoint, TableHalt};
use crate::host::{Host, backoff};
use crate::run::{Event, Failure, RunOptions};
use crate::spec::{StreamSpec, Target};

/// Consecutive failures of a table or member. They last only for one run.
#[derive(Debug)]
pub(super) struct TableRetry {
    count: u32,
    /// When to try again.
    due: Duration,
    last: Failure,
}

/// An error with a message that names its table.
pub(super) fn table_failure(table: &str, error: &Error) -> Failure {
    let mut failure = Failure::from(error);
    if !failure.message.starts_with(&format!("table {table}")) {
        failure.message = format!("table {table}: {}", failure.message);
    }
    failure
}

/// An error with a message that names the table and, for a member, its source.
fn mirror_failure(name: &str, error: &Error) -> Failure {
    let MirrorName { table, source } = MirrorName::parse(name);
    let mut failure = table_failure(table, error);
    let is_named = |source: &str| {
        failure.message.contains(source) || failure.message.contains(&printable(source))
    };
    if let Some(source) = source.filter(|source| !is_named(source)).map(printable) {
        failure.message = format!("{} (source {source})", failure.message);
    }
    failure
}

fn halt_of<'a>(checkpoint: &'a Checkpoint, name: &str) -> Option<&'a TableHalt> {
    let table = MirrorName::parse(name).table;
    let halts = &checkpoint.tables.get(table)?.halts;
    halts.get(name).or_else(|| halts.get(table))
}

impl Session {
    /// Which tables are stopped, and why.
    pub fn stops(&self) -> StopStatus<'_> {
        StopStatus {
            retries: &self.retries,
            checkpoint: &self.checkpoint,
            recovery: &self.recovery,
            host: &self.host,
            pipeline: self.spec.name(),
            is_single_run: self.options.once,
        }
    }

    /// Stops and continues tables.
    pub fn stops_mut(&mut self) -> TableStops<'_> {
        TableStops {
            retries: &mut self.retries,
            checkpoint: &mut self.checkpoint,
            changed: &mut self.observations.changed,
            recovery: &self.recovery,
            host: &self.host,
            spec: &self.spec,
            targets: &self.targets,
            options: &self.options,
        }
    }
}

/// The stops of a pipeline's tables. A name is that of a table, or of a member of a merged table.
#[derive(Clone, Copy)]
#[expect(
    missing_debug_implementations,
    reason = "it only borrows from a session"
)]
pub struct StopStatus<'a> {
    retries: &'a BTreeMap<String, TableRetry>,
    checkpoint: &'a Checkpoint,
    recovery: &'a Recovery,
    host: &'a Host,
    pipeline: &'a str,
    is_single_run: bool,
}

impl<'a> StopStatus<'a> {
    /// Whether a table may be written now. A single run does not retry.
    pub fn is_due(self, name: &str) -> bool {
        self.may_try(name) && !self.is_halted(name)
    }

    /// Whether a table or member parks its changes, and may try that now.
    pub fn is_parking_due(self, name: &str) -> bool {
        self.may_try(name) && self.is_parking(name)
    }

    fn may_try(self, name: &str) -> bool {
        self.is_retry_due(name) && !self.recovery.is_missing(name)
    }

    pub(super) fn is_retry_due(self, name: &str) -> bool {
        let is_over = |retry: &TableRetry| !self.is_single_run && retry.due <= self.host.elapsed();
        self.retries.get(name).is_none_or(is_over)
    }

    /// Whether a table or member is stopped until a command continues it. The halt of a merged table holds for all its members.
    pub fn is_halted(self, name: &str) -> bool {
        halt_of(self.checkpoint, name).is_some()
    }

    /// Whether a table or member is halted, and parks its changes.
    pub fn is_parking(self, name: &str) -> bool {
        halt_of(self.checkpoint, name).is_some_and(|halt| halt.is_parking)
    }

    /// Whether a table has an error. A member's error is known only to the run that met it.
    pub fn has_failed(self, name: &str) -> bool {
        let progress = self.checkpoint.tables.get(name);
        self.retries.contains_key(name)
            || self.is_halted(name)
            || self.recovery.is_missing(name)
            || progress.is_some_and(|progress| progress.error.is_some())
    }

    /// The members of a table that have an error.
    pub fn failed_members(self, table: &str) -> Vec<String> {
        let members = members_of(self.retries, table);
        members.map(|(name, _)| name.clone()).collect()
    }

    /// The error that a table or member is retried for.
    pub fn retried_error(self, name: &str) -> Option<Error> {
        self.retries.get(name).map(|retry| Error::from(&retry.last))
    }

    /// Whether any table is retried for an error with this code.
    pub(super) fn is_retried_for(self, code: Code) -> bool {
        (self.retries.values()).any(|retry| retry.last.code == code.as_str())
    }

    /// The halt or failure of this run that keeps the changes of one source out of a table.
    pub(super) fn failure_of(self, table: &str, source: &str) -> Option<&'a Failure> {
        let member = member_name(table, source);
        let retry = self
            .retries
            .get(&member)
            .or_else(|| self.retries.get(table));
        let halted = halt_of(self.checkpoint, &member).map(|halt| &halt.failure);
        halted.or_else(|| retry.map(|retry| &retry.last))
    }

    /// Checks causes that the pipeline has found outside a batch. Returns false if a resync has ended them all.
    ///
    /// # Errors
    /// `TABLE_WOULD_DIFFER` or `RESNAPSHOT` if one stops the table, which then has that stop on record.
    pub async fn check(self, table: &str, warnings: &[Warning]) -> Result<bool> {
        let notes = StopNotes::new(self.host.sink.tables(), table);
        let owner = BatchOwner::Pipeline(self.pipeline.to_owned());
        let accepted = match Box::pin(notes.accepted_for(&owner)).await {
            Err(error) if error.code() == Code::TableNotFound => AcceptedCauses::default(),
            accepted => accepted?,
        };
        let mut lasting = Vec::from_iter(warnings);
        lasting.retain(|warning| !accepted.precedes_resync(warning));
        if let Err(error) = accepted.check(table, lasting.iter().copied()) {
            Box::pin(notes.note(&owner, &error)).await;
            return Err(error);
        }
        Ok(!lasting.is_empty())
    }
}

/// Begins and ends the stops of a pipeline's tables, and keeps each table's error current.
#[expect(
    missing_debug_implementations,
    reason = "it only borrows from a session"
)]
pub struct TableStops<'a> {
    retries: &'a mut BTreeMap<String, TableRetry>,
    checkpoint: &'a mut Checkpoint,
    /// The names whose state must be derived again.
    changed: &'a mut BTreeSet<String>,
    recovery: &'a Recovery,
    host: &'a Host,
    spec: &'a StreamSpec,
    targets: &'a BTreeMap<String, Target>,
    options: &'a RunOptions,
}

impl TableStops<'_> {
    /// Records the failure of a table or member, and schedules its retry.
    pub fn fail(&mut self, name: &str, error: &Error) {
        let last = mirror_failure(name, error);
        let earlier = self.retries.get(name);
        let count = earlier.map_or(1, |retry| retry.count.saturating_add(1));
        if earlier.is_none_or(|retry| retry.last != last) {
            self.options.notify(self.spec.name(), Event::Failed(&last));
        }

        let due = self.host.elapsed() + backoff(count);
        self.retries
            .insert(name.to_owned(), TableRetry { count, due, last });
        self.changed.insert(name.to_owned());
        self.show_failure(MirrorName::parse(name).table);
    }

    /// Clears the failure of a table or member.
    pub fn succeed(&mut self, name: &str) {
        if !self.recovery.is_missing(name) && self.retries.remove(name).is_some() {
            self.changed.insert(name.to_owned());
        }
        self.show_failure(MirrorName::parse(name).table);
    }

    /// Delays the retries for errors with this code, as if they had failed at least three times.
    pub(super) fn postpone(&mut self, code: Code) {
        let now = self.host.elapsed();
        for retry in self.retries.values_mut() {
            if retry.last.code == code.as_str() {
                retry.due = now + backoff(retry.count.max(3));
            }
        }
    }

    /// Remembers a cause that no retry would find again. Returns false if the table already has one with its code.
    pub fn notice(&mut self, table: &str, warning: &Warning) -> bool {
        let noticed = &mut self.checkpoint.table_mut(table).noticed;
        let is_new = noticed.iter().all(|known| known.code != warning.code);
        noticed.extend(is_new.then(|| warning.clone()));
        is_new
    }

    /// Forgets the noticed causes of a table, and returns whether it had any.
    pub fn end_noticed(&mut self, table: &str) -> bool {
        !std::mem::take(&mut self.checkpoint.table_mut(table).noticed).is_empty()
    }

    /// Halts a table or member. The hint of the error names an alternative to the command that accepts the consequence.
    pub fn halt(&mut self, name: &str, cause: HaltCause, error: &Error) {
        // A truncate is noticed only once, whereas the other causes are found again when the table continues.
        let earlier = halt_of(self.checkpoint, name);
        if earlier.is_some_and(|halt| cause != HaltCause::Truncate || halt.cause == cause) {
            return;
        }
        let is_parking = earlier.is_some_and(|halt| halt.is_parking);

        let remedy = TableHalt::remedy(self.spec.name(), name);
        let alternative = error.hint().map(|hint| format!("; {hint}"));
        let failure = Failure {
            hint: format!(
                "to continue with the source's rows, run `{}`, which removes the current rows that the source lacks{}",
                remedy.command(),
                alternative.unwrap_or_default()
            ),
            remedy: Some(remedy),
            ..mirror_failure(name, error)
        };
        self.options
            .notify(self.spec.name(), Event::Failed(&failure));

        let table = MirrorName::parse(name).table;
        let halt = TableHalt {
            cause,
            failure,
            settings: self.responsible_settings(table, cause),
            is_parking,
        };
        self.checkpoint
            .table_mut(table)
            .halts
            .insert(name.to_owned(), halt);
        self.note_halt(name);
    }

    /// Has a halted table or member park its changes in the lake from now on.
    pub fn begin_parking(&mut self, name: &str) {
        let Some(halt) = halt_of(self.checkpoint, name).cloned() else {
            return;
        };
        let progress = self.checkpoint.table_mut(MirrorName::parse(name).table);
        progress.has_parked = true;
        let halt = TableHalt {
            is_parking: true,
            ..halt
        };
        progress.halts.insert(name.to_owned(), halt);
        self.note_halt(name);
    }

    /// Ends the halts of a table, or of one member. Returns the names that were halted.
    pub fn end_halts(&mut self, name: &str) -> Vec<String> {
        let table = MirrorName::parse(name).table;
        let halts = &mut self.checkpoint.table_mut(table).halts;
        let ended = halts.extract_if(.., |halted, _| name == table || halted == name);
        let ended = Vec::from_iter(ended.map(|(halted, _)| halted));
        for halted in &ended {
            self.note_halt(halted);
        }
        ended
    }

    /// Ends the stops of a table whose cause the user has dealt with, by an edit of the file or by dropping the table.
    pub(super) fn review(&mut self, table: &str, is_dropped: bool) {
        let halts = self
            .checkpoint
            .tables
            .get(table)
            .map(|progress| &progress.halts);
        let ended = halts.into_iter().flatten().filter(|(_, halt)| {
            is_dropped || halt.settings != self.responsible_settings(table, halt.cause)
        });
        for name in Vec::from_iter(ended.map(|(name, _)| name.clone())) {
            self.checkpoint.table_mut(table).halts.remove(&name);
            self.note_halt(&name);
        }
        if is_dropped {
            self.end_noticed(table);
            self.checkpoint.table_mut(table).has_parked = false;
        }

        // A checkpoint from the lake has its halts, but no errors.
        let progress = self.checkpoint.tables.get(table);
        if progress.is_some_and(|progress| progress.error.is_none() && !progress.halts.is_empty()) {
            self.show_failure(table);
        }
    }

    /// Shows that a halt has begun, changed or ended. Earlier failures no longer delay the table.
    fn note_halt(&mut self, name: &str) {
        self.retries.remove(name);
        self.changed.insert(name.to_owned());
        self.show_failure(MirrorName::parse(name).table);
    }

    /// Makes a table's error that of a halt, or its own, or else that of its first failing member, of its settings or of a stale source.
    pub(super) fn show_failure(&mut self, table: &str) {
        let members = members_of(self.retries, table).map(|(_, retry)| retry);
        let first = self.retries.get(table).into_iter().chain(members).next();
        let error = first.map(|retry| retry.last.clone());
        let progress = self.checkpoint.table_mut(table);
        let halted = progress.halts.values().next();
        progress.error = halted
            .map(|halt| halt.failure.clone())
            .or(error)
            .or_else(|| progress.settings_error.clone())
            .or_else(|| progress.stale_error.clone());
    }

    /// The settings whose edit ends a halt.
    fn responsible_settings(&self, table: &str, cause: HaltCause) -> Value {
        let Some(target) = self.targets.get(table) else {
            return Value::Null;
        };
        // The text of a spec is always JSON.
        let file: Value = serde_json::from_str(&self.spec.json).unwrap_or_default();
        let truncates = json!([target.on_truncate, target.field("on_truncate")]);
        match cause {
            HaltCause::Truncate => truncates,
            HaltCause::KeptRows => json!(target.appends()),
            HaltCause::MissedChanges => json!([truncates, target.appends()]),
            HaltCause::DuplicateKeys => json!([target.field("keys"), target.selection()]),
            HaltCause::Repair => json!([
                file["verify"]["repair"],
                file["verify"]["max_delete_fraction"],
                target.field("max_delete_fraction"),
            ]),
            HaltCause::LastingFailure => json!([
                target.digest(),
                target.selection(),
                file["source"]["postgres"]["numeric"],
                file["source"]["mysql"]["numeric"],
            ]),
        }
    }
}
