//! An uncommitted version of a table, and the commit that makes it the table's. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_change::{BatchResult, Code, Error, Result, WarningCode, Warnings};
use tidegate_delta::actions::{Action, AddFile};
use tidegate_delta::stored::{DomainName, OnBranch};
use tidegate_delta::{Domain, TableSnapshot};

use crate::table::progress::{self, Progress, RejectsChange, RejectsFile};
use crate::work::{BatchRole, Manifest};

/// The file number from which no replay starts. The numbers of the job's tasks start at twice this.
const REPLAY_FILES_MAX: u32 = 1 << 19;

/// A version of a table with a job's batch, and with the batches that were replayed after it.
#[derive(Debug)]
pub struct Branch {
    base: Arc<TableSnapshot>,
    snapshot: Arc<TableSnapshot>,
    /// The result of the job's batch, with the watermark of the branch.
    manifest: Manifest,
    changed_domains: BTreeSet<DomainName>,
    /// The reject files that the table lacks.
    rejects: Vec<RejectsFile>,
    /// The warnings that batches raised only in their replay, such as for a tie with the job.
    replay_warnings: Warnings,
    is_replayed: bool,
}

impl Branch {
    /// The version `base` with a batch that was executed on it.
    ///
    /// # Errors
    /// `CORRUPT` if the manifest contradicts the version.
    pub fn new(base: Arc<TableSnapshot>, manifest: Manifest) -> Result<Self> {
        let domains = Domain::ALL.iter().copied();
        let replaced = domains.filter(|domain| domain.rules().branch == OnBranch::Replaced);
        let mut branch = Self {
            base: Arc::clone(&base),
            snapshot: base,
            manifest: Manifest::default(),
            changed_domains: replaced.map(DomainName::from).collect(),
            rejects: Vec::new(),
            replay_warnings: Warnings::default(),
            is_replayed: false,
        };
        branch.rejects = branch.advance(&manifest.actions)?;
        branch.manifest = manifest;
        Ok(branch)
    }

    /// What the next replay builds on.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<TableSnapshot> {
        &self.snapshot
    }

    /// The role of the next replay.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the attempt has no file numbers left.
    pub fn next_role(&self) -> Result<BatchRole> {
        let first_file = self.manifest.next_file;
        if first_file >= REPLAY_FILES_MAX {
            let message = "too many batches have passed the job";
            return Err(Error::new(Code::Unsupported, message));
        }
        Ok(BatchRole::Replay {
            first_file,
            first_writer: self.manifest.next_writer,
        })
    }

    /// Adds the replay of batches that have committed with these results.
    ///
    /// # Errors
    /// `UNSUPPORTED` if they change more than their keys after the job; `CORRUPT` if the replay contradicts the branch.
    pub fn add_replay(&mut self, replay: Manifest, results: &[&BatchResult]) -> Result<()> {
        if replay.must_wait {
            let message = "a later batch truncates the table or changes its columns after the job";
            return Err(Error::new(Code::Unsupported, message));
        }
        let rejects = self.advance(&replay.actions)?;
        // The table has these rejects already, unless the job has made more events invalid (R-G4).
        let known_rejects = results.iter().map(|result| result.counters.quarantined);
        if replay.counters.quarantined > known_rejects.sum() {
            self.rejects.extend(rejects);
        }
        for warning in replay.warnings {
            let mut known = results.iter().flat_map(|result| &result.warnings);
            // Events that are late only in their replay say nothing about their source.
            if warning.is_lasting()
                && !warning.is(WarningCode::AllLate)
                && !known.any(|known| known.code == warning.code)
            {
                self.replay_warnings.push(warning);
            }
        }
        self.manifest.watermark = replay.watermark;
        self.manifest.next_file = replay.next_file;
        self.manifest.next_writer = replay.next_writer;
        self.is_replayed = true;
        Ok(())
    }

    /// The job's result, with the actions that turn `head` into the branch. With `has_independent_rows`, a key has one
    /// row, which only its own events decide.
    ///
    /// # Errors
    /// `CORRUPT` if the list of the table's reject files is invalid.
    pub fn into_manifest(
        mut self,
        head: &TableSnapshot,
        now_ms: i64,
        has_independent_rows: bool,
    ) -> Result<Manifest> {
        if head.version == self.base.version && !self.is_replayed {
            return Ok(self.manifest);
        }
        let branch = &*self.snapshot;
        let mut actions = Vec::new();
        if branch.protocol != head.protocol {
            actions.push(Action::Protocol(branch.protocol.clone()));
        }
        if branch.metadata != head.metadata {
            actions.push(Action::Metadata((*branch.metadata).clone()));
        }
        actions.extend(file_actions(head, branch, now_ms));
        // Streaming readers skip or reject a commit that removes rows, so rows that only move must be marked as such.
        if has_independent_rows && let Some(appended) = self.appended_files(head)? {
            for action in &mut actions {
                match action {
                    Action::Add(file) => file.data_change = appended.contains(file.path.as_str()),
                    Action::Remove(file) => file.data_change = false,
                    _ => {}
                }
            }
        }
        for name in &self.changed_domains {
            if branch.domains.get(name) != head.domains.get(name) {
                actions.push(Action::Domain(branch.domains.action(name.clone())));
            }
        }
        for file in &mut self.rejects {
            file.version = head.version.next().0;
            file.arrived_ms = now_ms;
        }
        let rejects = RejectsChange {
            added: self.rejects,
            ..RejectsChange::default()
        };
        actions.extend(progress::rejects_actions(head, rejects)?);
        self.manifest.actions = actions;
        let warnings = self.replay_warnings.into_vec();
        self.manifest.warnings.extend(warnings);
        Ok(self.manifest)
    }

    /// The job's files, if it has only inserted keys that `head` lacks, and no replay has changed them. All other rows
    /// are then equal in `head` and in the branch.
    fn appended_files(&self, head: &TableSnapshot) -> Result<Option<BTreeSet<&str>>> {
        let truncates = self.base.domain::<Progress>(progress::PROGRESS)?.truncates;
        let mut paths = BTreeSet::new();
        let mut rows = 0;
        for action in &self.manifest.actions {
            let is_insert = match action {
                Action::Add(file) => {
                    paths.insert(file.path.as_str());
                    rows += file.num_records()?;
                    let latest = self.snapshot.files.get(&file.path);
                    file.data_change
                        && latest.is_some_and(|latest| latest.deletion_vector.is_none())
                }
                Action::Domain(domain) if domain.domain == progress::PROGRESS => {
                    domain.value::<Progress>()?.truncates == truncates
                }
                Action::Domain(domain) => {
                    domain.domain == progress::INDEX
                        || domain.domain == Domain::Ranges
                        || domain.domain == Domain::SourceDdl
                        || Domain::Rejects.includes(&domain.domain)
                }
                _ => false,
            };
            if !is_insert {
                return Ok(None);
            }
        }
        let is_disjoint = live_rows(&self.snapshot)? == live_rows(head)? + rows;
        Ok(is_disjoint.then_some(paths))
    }

    /// Applies a batch's actions, and returns its reject files. The branch lists none, because that list follows the
    /// table's versions.
    fn advance(&mut self, actions: &[Action]) -> Result<Vec<RejectsFile>> {
        let version = self.snapshot.version.next();
        let mut next = self.snapshot.advance(version, actions)?;
        let mut rejects = progress::rejects_files(&next)?;
        rejects.retain(|file| file.version == version.0);
        next.domains
            .retain(|name, _| Domain::rules_of(name).branch != OnBranch::Appended);
        self.snapshot = Arc::new(next);
        for action in actions {
            if let Action::Domain(domain) = action
                && Domain::rules_of(&domain.domain).branch != OnBranch::Appended
            {
                self.changed_domains.insert(domain.name());
            }
        }
        Ok(rejects)
    }
}

fn live_rows(snapshot: &TableSnapshot) -> Result<u64> {
    let live = |file: &Arc<AddFile>| Ok(file.num_records()?.saturating_sub(file.deleted_count()));
    snapshot.files.iter().map(live).sum()
}

fn file_actions(head: &TableSnapshot, branch: &TableSnapshot, now_ms: i64) -> Vec<Action> {
    let with_same_rows = |snapshot: &TableSnapshot, file: &AddFile| {
        let same = snapshot.files.get(&file.path).cloned();
        same.filter(|same| same.deletion_vector == file.deletion_vector)
    };
    let mut actions = Vec::new();
    for file in head.files.iter() {
        if with_same_rows(branch, file).is_none() {
            actions.push(Action::Remove(file.to_remove(now_ms, true)));
        }
    }
    for file in branch.files.iter() {
        let same = with_same_rows(head, file);
        // A file with the same rows may still have other floors (R-D4).
        if same.as_ref().is_none_or(|same| same.tags != file.tags) {
            actions.push(Action::Add(AddFile {
                data_change: same.is_none(),
                ..AddFile::clone(file)
            }));
        }
    }
    actions
}
