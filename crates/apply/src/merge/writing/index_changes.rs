//! An attempt's changes to the key index.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_index::{FileRef, Presence, RunDescriptor, RunWriter};

use crate::table::{TableView, progress};

/// What a commit changes of the index.
#[derive(Debug)]
pub(crate) struct IndexChanges {
    pub run: RunWriter,
    pub dropped: HashSet<Arc<str>>,
    pub new_files: HashSet<String>,
    /// Runs of other keys.
    pub runs: Vec<RunDescriptor>,
}

impl IndexChanges {
    /// Writes the index run; what it says of files is true of the version that the batch makes. No action where
    /// no key's place changes and the index was not rebuilt.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn write(self, table: &TableView) -> Result<WrittenIndex> {
        let Self {
            run,
            dropped,
            new_files,
            runs,
        } = self;
        if run.is_empty() && runs.is_empty() && !table.has_own_index {
            return Ok(WrittenIndex::default());
        }
        let presence = |file: &FileRef| {
            if new_files.contains(&*file.path) {
                Presence::Present
            } else if dropped.contains(&file.path) {
                Presence::Dropped
            } else {
                table.presence(file)
            }
        };
        let known = table.index.manifest();
        let before = table.snapshot.domains.get(progress::INDEX);
        let mut manifest = match run.is_empty() {
            true => known.clone(),
            false => {
                let mut names = table.run_names.clone();
                table.index.commit(run, &mut names, &presence).await?
            }
        };
        if !runs.is_empty() {
            let index = table.index.with_manifest(manifest);
            manifest = Box::pin(index.with_new_runs(runs)).await?;
        }
        let is_new = |path: &str| before.is_none_or(|known| !known.contains(path));
        let new = manifest
            .runs
            .iter()
            .filter(|run| run.inline.is_none() && is_new(&run.path));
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
