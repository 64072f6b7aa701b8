//! The tasks that look up the keys of a batch, and merge its events.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_index::{IndexManifest, MergePermits};

use crate::events::ranges::key::{Key, KeyRange};
use crate::job::pool::Peer;
use crate::merge::part::PartialManifest;
use crate::merge::plan::{BatchTable, MergePlan};
use crate::merge::writing::feed_decision::FeedOutline;
use crate::read::matches::Matches;
use crate::read::settle::Settled;

/// The read tasks whose events one worker holds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Holder {
    pub worker: Peer,
    pub reads: Vec<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LinkTask {
    pub plan: Arc<MergePlan>,
    pub holders: Arc<Vec<Holder>>,
}

/// A question of a batch that needs the index, and so goes to the owner of its keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LookupTask<T> {
    pub(crate) settled: Arc<Settled>,
    pub(crate) rebuilt_index: Option<IndexManifest>,
    pub(crate) asked: T,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MergeTask {
    pub plan: Arc<MergePlan>,
    pub input: MergeInput,
    /// The merge tasks of the batch.
    pub tasks: u32,
    /// The deletes of the batch, of which each key range may keep its share for key changes.
    pub deletes: u64,
    /// Whether it may write its index entries as a run. In a table with several ranges it always does.
    pub may_write_run: bool,
    /// The ranges whose small runs it may merge. No two accepted tasks of a batch may have the same range.
    #[serde(default, skip_serializing_if = "MergePermits::is_empty")]
    pub(crate) permits: MergePermits,
    /// The worker that should run it, and the estimated size of its events.
    #[serde(skip)]
    pub(crate) owner: Option<(Peer, u64)>,
    /// Set if it repeats an accepted task only for the change rows, which were lost with their worker.
    pub is_for_feed: bool,
    /// Set if the task runs on the job's coordinator, which has the table open and may have matched a snapshot's rows.
    #[serde(skip)]
    pub(crate) local: Option<(BatchTable, Arc<Matches>)>,
}

impl MergeTask {
    /// The keys of all its steps; every key if it has none.
    pub(crate) fn keys(&self) -> KeyRange {
        match &self.input {
            MergeInput::Ranges { steps, .. } => {
                KeyRange::covering(steps.iter().map(|step| &step.keys))
            }
            MergeInput::Own(_) => KeyRange::default(),
        }
    }
}

/// The events of a merge task.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MergeInput {
    /// All events of the batch, which the read task with this number left on the same worker.
    Own(u32),
    /// Consecutive key ranges, which are fetched and merged one by one.
    Ranges {
        holders: Arc<Vec<Holder>>,
        steps: Vec<Step>,
        linked: Linked,
    },
}

/// A key range that is merged at once.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Step {
    pub keys: KeyRange,
    /// For a snapshot: the stored rows whose digests are compared before any values are fetched.
    pub stored: Vec<(Arc<str>, Range<u32>)>,
}

/// The keys that key changes link, which have a task of their own.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Linked {
    Except(Arc<BTreeSet<Key>>),
    Only(Arc<BTreeSet<Key>>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct MergeOutcome {
    /// Set if it stopped after so many steps, because the events on this worker could not be fetched.
    pub stopped: Option<(usize, Peer)>,
    pub outline: FeedOutline,
    pub manifest: PartialManifest,
    /// Whether it holds change rows until all tasks together have decided whether they are needed (R-C8).
    pub holds_feed: bool,
}
