//! The lookups that precede the merge of a batch. They run on the owners of their keys, or in this process without owners.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::sequence::SequenceBytes;
use tidegate_privacy::guard::VersionSample;

use crate::job::pool::Peer;
use crate::job::runner::add_stored_rows;
use crate::job::scheduler::{Job, Owners, unexpected};
use crate::job::task::{LookupTask, Outcome, Task};
use crate::read::settle::Settled;
use crate::table::progress::sequence_from_json;
use crate::table::{TableView, retention};

/// Where the lookups of a batch run.
#[derive(Debug)]
pub(super) struct Lookups<'a> {
    pub job: &'a Job,
    pub table: &'a TableView,
    pub owners: Option<&'a Owners>,
}

impl Lookups<'_> {
    /// The purge horizon of the batch. Only the owners of expiring tombstones are asked.
    pub(super) async fn horizon(&self, settled: &Settled) -> Result<Option<SequenceBytes>> {
        let table = self.table;
        let Some(owners) = self.owners else {
            return retention::horizon(table).await;
        };
        let mut tasks = Vec::new();
        for (share, owner) in &owners.shares {
            if !retention::expiring(table, share).is_empty() {
                let task = Task::Horizon(self.task(settled, share.clone()));
                tasks.push((task, Some(owner.clone())));
            }
        }
        let mut horizon = sequence_from_json(&table.encoder, &table.progress.horizon)?;
        for outcome in self.job.run_owned(tasks).await? {
            let Outcome::Horizon(found) = outcome else {
                return Err(unexpected());
            };
            horizon = horizon.max(sequence_from_json(&table.encoder, &found)?);
        }
        Ok(horizon)
    }

    /// Adds the stored rows to a sample of the batch's keys.
    pub(super) async fn add_stored_rows(
        &self,
        settled: &Settled,
        sample: &mut VersionSample,
    ) -> Result<()> {
        let Some(owners) = self.owners else {
            return add_stored_rows(self.table, sample).await;
        };
        let mut parts = BTreeMap::<Peer, VersionSample>::new();
        for key in std::mem::take(&mut sample.keys) {
            let range = self.table.ranges.boundaries().range_of(&key.rank);
            parts.entry(owners.of(range)).or_default().keys.push(key);
        }
        let tasks = parts
            .into_iter()
            .map(|(owner, part)| (Task::StoredRows(self.task(settled, part)), Some(owner)))
            .collect();
        for outcome in self.job.run_owned(tasks).await? {
            let Outcome::StoredRows(part) = outcome else {
                return Err(unexpected());
            };
            sample.merge(part);
        }
        Ok(())
    }

    fn task<T>(&self, settled: &Settled, asked: T) -> LookupTask<T> {
        let table = self.table;
        LookupTask {
            settled: Arc::new(settled.clone()),
            rebuilt_index: table.has_own_index.then(|| table.index.manifest().clone()),
            asked,
        }
    }
}
