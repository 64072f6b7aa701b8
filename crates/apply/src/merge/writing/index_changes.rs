//! An attempt's changes to the key index.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_index::{
    FileRef, IndexEdit, IndexManifest, MergePermits, MergedRuns, Presence, RunDescriptor, RunWriter,
};

use crate::table::{TableView, progress};

/// What a commit changes of the index.
#[derive(Debug)]
pub(crate) struct IndexChanges {
    pub run: RunWriter,
    pub dropped: HashSet<Arc<str>>,
    pub new_files: HashSet<String>,
    /// Runs of other keys.
    pub runs: Vec<RunDescriptor>,
    /// Changes of other keys that tasks have merged with older runs.
    pub merged: Vec<MergedRuns>,
}

impl IndexChanges {
    /// Writes the runs of a task, and returns them with those that were written before.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write_edit(
        mut self,
        table: &TableView,
        permits: &MergePermits,
    ) -> Result<IndexEdit> {
        let run = std::mem::take(&mut self.run);
        let mut names = table.run_names.clone();
        let presence = |file: &FileRef| self.presence(table, file);
        let mut edit = table
            .index
            .write_edit(run, permits, &mut names, &presence)
            .await?;
        edit.extend(IndexEdit {
            merged: self.merged,
            added: self.runs,
        });
        Ok(edit)
    }

    /// What the version that the batch makes says of a file.
    fn presence(&self, table: &TableView, file: &FileRef) -> Presence {
        if self.new_files.contains(&*file.path) {
            Presence::Present
        } else if self.dropped.contains(&file.path) {
            Presence::Dropped
        } else {
            table.presence(file)
        }
    }

    async fn next_manifest(mut self, table: &TableView) -> Result<IndexManifest> {
        let added = std::mem::take(&mut self.runs);
        let run = std::mem::take(&mut self.run).uncovered();
        // Only one writer of a commit may merge a range. Without changes of its own, this node opens no run.
        let manifest = if run.is_empty() || !self.merged.is_empty() {
            self.run = run;
            let edit = self.write_edit(table, &MergePermits::default()).await?;
            table.index.manifest().with_edit(&edit)?
        } else {
            let mut names = table.run_names.clone();
            let presence = |file: &FileRef| self.presence(table, file);
            table.index.commit(run, &mut names, &presence).await?
        };
        if added.is_empty() {
            return Ok(manifest);
        }
        let index = table.index.with_manifest(manifest);
        Box::pin(index.with_new_runs(added)).await
    }

    /// Writes the commit's own runs, and composes the manifest. No action where no key's place changes and the index
    /// was not rebuilt.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write(self, table: &TableView) -> Result<WrittenIndex> {
        let is_unchanged = self.run.is_empty() && self.runs.is_empty() && self.merged.is_empty();
        if is_unchanged && !table.has_own_index {
            return Ok(WrittenIndex::default());
        }
        let manifest = Box::pin(self.next_manifest(table)).await?;
        let stored = table
            .has_own_index
            .then(|| progress::index_of(&table.snapshot));
        let before = stored.as_ref().unwrap_or_else(|| table.index.manifest());
        let known: HashSet<&str> = before.runs.iter().map(|run| run.path.as_str()).collect();
        let new = manifest
            .runs
            .iter()
            .filter(|run| run.inline.is_none() && !known.contains(run.path.as_str()));
        Ok(WrittenIndex {
            paths: new.clone().map(|run| run.path.clone()).collect(),
            bytes: new.map(|run| run.bytes).sum(),
            action: Some(Action::Domain(DomainMetadata::set(
                progress::INDEX,
                manifest.to_json()?,
            ))),
        })
    }
}

/// Runs that were written for a commit.
#[derive(Debug, Default)]
pub(crate) struct WrittenIndex {
    /// What makes them the table's; None where the index stays as it is.
    pub action: Option<Action>,
    pub paths: Vec<String>,
    pub bytes: u64,
}
