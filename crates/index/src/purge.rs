//! Removes erased keys from the runs that have them. The other runs stay as they are.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::key::IndexHash;

use crate::entry::{FileRef, Presence, StoredHash};
use crate::locate::{Index, probes};
use crate::manifest::{IndexManifest, RunDescriptor, RunNames};
use crate::merge::{Merger, Source};
use crate::purged_entries::Purge;
use crate::run::Run;
use crate::writer::{Order, write_merged};

/// A file that has the rows of another in their order, except for some.
#[derive(Clone, Debug)]
pub struct FileCopy {
    /// The new file.
    pub file: FileRef,
    /// The positions in the original that it omits, ascending.
    pub omitted: Arc<[u32]>,
}

impl Index {
    async fn open_alone(&self, run: &RunDescriptor) -> Result<Run> {
        Run::open(&self.target().store, &self.target().root, run).await
    }

    /// The positions of the runs that have an entry for one of the hashes, even a shadowed one, or name a stale file.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn runs_to_purge(
        &self,
        hashes: &[IndexHash],
        is_stale: &(dyn Fn(&FileRef) -> bool + Sync),
    ) -> Result<Vec<usize>> {
        self.manifest().check()?;
        let probes = probes(hashes)?;
        let mut positions = Vec::new();
        for (position, descriptor) in self.manifest().runs.iter().enumerate() {
            let run = self.open_alone(descriptor).await?;
            let has_stale_file = run.files().iter().any(is_stale);
            if has_stale_file || !run.search(&probes).await?.is_empty() {
                positions.push(position);
            }
        }
        Ok(positions)
    }

    /// Copies one of the index's runs without some hashes, and redirects its entries to the copies of their files.
    /// Returns None if no entry is left. `presence` is not asked about the copies.
    ///
    /// # Errors
    /// As [`Index::locate`].
    pub async fn purge_run(
        &self,
        descriptor: &RunDescriptor,
        hashes: &[IndexHash],
        copies: &HashMap<FileRef, FileCopy>,
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<Option<RunDescriptor>> {
        let run = Arc::new(self.open_alone(descriptor).await?);
        let mut purge = Purge {
            hashes: hashes.iter().copied().map(StoredHash::of).collect(),
            omitted: vec![None],
        };
        purge.hashes.sort_unstable();
        let mut files = Vec::new();
        for file in run.files().iter() {
            let copy = copies.get(file);
            files.push(copy.map_or(file, |copy| &copy.file).clone());
            purge
                .omitted
                .push(copy.map(|copy| Arc::clone(&copy.omitted)));
        }
        let order = Order {
            path: names.next_path(),
            keys: descriptor.keys,
            level: descriptor.level,
            entries_max: descriptor.entries,
            is_oldest: self.manifest().shadows_nothing(descriptor),
            inline_bytes_max: 0,
        };
        let new_files: HashSet<&FileRef> = copies.values().map(|copy| &copy.file).collect();
        let presence = |file: &FileRef| {
            if new_files.contains(file) {
                Presence::Present
            } else {
                presence(file)
            }
        };
        let merger = Merger::new(vec![Source::run(run).purged(files, purge)]);
        write_merged(merger, self.target(), order, Some(&presence)).await
    }
}

impl IndexManifest {
    /// Whether no older run can have a key of this one.
    fn shadows_nothing(&self, run: &RunDescriptor) -> bool {
        let mut older = self.runs.iter().take_while(|other| other.path != run.path);
        !older.any(|other| other.may_overlap(&run.span()))
    }
}
