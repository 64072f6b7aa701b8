//! The net change of one key's versions, paired by their start (R-C1 to R-C3).

use super::record::Bound;
use super::{HistoryRules, Record, Sink};
use crate::Result;

/// Compares the versions before and after the batch while both stream by.
///
/// A version is held back only while the other side is in the middle of a version with the same start.
#[derive(Debug, Default)]
pub(super) struct VersionDiff {
    key: u32,
    old: Vec<Record>,
    new: Vec<Record>,
    /// The start of the stored version whose visible row is still to come.
    old_start: Option<Bound>,
    has_versions: bool,
    has_changes: bool,
}

fn starts_at(record: &Record, start: Option<&Bound>) -> bool {
    let pair = record.span.as_ref().zip(start);
    pair.is_some_and(|(span, start)| span.start.sequence == start.sequence)
}

impl VersionDiff {
    pub(super) fn new(key: u32) -> Self {
        Self {
            key,
            ..Self::default()
        }
    }

    /// Adds the stored form of an instant, with the start of its version.
    pub(super) fn push_old(&mut self, record: Record, start: Option<Bound>) {
        self.old_start = start.filter(|_| record.span.is_none());
        if record.span.is_some() {
            self.has_versions = true;
            self.old.push(record);
        }
    }

    /// Adds the new form of an instant; `unfinished` is the start of its version if that continues.
    pub(super) fn push_new(
        &mut self,
        rules: &HistoryRules,
        record: Option<&Record>,
        unfinished: Option<&Bound>,
        sink: &mut Sink,
    ) -> Result<()> {
        for held in std::mem::take(&mut self.new) {
            self.pair(rules, &held, sink)?;
        }
        if let Some(record) = record {
            self.pair(rules, record, sink)?;
        }
        for old in self.old.extract_if(.., |old| !starts_at(old, unfinished)) {
            self.has_changes = true;
            sink.counters.deleted += 1;
            sink.change(rules, self.key, "delete", &old);
        }
        Ok(())
    }

    fn pair(&mut self, rules: &HistoryRules, new: &Record, sink: &mut Sink) -> Result<()> {
        let Some(span) = &new.span else {
            return Ok(());
        };
        if let Some(at) = self
            .old
            .iter()
            .position(|old| starts_at(old, Some(&span.start)))
        {
            let old = self.old.swap_remove(at);
            if !old.looks_like(rules, new)? {
                self.has_changes = true;
                sink.counters.updated += 1;
                sink.change(rules, self.key, "update_preimage", &old);
                sink.change(rules, self.key, "update_postimage", new);
            }
        } else if starts_at(new, self.old_start.as_ref()) {
            self.new.push(new.clone());
        } else {
            self.has_changes = true;
            sink.counters.inserted += 1;
            sink.change(rules, self.key, "insert", new);
        }
        Ok(())
    }

    pub(super) fn finish(self, sink: &mut Sink) {
        debug_assert!(self.old.is_empty() && self.new.is_empty());
        sink.counters.unchanged += u64::from(self.has_versions && !self.has_changes);
    }
}
