//! The replicated state: what is known of every table.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, BatchId, Code, Digest, Error, SharedMap, TableVersion, WriterId};

use super::gc_floor::Vacuumed;
use super::log_progress::LogProgress;
use super::pipeline::PipelineRecord;
use super::place::Placement;
use super::presence::Absence;
use super::producers::Producers;
use super::refusal::Refusal;
use super::summary::SpecSummary;

/// Id of a table: the UUID of its Delta metadata.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TableId(pub String);

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Id of a node, issued once per data directory.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<u64> for NodeId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

/// Random id of a metadata group; nodes of two groups never take each other's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match u64::from_str_radix(text, 16) {
            Ok(id) if text.len() == 16 => Ok(Self(id)),
            _ => Err(Error::new(
                Code::InvalidArgument,
                format!("invalid cluster id {text:?}: expected 16 hexadecimal digits"),
            )),
        }
    }
}

/// What a node does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It drives batches.
    Coordinator,
    /// It executes parts of batches.
    Worker,
}

/// The right of a node to a role; a newer grant of the same node and role kills it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// The node.
    pub node: NodeId,
    /// Its role.
    pub role: Role,
    /// Log index of the grant.
    pub number: u64,
}

/// Why a commit exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitKind {
    /// It holds one batch or several.
    Batch,
    /// It rewrites files without changing rows.
    Maintenance,
    /// It creates or alters the table.
    Schema,
    /// It returns the table to an earlier version. Allowed in quarantine, which it ends.
    Restore,
}

/// Place of a batch in the sequence of its source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProducerSequence {
    /// The source.
    pub source: String,
    /// Incarnation of the producer; a lower one than the known is dead.
    pub producer_epoch: u64,
    /// Number of the batch, rising by any step.
    pub number: u64,
}

/// What names a batch, and what tells its content.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BatchKey {
    /// The id.
    pub id: BatchId,
    /// Digest of what the submitter sent.
    pub input_digest: Digest,
    /// Place in the source's sequence, where the submitter has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<ProducerSequence>,
    /// The submitter's own time of the batch, by which an id older than the window is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_time_ms: Option<i64>,
}

impl BatchKey {
    /// What the table remembers of the batch once it is in.
    pub(crate) fn mark(&self, version: TableVersion, time_ms: i64) -> BatchMark {
        BatchMark {
            id: self.id.clone(),
            input_digest: self.input_digest,
            version,
            time_ms,
            sequence: self.sequence.clone(),
        }
    }
}

/// A batch that is in the table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BatchMark {
    /// The id.
    pub id: BatchId,
    /// Digest of what the submitter sent.
    #[serde(rename = "digest")]
    pub input_digest: Digest,
    /// The version that holds it.
    pub version: TableVersion,
    /// Commit time of that version, milliseconds.
    pub time_ms: i64,
    /// Place in the source's sequence, where the submitter has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<ProducerSequence>,
}

/// A watermark: JSON of the sequence. The coordinator, which knows its type, checks that it never falls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Watermark {
    /// JSON text of the value; empty before the first.
    pub json: String,
}

/// What was said when an attempt was opened.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attempt {
    /// The coordinator.
    pub epoch: Epoch,
    /// Why the commit exists.
    pub kind: CommitKind,
    /// The batches that it holds; none unless the kind is `Batch`.
    pub batches: Vec<BatchKey>,
    /// Proposed time of opening, milliseconds.
    pub opened_ms: i64,
    /// The job that it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<super::JobNumber>,
}

/// An attempt with its log index.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OpenedAttempt {
    /// Its number.
    pub index: u64,
    /// What was said.
    pub attempt: Attempt,
}

/// Where the exact bytes of a prepared commit are.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitBytes {
    /// In the staged file of the attempt and version.
    Staged,
    /// Here.
    Inline(String),
}

/// A prepared attempt: only the content of its slot decides what becomes of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pending {
    /// The version that it waits for.
    pub version: TableVersion,
    /// The attempt.
    pub opened: OpenedAttempt,
    /// Digest of the exact bytes of the commit.
    pub commit_digest: Digest,
    /// Where these bytes are.
    pub bytes: CommitBytes,
    /// In-commit timestamp, milliseconds.
    pub time_ms: i64,
    /// Next offsets after the commit, by `source/partition`.
    pub offsets: BTreeMap<String, i64>,
    /// Watermark after the commit.
    pub watermark: Option<Watermark>,
    /// Progress that replaces the table's, for a restore or to forget sources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind: Option<Box<LogProgress>>,
    /// The summary of the table's spec after the commit, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<SpecSummary>,
}

/// Whether a table takes writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableStatus {
    /// It does.
    Active,
    /// Not until an operator releases it.
    Quarantined {
        /// Why.
        reason: String,
    },
    /// It is on its way out.
    Dropping {
        /// Whether its objects stay.
        keep_files: bool,
    },
}

/// What is known of one table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TableState {
    /// The name.
    pub name: String,
    /// The root: a path below the lake's root, or a URL.
    pub location: String,
    /// Log index at which this table came to be; tells it from an earlier one of the same name.
    pub incarnation: u64,
    /// Newest decided version; none before version 0.
    pub head: Option<TableVersion>,
    /// Commit time of the head, milliseconds.
    pub head_time_ms: i64,
    /// Attempt that wrote the head; none where a foreign writer did.
    pub head_attempt: Option<u64>,
    /// Digest of the head's bytes; none where an older build or a log without that commit made it the head.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head_digest: Option<Digest>,
    /// The summary of the head's spec, if its commit recorded one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<SpecSummary>,
    /// The prepared attempt.
    pub pending: Option<Box<Pending>>,
    /// Open attempts by number.
    pub attempts: BTreeMap<u64, Attempt>,
    /// Aborted attempts whose files may still lie about.
    pub uncollected: BTreeSet<u64>,
    /// All attempts below are closed.
    pub gc_floor: u64,
    /// When it was vacuumed last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vacuumed: Option<Vacuumed>,
    /// Vacuum may have deleted the files of versions below this one.
    #[serde(default)]
    pub oldest_kept: TableVersion,
    /// Batches since the table came to be; number of the next mark.
    pub batches_count: u64,
    /// The newest batches, oldest first.
    pub marks: VecDeque<BatchMark>,
    /// Sources with sequence numbers.
    pub producers: Producers,
    /// Next offset by `source/partition`.
    pub offsets: BTreeMap<String, i64>,
    /// Greatest sequence of any accepted event.
    pub watermark: Watermark,
    /// Whether it takes writes.
    pub status: TableStatus,
    /// The coordinator that creates the table, or drops it: nobody else goes on with that while its epoch
    /// is current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Epoch>,
}

impl TableState {
    /// A table without a version.
    #[must_use]
    pub fn unborn(name: String, location: String, incarnation: u64) -> Self {
        Self {
            name,
            location,
            incarnation,
            head: None,
            head_time_ms: 0,
            head_attempt: None,
            head_digest: None,
            summary: None,
            pending: None,
            attempts: BTreeMap::new(),
            uncollected: BTreeSet::new(),
            gc_floor: 0,
            vacuumed: None,
            oldest_kept: TableVersion(0),
            batches_count: 0,
            marks: VecDeque::new(),
            producers: Producers::new(),
            offsets: BTreeMap::new(),
            watermark: Watermark::default(),
            status: TableStatus::Active,
            owner: None,
        }
    }

    /// The version after the head.
    #[must_use]
    pub fn next_version(&self) -> TableVersion {
        self.head.map_or(TableVersion(0), TableVersion::next)
    }

    /// Number of the first mark in [`Self::marks`].
    #[must_use]
    pub fn first_mark_number(&self) -> u64 {
        self.batches_count - self.marks.len() as u64
    }

    pub(crate) fn require_active(&self) -> Result<(), Refusal> {
        match &self.status {
            TableStatus::Active => Ok(()),
            TableStatus::Quarantined { reason } => Err(Refusal::Quarantined {
                reason: reason.clone(),
            }),
            TableStatus::Dropping { .. } => Err(Refusal::TableUnknown),
        }
    }

    /// Rejects a commit that the table's status does not allow.
    pub(super) fn require_writable(&self, kind: CommitKind) -> Result<(), Refusal> {
        if kind == CommitKind::Restore && self.is_quarantined() {
            return Ok(());
        }
        self.require_active()
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        matches!(self.status, TableStatus::Quarantined { .. })
    }

    pub(super) fn require_pending(
        &self,
        version: TableVersion,
        attempt: u64,
    ) -> Result<&Pending, Refusal> {
        self.pending
            .as_deref()
            .filter(|pending| pending.version == version && pending.opened.index == attempt)
            .ok_or(Refusal::NotPending)
    }
}

/// The whole replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct State {
    /// The group; none before its first entry.
    pub cluster: Option<ClusterId>,
    /// Random id of the group's log; part of every attempt id.
    pub writer: WriterId,
    /// The active [protocol](crate::format::PROTOCOL).
    #[serde(default = "super::upgrade::first_protocol")]
    pub protocol: u32,
    /// Index of the newest entry in this state.
    pub last_applied: u64,
    /// Added to a log index to give an attempt number. It only rises.
    #[serde(default)]
    pub attempt_offset: u64,
    /// The members of the group, voters and learners.
    pub members: BTreeSet<NodeId>,
    /// The members that are compute nodes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub compute: BTreeSet<NodeId>,
    /// Former metadata nodes, whose ids are never taken again.
    pub removed: BTreeSet<NodeId>,
    /// Removed nodes whose endpoint another member had taken over.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced: BTreeSet<NodeId>,
    /// Current epochs.
    pub epochs: BTreeMap<NodeId, BTreeMap<Role, u64>>,
    /// The workers.
    #[serde(default)]
    pub placement: Placement,
    /// Coordinators that take no pipelines.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub absent: BTreeMap<NodeId, Absence>,
    /// Pipelines by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pipelines: BTreeMap<String, Arc<PipelineRecord>>,
    /// Tables by id.
    pub tables: SharedMap<TableId, Arc<TableState>>,
    /// Ids by name.
    pub names: SharedMap<String, TableId>,
    /// Names by location.
    pub locations: SharedMap<String, String>,
    /// Unfinished and recently finished jobs.
    #[serde(default, skip_serializing_if = "super::Jobs::is_empty")]
    pub jobs: Arc<super::Jobs>,
    /// How far the nodes have cleaned up after the last erasure.
    #[serde(default, skip_serializing_if = "super::Scrubbing::is_unused")]
    pub scrubbing: super::Scrubbing,
    /// Keys the digests that a reader of the lake must not be able to compute. It never leaves the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<Digest>,
    /// The queue of writers, oldest first. It may hold turns of dead epochs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) turns: Vec<Arc<super::Turn>>,
}

impl State {
    /// The state before the first entry.
    #[must_use]
    pub fn new(writer: WriterId) -> Self {
        Self {
            cluster: None,
            writer,
            protocol: super::upgrade::first_protocol(),
            last_applied: 0,
            attempt_offset: 0,
            members: BTreeSet::new(),
            compute: BTreeSet::new(),
            removed: BTreeSet::new(),
            replaced: BTreeSet::new(),
            epochs: BTreeMap::new(),
            placement: Placement::default(),
            absent: BTreeMap::new(),
            pipelines: BTreeMap::new(),
            tables: SharedMap::new(),
            names: SharedMap::new(),
            locations: SharedMap::new(),
            jobs: Arc::default(),
            scrubbing: super::Scrubbing::default(),
            secret: None,
            turns: Vec::new(),
        }
    }

    /// A digest of everything in this state: replicas at one index have equal ones.
    ///
    /// # Errors
    /// When the state has no stored form.
    pub fn digest(&self) -> Result<Digest, Error> {
        let bytes = serde_json::to_vec(self)
            .map_err(|e| Error::internal("the state has no stored form").with_source(e))?;
        Ok(Digest::of(&bytes))
    }

    /// Takes over the nodes of a membership. A metadata node that is gone never comes back. A compute node may, because
    /// it has cast no vote.
    pub(crate) fn set_members(&mut self, members: BTreeSet<NodeId>, compute: BTreeSet<NodeId>) {
        for gone in self.members.difference(&members) {
            if !self.compute.contains(gone) {
                self.removed.insert(*gone);
            } else if !self.placement.workers.contains_key(gone) {
                self.scrubbing.note_stopped(*gone);
            }
            // Its work is that of a dead epoch from here on, and it takes no room among the living.
            self.epochs.remove(gone);
            self.absent.remove(gone);
        }
        // One that returns may have missed an erasure, even if an operator has removed it from the receipts.
        if self.scrubbing.index > 0 {
            self.scrubbing.pending.extend(&compute - &self.members);
        }
        self.members = members;
        self.compute = compute;
    }

    /// The members that are not compute nodes.
    #[must_use]
    pub fn metadata_nodes(&self) -> BTreeSet<NodeId> {
        &self.members - &self.compute
    }

    /// The compute nodes that are alive and take new work, in the order of their ids.
    #[must_use]
    pub fn available_compute(&self) -> Vec<NodeId> {
        let takes_work = |node: &NodeId| {
            let worker = self.placement.workers.get(node);
            worker.is_some_and(|worker| !worker.is_draining) && !self.absent.contains_key(node)
        };
        self.compute.iter().copied().filter(takes_work).collect()
    }

    /// A node's current epoch as a coordinator, if it has ever asked for one.
    #[must_use]
    pub fn coordinator_epoch(&self, node: NodeId) -> Option<Epoch> {
        let role = Role::Coordinator;
        let number = *self.epochs.get(&node)?.get(&role)?;
        Some(Epoch { node, role, number })
    }

    /// The number of an attempt opened at a log index.
    #[must_use]
    pub fn attempt_number(&self, index: u64) -> u64 {
        index.saturating_add(self.attempt_offset)
    }

    /// Raises the attempt number at a log index to at least `number`.
    pub(super) fn skip_attempts(&mut self, index: u64, number: u64) {
        self.attempt_offset = self.attempt_offset.max(number.saturating_sub(index));
    }

    /// The id of an attempt of this state's log.
    #[must_use]
    pub fn attempt_id(&self, index: u64) -> AttemptId {
        AttemptId {
            writer: self.writer,
            index,
        }
    }

    /// A table by name.
    #[must_use]
    pub fn table_named(&self, name: &str) -> Option<(&TableId, &Arc<TableState>)> {
        let id = self.names.get(name)?;
        self.tables.get_key_value(id)
    }

    /// Whether the epoch is the newest of its node and role.
    #[must_use]
    pub fn is_current(&self, epoch: &Epoch) -> bool {
        self.epochs
            .get(&epoch.node)
            .and_then(|roles| roles.get(&epoch.role))
            == Some(&epoch.number)
    }

    pub(super) fn table(&self, id: &TableId) -> Result<&TableState, Refusal> {
        self.tables
            .get(id)
            .map(Arc::as_ref)
            .ok_or(Refusal::TableUnknown)
    }

    pub(super) fn table_mut(&mut self, id: &TableId) -> Result<&mut TableState, Refusal> {
        self.tables
            .get_mut(id)
            .map(Arc::make_mut)
            .ok_or(Refusal::TableUnknown)
    }

    /// Refuses a name or place that another table has.
    pub(super) fn require_free(
        &self,
        id: &TableId,
        name: &str,
        location: &str,
    ) -> Result<(), Refusal> {
        if self.names.contains_key(name) || self.tables.contains_key(id) {
            return Err(Refusal::TableExists);
        }
        let ends = location.match_indices('/').map(|(at, _)| at);
        let mut outer = ends.chain([location.len()]).map(|end| &location[..end]);
        let within = format!("{location}/");
        let inner = self.locations.iter_from(&within).next();
        let inner = inner.filter(|(other, _)| other.starts_with(&within));
        let outer = outer.find_map(|other| self.locations.get(other));
        match outer.or_else(|| inner.map(|(_, name)| name)) {
            None => Ok(()),
            Some(other) => Err(Refusal::LocationTaken {
                other: other.clone(),
            }),
        }
    }
}
