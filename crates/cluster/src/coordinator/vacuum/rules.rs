//! Which files go.
//!
//! - Files that the oldest kept version or the newest names stay, whoever wrote them.
//! - Own files say by their names which attempt wrote them. Attempts from the first kept version's on stay:
//!   their files are named by a kept version, or young. Those of older ones are named by no kept version but
//!   the oldest. This holds for all kinds: data, deletion vectors, change files, hidden state, index runs,
//!   rejects, staged commits.
//! - Upkeep may commit behind attempts that were opened after its own. Its files stand in the newest version,
//!   or among those that left the table since the oldest one.
//! - Files of other engines, and of other metadata directories, go when the log says that they were removed
//!   before the oldest kept version, as their own vacuum would do. What the log does not know is nobody's.

use std::collections::{BTreeSet, HashSet};

use tidegate_apply::progress::hidden_files;
use tidegate_change::{Result, WriterId};
use tidegate_delta::actions::{Action, RemoveFile};
use tidegate_delta::{TableSnapshot, names, path};

use crate::coordinator::references::files_of_version;

/// What is known of a table's files.
#[derive(Debug)]
pub(super) struct Rules {
    writer: WriterId,
    /// Own attempts below are closed, and committed no version that is kept but the oldest.
    below: u64,
    named: HashSet<String>,
    removed: HashSet<String>,
}

impl Rules {
    /// The rules for a table whose versions from `oldest` to `newest` are kept.
    pub(super) fn new(
        writer: WriterId,
        below: u64,
        oldest: &TableSnapshot,
        newest: &TableSnapshot,
    ) -> Result<Self> {
        let mut named = HashSet::new();
        for snapshot in [oldest, newest] {
            named.extend(files_of_version(snapshot)?);
            let hidden = hidden_files(snapshot)?.into_iter();
            named.extend(hidden.map(|(path, _)| path));
        }
        let mut removed = HashSet::new();
        for remove in oldest.tombstones.values() {
            removed.extend(remove.to_add().named_files());
        }
        // Files that came behind the oldest version and went again: by an attempt that is older than that, or by
        // another engine's restore.
        let begin_ms = oldest.in_commit_timestamp_ms;
        let is_kept = |remove: &RemoveFile| match (remove.deletion_timestamp, begin_ms) {
            (Some(removed_ms), Some(begin_ms)) => removed_ms > begin_ms,
            (None, _) | (_, None) => true,
        };
        for remove in newest.tombstones.values().filter(|remove| is_kept(remove)) {
            named.extend(remove.to_add().named_files());
        }
        Ok(Self {
            writer,
            below,
            named,
            removed,
        })
    }

    /// Keeps the files of one more version.
    pub(super) fn keep(&mut self, snapshot: &TableSnapshot) -> Result<()> {
        self.named.extend(files_of_version(snapshot)?);
        Ok(())
    }

    /// Adds what was removed before the oldest version.
    pub(super) fn learn(&mut self, removed: BTreeSet<String>) {
        self.removed.extend(removed);
    }

    /// Whether the file of that path goes.
    pub(super) fn go(&self, path: &str) -> bool {
        if is_of_log(path) || self.named.contains(path) {
            return false;
        }
        match names::attempt_of(path) {
            Some(attempt) if attempt.writer == self.writer => attempt.index < self.below,
            Some(_) | None => self.removed.contains(path),
        }
    }

    /// Whether the file may be one that others wrote into the table and removed.
    pub(super) fn may_be_of_others(&self, path: &str) -> bool {
        let is_own = names::attempt_of(path).is_some_and(|attempt| attempt.writer == self.writer);
        let is_data = [".parquet", ".bin"].iter().any(|end| path.ends_with(end));
        is_data
            && !is_own
            && !is_of_log(path)
            && !path.starts_with(names::PRIVATE_DIRECTORY)
            && !self.named.contains(path)
    }
}

fn is_of_log(path: &str) -> bool {
    path.strip_prefix(names::LOG_DIRECTORY)
        .is_some_and(|rest| rest.starts_with('/'))
}

/// Notes the files that a commit took out, and its change files.
pub(super) fn note_removed(actions: &[Action], removed: &mut BTreeSet<String>) {
    for action in actions {
        match action {
            Action::Remove(remove) => removed.extend(remove.to_add().named_files()),
            Action::Cdc(cdc) => removed.extend(path::decode(&cdc.path).ok()),
            _ => {}
        }
    }
}
