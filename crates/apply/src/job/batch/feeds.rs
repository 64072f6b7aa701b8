//! The change rows that merges and sweeps hold back, until all tasks together decide whether they are needed (R-C8).

use tidegate_change::Result;
use tidegate_delta::path;

use crate::compose::Composer;
use crate::job::scheduler::{Done, Job, unexpected};
use crate::job::task::{Outcome, Task};
use crate::merge::part::PartialManifest;
use crate::merge::writing::attempt_output::OwnerFiles;
use crate::merge::writing::feed_decision::FeedDecision;

/// Accepted tasks whose worker holds change rows, each with the number of its try.
#[derive(Debug)]
pub(super) struct HeldFeeds<T>(Vec<(u32, T)>);

impl<T: Clone> HeldFeeds<T> {
    pub(super) fn new() -> Self {
        Self(Vec::new())
    }

    /// Passes a result to the composer, and remembers its task if that holds change rows.
    ///
    /// # Errors
    /// `CORRUPT` if the result contradicts the table; disk failures.
    pub(super) async fn accept(
        &mut self,
        task: T,
        done: Done,
        composer: &mut Composer,
    ) -> Result<()> {
        let Outcome::Merge(outcome) = done.outcome else {
            return Err(unexpected());
        };
        composer.take_stage(done.rows).await?;
        composer.take_manifest(outcome.manifest)?;
        composer.take_outline(outcome.outline);
        if outcome.holds_feed {
            self.0.push((done.number, task));
        }
        Ok(())
    }

    /// Has the change rows written if they are needed. Returns the tasks whose rows were lost with their worker.
    ///
    /// # Errors
    /// Failures of storage or of workers.
    pub(super) async fn write(
        &mut self,
        job: &Job,
        decision: FeedDecision,
        composer: &mut Composer,
    ) -> Result<Vec<T>> {
        let held = std::mem::take(&mut self.0);
        if decision != FeedDecision::Write || held.is_empty() {
            return Ok(Vec::new());
        }
        let tasks = held
            .iter()
            .map(|(number, _)| Task::WriteFeed(*number))
            .collect();
        let mut phase = job.start(tasks, None)?;
        while let Some(done) = phase.next().await? {
            let Outcome::WriteFeed(files) = done.outcome else {
                return Err(unexpected());
            };
            take_files(composer, *files)?;
        }
        let lost = phase.unfinished().into_iter();
        Ok(lost.map(|task| held[task].1.clone()).collect())
    }
}

/// Takes only the change files of a repeated task. No commit names its other files.
///
/// # Errors
/// `CORRUPT` if the result contradicts the table.
pub(super) fn take_change_files(done: Done, composer: &mut Composer) -> Result<()> {
    let Outcome::Merge(outcome) = done.outcome else {
        return Err(unexpected());
    };
    let mut files = OwnerFiles::default();
    for file in outcome.manifest.files.changes {
        files.counters.files_written += 1;
        files.counters.bytes_written += file.size.unsigned_abs();
        files.written.push(path::decode(&file.path)?);
        files.changes.push(file);
    }
    take_files(composer, files)
}

fn take_files(composer: &mut Composer, files: OwnerFiles) -> Result<()> {
    composer.take_manifest(PartialManifest {
        files,
        ..PartialManifest::default()
    })
}
