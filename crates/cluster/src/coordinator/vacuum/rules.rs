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

use std::collections::HashSet;

use futures::TryStreamExt;
use tidegate_apply::progress::hidden_files;
use tidegate_change::{Digest, Result, TableVersion, WriterId};
use tidegate_delta::actions::Action;
use tidegate_delta::stored::OnVacuum;
use tidegate_delta::{DeltaLog, SidePath, TableSnapshot, names, path};
use tidegate_iceberg::Expiry;

use crate::coordinator::log::references::files_of_version;

/// Decides for each file of a table. Its memory does not grow with the files that Tidegate removed.
#[derive(Debug)]
pub(super) struct Rules {
    own: Closed,
    oldest: TableVersion,
    named: Paths,
    /// Files of others that were removed up to the oldest version; read when the first such file is found.
    removed: Option<Paths>,
    /// Decides for the files of the Iceberg table.
    pub(super) iceberg: Option<Expiry>,
    /// Whether the files of earlier metadata directories go without a record of their removal.
    pub(super) is_erasing: bool,
    /// Whether all state files and index runs stay. A job's branch may have some that a compaction with an old attempt
    /// committed after the oldest version, and that the newest has replaced.
    pub(super) keeps_state: bool,
}

/// Own attempts that are closed, and committed no version that is kept but the oldest.
#[derive(Clone, Copy, Debug)]
struct Closed {
    writer: WriterId,
    below: u64,
}

impl Closed {
    /// Whether such an attempt wrote the file; None for a file of another writer.
    fn wrote(self, path: &str) -> Option<bool> {
        let attempt = names::attempt_of(path).filter(|attempt| attempt.writer == self.writer)?;
        Some(attempt.index < self.below)
    }
}

/// A set of paths, as 128-bit digests: after `table adopt`, all earlier files count as those of others.
#[derive(Debug, Default)]
struct Paths(HashSet<[u8; 16]>);

impl Paths {
    fn digest(path: &str) -> [u8; 16] {
        Digest::of(path.as_bytes())
            .0
            .first_chunk()
            .copied()
            .unwrap_or_default()
    }

    fn insert(&mut self, path: &str) {
        self.0.insert(Self::digest(path));
    }

    fn contains(&self, path: &str) -> bool {
        self.0.contains(&Self::digest(path))
    }
}

impl Rules {
    /// The rules for a table whose versions from `oldest` to `newest` are kept.
    pub(super) async fn read(
        log: &DeltaLog,
        (writer, below): (WriterId, u64),
        oldest: &TableSnapshot,
        newest: &TableSnapshot,
    ) -> Result<Self> {
        let own = Closed { writer, below };
        let mut rules = Self {
            own,
            oldest: oldest.version,
            named: Paths::default(),
            removed: None,
            iceberg: None,
            is_erasing: false,
            keeps_state: false,
        };
        rules.keep(oldest)?;
        rules.keep(newest)?;
        // Files that came behind the oldest version and went again: by an attempt that is older than that, or by
        // another engine's restore.
        let mut keep = |path: &str| {
            if own.wrote(path) != Some(false) {
                rules.named.insert(path);
            }
        };
        log.visit_removed_files(
            Some(newest.version),
            oldest.in_commit_timestamp_ms,
            &mut keep,
        )
        .await?;
        Ok(rules)
    }

    /// Keeps the files of one more version.
    pub(super) fn keep(&mut self, snapshot: &TableSnapshot) -> Result<()> {
        let hidden = hidden_files(snapshot)?.into_iter().map(|(path, _)| path);
        for path in files_of_version(snapshot)?.into_iter().chain(hidden) {
            self.named.insert(&path);
        }
        Ok(())
    }

    /// Whether the file of that path goes.
    pub(super) async fn go(&mut self, log: &DeltaLog, path: &str) -> Result<bool> {
        let is_kept = SidePath::of(path).is_some_and(|side| {
            side.rules().vacuum == OnVacuum::Never
                || (self.keeps_state && side.is_replaced_by_branches())
        });
        if is_kept || is_within(names::LOG_DIRECTORY, path) {
            return Ok(false);
        }
        if self
            .iceberg
            .as_ref()
            .is_some_and(|own| own.is_expired(path))
        {
            return Ok(true);
        }
        if let Some(is_closed) = self.own.wrote(path) {
            return Ok(is_closed && !self.named.contains(path));
        }
        if self.is_erasing && names::attempt_of(path).is_some() {
            return Ok(!self.named.contains(path));
        }
        let is_checksum = path.strip_suffix(".crc").is_some();
        if is_checksum || names::is_private(path) || self.named.contains(path) {
            return Ok(false);
        }
        if self.removed.is_none() {
            self.removed = Some(Box::pin(removed_by_others(log, self.own, self.oldest)).await?);
        }
        Ok(self
            .removed
            .as_ref()
            .is_some_and(|removed| removed.contains(path)))
    }
}

fn is_within(directory: &str, path: &str) -> bool {
    path.strip_prefix(directory)
        .is_some_and(|rest| rest.starts_with('/'))
}

/// Files of others that commits up to a version took out of the table, or wrote for a feed that is no longer read.
async fn removed_by_others(log: &DeltaLog, own: Closed, last: TableVersion) -> Result<Paths> {
    let mut removed = Paths::default();
    let mut note = |path: &str| {
        if own.wrote(path).is_none() {
            removed.insert(path);
        }
    };
    log.visit_removed_files(Some(last), None, &mut note).await?;
    let mut reads = log.existing_commits(Some(last)).await?;
    while let Some(commit) = reads.try_next().await? {
        for action in &commit.actions {
            match action {
                Action::Remove(remove) => {
                    remove.to_add().named_files().for_each(|path| note(&path));
                }
                Action::Cdc(cdc) => path::decode(&cdc.path).iter().for_each(|path| note(path)),
                _ => {}
            }
        }
    }
    Ok(removed)
}
