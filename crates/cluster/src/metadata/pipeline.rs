//! Pipelines in the replicated state: definition, placement, fenced owner, checkpoint and history.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{Digest, SharedMap};

use super::pipeline_history::{PipelineEvent, PipelineEventKind, PipelineHistory};
use super::pipeline_parts::{PartChanges, PipelineParts};
use super::{Attempt, Epoch, NodeId, Outcome, PreparePart, ProducerSequence, Refusal, Role, State};

/// Prefix of the producer names and offset names that pipelines use.
pub const PIPELINE_PREFIX: &str = "tidegate.pipeline.";

/// The replicated record of one pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PipelineRecord {
    /// The pipeline file, if the cluster runs the pipeline. It references secrets but contains none.
    pub definition: Option<String>,
    /// Whether an operator paused it.
    pub is_paused: bool,
    /// The node that holds the current epoch.
    pub owner: Option<NodeId>,
    /// Only batches and checkpoints of this epoch are accepted.
    pub epoch: u64,
    /// The owner's progress and status, opaque to the state machine.
    pub checkpoint: String,
    /// What the checkpoint holds for each table. It is empty before protocol 6.
    #[serde(default, skip_serializing_if = "PipelineParts::is_unused")]
    pub parts: PipelineParts,
    /// The node that should run it. It differs from the owner during a move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assigned: Option<NodeId>,
    /// The time that its batches take, as a percentage of elapsed time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<u32>,
    /// The event that began the current pause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<Arc<PipelineEvent>>,
    /// Whether the checkpoint's lag is kept current during the pause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_measured: bool,
    /// An error that the checkpoint cannot report, until the next checkpoint is saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Arc<PipelineEvent>>,
    /// Recent events.
    #[serde(default, skip_serializing_if = "PipelineHistory::is_empty")]
    pub history: Arc<PipelineHistory>,
    /// Set while the owner paces its commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_requests: Option<CommitRequests>,
}

/// The numbered requests that a paced pipeline commits without its wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommitRequests {
    /// The latest request.
    pub made: u64,
    /// The latest one that a commit has followed.
    pub answered: u64,
}

impl CommitRequests {
    /// Whether a request still waits for its commit. The numbers restart with the pipeline, which discards its batch.
    #[must_use]
    pub fn is_open(self, number: u64) -> bool {
        self.answered < number && number <= self.made
    }
}

/// A change to a pipeline. The variants up to `Release` fence the current owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PipelineChange {
    /// Stores a definition, keeping any checkpoint.
    Define {
        /// The pipeline file.
        definition: String,
        /// Whether a different definition may be overwritten.
        replace: bool,
    },
    /// Replaces a definition, unless it has changed since it was read.
    Redefine {
        /// The edited pipeline file.
        definition: String,
        /// [`PipelineRecord::digest`] of the file before the edit.
        basis: Digest,
    },
    /// Pauses or resumes the pipeline.
    SetPaused(bool),
    /// Removes the definition and any pause, keeping the checkpoint.
    Undefine,
    /// Removes the record.
    Drop,
    /// Takes ownership. The outcome carries the new epoch.
    Claim {
        /// The new owner.
        node: NodeId,
        /// Digest of the stored definition that it will run; none for a foreground run.
        definition: Option<Digest>,
    },
    /// Removes this node as the owner.
    Release(NodeId),
    /// Chooses the node that should run it. The owner continues until it is released.
    Assign(NodeId),
    /// Reports the measured load.
    SetLoad(u32),
    /// Ends the wait of a paced pipeline.
    RequestCommit,
    /// Reports that the owner paces its commits, or has stopped reading.
    SetPacing {
        /// The owner's epoch.
        epoch: u64,
        /// The latest request that it has answered; none if it has stopped.
        answered: Option<u64>,
    },
    /// Reports that it cannot start, cannot save its checkpoint, or is stuck.
    Fail {
        /// The epoch that failed.
        epoch: u64,
        /// The error.
        event: Box<PipelineEvent>,
    },
    /// Updates the lag of a paused pipeline.
    Measure {
        /// [`PipelineRecord::basis`] of the checkpoint that was measured, which must be unchanged.
        basis: Digest,
        /// That checkpoint with the new lag; none if the source is unreachable.
        checkpoint: Option<String>,
        /// Its parts with a new lag.
        #[serde(default, skip_serializing_if = "PartChanges::is_empty")]
        parts: PartChanges,
    },
    /// Changes nothing, for events that belong to no other change.
    Note,
    /// Makes a change, and records events if it is accepted.
    WithEvents {
        /// The change.
        change: Box<PipelineChange>,
        /// The events.
        events: Vec<PipelineEvent>,
    },
    /// One entry of a save that changes parts.
    SaveParts {
        /// The owner's epoch.
        epoch: u64,
        /// The same for all entries of a save, and higher for each later save.
        revision: u64,
        /// Some of the changes.
        parts: PartChanges,
        /// The rest of the new checkpoint, in the last entry.
        checkpoint: Option<String>,
    },
    /// Replaces a checkpoint that has no parts.
    Save {
        /// The owner's epoch.
        epoch: u64,
        /// The new checkpoint.
        checkpoint: String,
    },
}

impl PipelineChange {
    /// This change together with events, if there are any.
    #[must_use]
    pub fn with(self, events: Vec<PipelineEvent>) -> Self {
        if events.is_empty() {
            return self;
        }
        let change = Box::new(self);
        Self::WithEvents { change, events }
    }

    fn fences(&self) -> bool {
        match self {
            Self::Define { .. }
            | Self::Redefine { .. }
            | Self::SetPaused(_)
            | Self::Undefine
            | Self::Drop
            | Self::Claim { .. }
            | Self::Release(_) => true,
            Self::Assign(_)
            | Self::SetLoad(_)
            | Self::RequestCommit
            | Self::Note
            | Self::SetPacing { .. }
            | Self::Fail { .. }
            | Self::Measure { .. }
            | Self::SaveParts { .. }
            | Self::Save { .. } => false,
            Self::WithEvents { change, .. } => change.fences(),
        }
    }
}

/// Changes the record of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePipeline {
    /// The pipeline's name.
    pub name: String,
    /// The change.
    pub change: PipelineChange,
}

impl PipelineRecord {
    /// Most bytes of all definitions and checkpoints, without their parts; they travel in one snapshot message.
    pub const TOTAL_BYTES_MAX: usize = 2 << 20;

    /// Digest of the stored definition.
    #[must_use]
    pub fn digest(&self) -> Option<Digest> {
        let text = self.definition.as_ref()?;
        Some(Digest::of(text.as_bytes()))
    }

    /// Identifies the last save.
    #[must_use]
    pub fn basis(&self) -> Digest {
        match self.parts.revision() {
            0 => Digest::of(self.checkpoint.as_bytes()),
            revision => Digest::of(format!("{revision} {}", self.checkpoint).as_bytes()),
        }
    }

    /// What it counts towards [`Self::TOTAL_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self, name: &str) -> usize {
        name.len() + self.definition.as_ref().map_or(0, String::len) + self.checkpoint.len()
    }

    /// Checks and makes a change, apart from fencing.
    fn change(&mut self, change: &PipelineChange) -> Result<(), Refusal> {
        let require = |holds: bool| holds.then_some(()).ok_or(Refusal::ProducerDead);
        let stored = self.definition.as_ref().ok_or(Refusal::PipelineUnknown);
        match change {
            PipelineChange::Define {
                definition,
                replace,
            } => {
                if !replace && stored.is_ok_and(|old| old != definition) {
                    return Err(Refusal::PipelineExists);
                }
                (self.definition, self.failure) = (Some(definition.clone()), None);
            }
            PipelineChange::Redefine { definition, basis } => {
                stored?;
                if self.digest() != Some(*basis) {
                    return Err(Refusal::PipelineEdited);
                }
                self.definition = Some(definition.clone());
                self.failure = None;
            }
            PipelineChange::SetPaused(is_paused) => {
                stored?;
                self.is_paused = *is_paused;
            }
            PipelineChange::Undefine | PipelineChange::Drop => {
                (self.definition, self.is_paused, self.failure) = (None, false, None);
            }
            PipelineChange::Claim { node, definition } => {
                if definition.is_none() && stored.is_ok() {
                    return Err(Refusal::PipelineExists);
                }
                require(!self.is_paused && *definition == self.digest())?;
                require(definition.is_none() || self.assigned.is_none_or(|own| own == *node))?;
            }
            PipelineChange::Release(node) => require(stored.is_ok() && self.owner == Some(*node))?,
            PipelineChange::Assign(node) => {
                stored?;
                self.assigned = Some(*node);
            }
            PipelineChange::SetLoad(load) => self.load = Some(*load),
            PipelineChange::Note => {}
            PipelineChange::RequestCommit => {
                if let Some(requests) = &mut self.commit_requests {
                    requests.made += 1;
                }
            }
            PipelineChange::SetPacing { epoch, answered } => {
                require(*epoch == self.epoch)?;
                let made = self.commit_requests.unwrap_or_default().made;
                self.commit_requests = answered.map(|answered| CommitRequests {
                    made,
                    answered: answered.min(made),
                });
            }
            PipelineChange::Fail { epoch, event } => {
                require(*epoch == self.epoch)?;
                self.fail(event);
            }
            PipelineChange::Measure {
                basis,
                checkpoint,
                parts,
            } => {
                require(self.is_paused && *basis == self.basis())?;
                self.is_measured = checkpoint.is_some();
                self.checkpoint = checkpoint.as_ref().unwrap_or(&self.checkpoint).clone();
                self.parts.write(parts);
            }
            PipelineChange::WithEvents { change, events } => {
                self.change(change)?;
                events.iter().for_each(|event| self.record(event));
            }
            PipelineChange::SaveParts {
                epoch,
                revision,
                parts,
                checkpoint,
            } => {
                require(*epoch == self.epoch)?;
                self.save_parts(*revision, parts, checkpoint.as_ref())?;
            }
            PipelineChange::Save { epoch, checkpoint } => {
                require(*epoch == self.epoch && self.parts.saved.is_empty())?;
                (self.checkpoint, self.failure) = (checkpoint.clone(), None);
            }
        }
        self.pause.take_if(|_| !self.is_paused);
        Ok(())
    }

    fn save_parts(
        &mut self,
        revision: u64,
        parts: &PartChanges,
        checkpoint: Option<&String>,
    ) -> Result<(), Refusal> {
        self.parts.stage(revision, parts)?;
        if let Some(checkpoint) = checkpoint {
            self.parts.commit();
            (self.checkpoint, self.failure) = (checkpoint.clone(), None);
        }
        Ok(())
    }

    fn fail(&mut self, event: &PipelineEvent) {
        Arc::make_mut(&mut self.history).push(event);
        let time_ms = self.failure.as_deref().unwrap_or(event).time_ms;
        self.failure = Some(Arc::new(PipelineEvent {
            time_ms,
            ..event.clone()
        }));
    }

    fn record(&mut self, event: &PipelineEvent) {
        if event.kind == PipelineEventKind::Paused {
            if self.pause.is_some() {
                return;
            }
            self.pause = Some(Arc::new(event.clone()));
        }
        Arc::make_mut(&mut self.history).record(event);
    }
}

impl ChangePipeline {
    pub(super) fn apply(&self, state: &mut State, index: u64) -> Result<Outcome, Refusal> {
        let change = match &self.change {
            PipelineChange::WithEvents { change, .. } => change.as_ref(),
            change => change,
        };
        let mut record = match (state.pipelines.get(&self.name), change) {
            (Some(_), PipelineChange::Drop) => {
                state.pipelines.remove(&self.name);
                return Ok(Outcome::Done);
            }
            (Some(known), _) => (**known).clone(),
            (
                None,
                PipelineChange::Define { .. }
                | PipelineChange::Undefine
                | PipelineChange::Claim { .. },
            ) => PipelineRecord::default(),
            (None, PipelineChange::Save { .. } | PipelineChange::SaveParts { .. }) => {
                return Err(Refusal::ProducerDead);
            }
            (None, _) => return Err(Refusal::PipelineUnknown),
        };
        record.change(&self.change)?;
        if change.fences() {
            (record.owner, record.is_measured) = (None, false);
            record.commit_requests = None;
            record.parts.staged = SharedMap::new();
            record.epoch = index.max(record.epoch.max(self.table_epoch(state)).saturating_add(1));
        }
        let mut outcome = Outcome::Done;
        if let PipelineChange::Claim { node, .. } = change {
            record.owner = Some(*node);
            outcome = Outcome::Granted(Epoch {
                node: *node,
                role: Role::Coordinator,
                number: record.epoch,
            });
        }
        let others = state
            .pipelines
            .iter()
            .filter(|(name, _)| **name != self.name);
        let all = others
            .map(|(name, other)| (name, other.as_ref()))
            .chain([(&self.name, &record)]);
        PipelineParts::require_room(all.clone().map(|(_, own)| own.parts.bytes()).sum())?;
        let bytes: usize = all.map(|(name, own)| own.bytes(name)).sum();
        if bytes > PipelineRecord::TOTAL_BYTES_MAX {
            let what = "bytes of pipeline definitions and checkpoints".into();
            return Err(Refusal::Limit { what });
        }
        state.pipelines.insert(self.name.clone(), Arc::new(record));
        let count = state.pipelines.len();
        for record in state.pipelines.values_mut() {
            if record.history.exceeds_share(count) {
                Arc::make_mut(&mut Arc::make_mut(record).history).trim(count);
            }
        }
        Ok(outcome)
    }

    /// The highest epoch that any table has seen. An adopted table brings epochs of another log.
    fn table_epoch(&self, state: &State) -> u64 {
        let producer = format!("{PIPELINE_PREFIX}{}", self.name);
        let marks = state
            .tables
            .values()
            .filter_map(|table| table.producers.get(&producer));
        marks.map(|mark| mark.producer_epoch).max().unwrap_or(0)
    }
}

impl State {
    /// Whether a batch comes from a run of a pipeline that has lost its epoch. Such a batch can never commit.
    pub(crate) fn has_fenced_pipeline(&self, sequence: &ProducerSequence) -> bool {
        let name = sequence.source.strip_prefix(PIPELINE_PREFIX);
        name.is_some_and(|name| {
            self.pipelines.get(name).map(|record| record.epoch) != Some(sequence.producer_epoch)
        })
    }
}

/// Rejects a pipeline's batch if its owner was fenced, or if the table lost the position that it builds on.
pub(super) fn check_batch(
    state: &State,
    part: &PreparePart,
    attempt: &Attempt,
) -> Result<(), Refusal> {
    for sequence in attempt
        .batches
        .iter()
        .filter_map(|batch| batch.sequence.as_ref())
    {
        if !sequence.source.starts_with(PIPELINE_PREFIX) {
            continue;
        }
        if state.has_fenced_pipeline(sequence) {
            return Err(Refusal::ProducerDead);
        }
        let stored = &state.table(&part.table)?.offsets;
        for (partition, range) in &part.offsets {
            if range.from > Some(0) && !stored.contains_key(partition) {
                return Err(Refusal::OffsetMismatch {
                    partition: partition.clone(),
                    expected: 0,
                });
            }
        }
    }
    Ok(())
}
