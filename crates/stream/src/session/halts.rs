//! Keeps a table of a mirror stopped until a command continues it.
//!
//! An ordinary failure is retried, and ends with its cause. A *halt* is for a cause that a retry would not meet again,
//! such as a truncate in a part of the log that the table has released. It is stored in the checkpoint, and ends only
//! with `pipeline recopy --table`, or with an edit of a setting that is responsible for it.

use serde_json::{Value, json};
use tidegate_change::Error;
use tidegate_change::pipeline::{HaltCause, MirrorName};
use tidegate_change::quoting::shell_option;

use super::{Session, mirror_failure};
use crate::checkpoint::TableHalt;
use crate::run::Event;

impl Session {
    /// Stops a table or member. The hint of the error names an alternative to the command that accepts the consequence.
    pub fn halt(&mut self, name: &str, cause: HaltCause, error: &Error) {
        // A truncate is noticed only once, whereas the other causes are found again when the table continues.
        let earlier = self.halt_of(name);
        if earlier.is_some_and(|halt| cause != HaltCause::Truncate || halt.cause == cause) {
            return;
        }
        let is_parking = earlier.is_some_and(|halt| halt.is_parking);

        let MirrorName { table, source } = MirrorName::parse(name);
        let mut failure = mirror_failure(name, error);
        let member = source.map(|source| format!(" {}", shell_option("--source", source)));
        let command = format!(
            "{}tidegate pipeline recopy {} --table {table}{}`",
            TableHalt::HINT_START,
            self.spec.name(),
            member.unwrap_or_default()
        );
        failure.hint = match error.hint() {
            Some(alternative) => format!("{command}; {alternative}"),
            None => command,
        };
        self.notify(Event::Failed(&failure));

        let halt = TableHalt {
            cause,
            failure,
            settings: self.responsible_settings(table, cause),
            is_parking,
        };
        self.progress(table).halts.insert(name.to_owned(), halt);
        self.note_halt(name);
    }

    /// The halt of a table or member. That of a merged table holds for all its members.
    pub fn halt_of(&self, name: &str) -> Option<&TableHalt> {
        let table = MirrorName::parse(name).table;
        let halts = &self.checkpoint.tables.get(table)?.halts;
        halts.get(name).or_else(|| halts.get(table))
    }

    /// Whether a table or member is stopped until a command continues it.
    pub fn is_halted(&self, name: &str) -> bool {
        self.halt_of(name).is_some()
    }

    /// Has a halted table or member park its changes in the lake from now on.
    pub fn begin_parking(&mut self, name: &str) {
        let Some(halt) = self.halt_of(name).cloned() else {
            return;
        };
        let progress = self.progress(MirrorName::parse(name).table);
        progress.has_parked = true;
        let halt = TableHalt {
            is_parking: true,
            ..halt
        };
        progress.halts.insert(name.to_owned(), halt);
        self.note_halt(name);
    }

    /// Whether a table or member is halted, and parks its changes.
    pub fn is_parking(&self, name: &str) -> bool {
        self.halt_of(name).is_some_and(|halt| halt.is_parking)
    }

    /// Whether a table or member parks its changes, and may try that now.
    pub fn is_parking_due(&self, name: &str) -> bool {
        self.is_parking(name) && self.is_retry_due(name) && !self.recovery.is_missing(name)
    }

    /// The error that a table or member is retried for.
    pub fn retried_error(&self, name: &str) -> Option<Error> {
        self.retries.get(name).map(|retry| Error::from(&retry.last))
    }

    /// Ends the halts of a table, or of one member. Returns the names that were halted.
    pub fn end_halts(&mut self, name: &str) -> Vec<String> {
        let table = MirrorName::parse(name).table;
        let halts = &mut self.progress(table).halts;
        let ended = halts.extract_if(.., |halted, _| name == table || halted == name);
        let ended = Vec::from_iter(ended.map(|(halted, _)| halted));
        for halted in &ended {
            self.note_halt(halted);
        }
        ended
    }

    /// Ends the halts of a table whose cause the user has dealt with, by an edit of the file or by dropping the table.
    pub(super) fn review_halts(&mut self, table: &str, is_dropped: bool) {
        let halts = self
            .checkpoint
            .tables
            .get(table)
            .map(|progress| &progress.halts);
        let ended = halts.into_iter().flatten().filter(|(_, halt)| {
            is_dropped || halt.settings != self.responsible_settings(table, halt.cause)
        });
        for name in Vec::from_iter(ended.map(|(name, _)| name.clone())) {
            self.progress(table).halts.remove(&name);
            self.note_halt(&name);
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
        self.observations.changed.insert(name.to_owned());
        self.show_failure(MirrorName::parse(name).table);
    }

    /// The settings whose edit ends a halt.
    fn responsible_settings(&self, table: &str, cause: HaltCause) -> Value {
        let Some(target) = self.target(table) else {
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
