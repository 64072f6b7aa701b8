//! Keeps the files of an attempt that the Delta log still references.

use std::collections::BTreeSet;

use tidegate_change::{AttemptId, Result, TableVersion};
use tidegate_delta::{DeltaLog, names};

use crate::coordinator::FileCollector;
use crate::coordinator::log::presence::has_head;
use crate::coordinator::log::references::{attempt_of_commit, files_of_version};
use crate::metadata::{TableId, TableState};

impl FileCollector {
    /// Takes out of `attempts` those whose files the Delta log needs, including commits that `table` does not know.
    pub(crate) async fn retain_unreferenced(
        &self,
        id: &TableId,
        table: &TableState,
        log: &DeltaLog,
        attempts: &mut BTreeSet<u64>,
    ) -> Result<()> {
        let (snapshot, mut next) = if has_head(table, log).await? {
            (
                self.cluster.head_snapshot(id, table).await?,
                table.next_version(),
            )
        } else if log.latest_version().await?.is_some() {
            let first = log
                .commit_range()
                .await?
                .map_or(TableVersion(0), |(first, _)| first);
            (log.snapshot(None).await?.into(), first)
        } else {
            return Ok(());
        };
        let writer = self.cluster.consensus.writer();
        let mut spare = |attempt: Option<AttemptId>| {
            if let Some(attempt) = attempt.filter(|attempt| attempt.writer == writer) {
                attempts.remove(&attempt.index);
            }
        };
        for path in files_of_version(&snapshot)? {
            spare(names::attempt_of(&path));
        }
        let mut spare_removed = |path: &str| spare(names::attempt_of(path));
        log.visit_removed_files(Some(snapshot.version), None, &mut spare_removed)
            .await?;
        while let Some(commit) = log.read_commit_if_there(next).await? {
            spare(attempt_of_commit(&commit));
            next = next.next();
        }
        Ok(())
    }
}
