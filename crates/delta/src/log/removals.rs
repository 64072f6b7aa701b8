//! The files that the log lists as removed, read as a stream.

use std::collections::HashSet;

use futures::TryStreamExt;
use tidegate_change::{Result, TableVersion};

use super::DeltaLog;
use super::checkpoint::RemoveRows;
use super::segment::Segment;
use crate::actions::Action;
use crate::{dv, path};

impl DeltaLog {
    /// Visits the paths of the data files and deletion vectors that the `remove` actions of a version name, leaving out
    /// actions dated `after_ms` or earlier. A path may be visited more than once, and may have been added again.
    ///
    /// # Errors
    /// As [`Self::snapshot`].
    pub async fn visit_removed_files(
        &self,
        version: Option<TableVersion>,
        after_ms: Option<i64>,
        visit: &mut (dyn FnMut(&str) + Send),
    ) -> Result<()> {
        let counts = |removed_ms: Option<i64>| removed_ms.is_none() || removed_ms > after_ms;
        let segment = Segment::find(&self.root, version).await?;
        for part in segment.parts() {
            let mut batches = RemoveRows::read(&self.root, part).await?;
            while let Some(rows) = batches.try_next().await? {
                // Neighbouring actions mostly name the same files.
                let (mut files, mut vectors) = (HashSet::new(), HashSet::new());
                for row in rows.iter().filter(|row| counts(row.removed_ms)) {
                    files.insert(row.path);
                    vectors.extend(
                        row.vector
                            .filter(|vector| vector.storage == "u")
                            .map(|vector| vector.place),
                    );
                }
                let files = files.into_iter().filter_map(|file| path::decode(file).ok());
                let vectors = vectors.into_iter().filter_map(dv::descriptor_file);
                files.chain(vectors).for_each(|path| visit(&path));
            }
        }
        let mut commits = self.read_commits(&segment.commits, &segment.sizes);
        while let Some(commit) = commits.try_next().await? {
            for action in &commit.actions {
                if let Action::Remove(remove) = action
                    && counts(remove.deletion_timestamp)
                {
                    remove.to_add().named_files().for_each(|path| visit(&path));
                }
            }
        }
        Ok(())
    }
}
