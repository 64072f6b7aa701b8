//! Pipelines in the replicated state: definition, fenced owner and checkpoint.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::Digest;

use super::{Attempt, Epoch, NodeId, Outcome, PreparePart, Refusal, Role, State};

/// Prefix of the producer names and offset names that pipelines use.
pub const PIPELINE_PREFIX: &str = "tidegate.pipeline.";
/// Most bytes of all definitions and checkpoints together; they travel in one snapshot message.
const TOTAL_BYTES_MAX: usize = 2 << 20;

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
}

/// A change to a pipeline. Every change except `Save` fences the current owner.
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
    /// Replaces the checkpoint.
    Save {
        /// The owner's epoch.
        epoch: u64,
        /// The new checkpoint.
        checkpoint: String,
    },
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
    /// Digest of the stored definition.
    #[must_use]
    pub fn digest(&self) -> Option<Digest> {
        let text = self.definition.as_ref()?;
        Some(Digest::of(text.as_bytes()))
    }

    fn bytes(&self, name: &str) -> usize {
        name.len() + self.definition.as_ref().map_or(0, String::len) + self.checkpoint.len()
    }
}

impl ChangePipeline {
    pub(super) fn apply(&self, state: &mut State, index: u64) -> Result<Outcome, Refusal> {
        let known = state.pipelines.get(&self.name).map(Arc::as_ref);
        let mut record = known.cloned().unwrap_or_default();
        let mut outcome = Outcome::Done;
        if !matches!(self.change, PipelineChange::Save { .. }) {
            record.owner = None;
            record.epoch = index.max(record.epoch.max(self.table_epoch(state)).saturating_add(1));
        }
        match &self.change {
            PipelineChange::Define {
                definition,
                replace,
            } => {
                if !replace
                    && record
                        .definition
                        .as_ref()
                        .is_some_and(|old| old != definition)
                {
                    return Err(Refusal::PipelineExists);
                }
                record.definition = Some(definition.clone());
            }
            PipelineChange::SetPaused(is_paused) => {
                record.definition.as_ref().ok_or(Refusal::PipelineUnknown)?;
                record.is_paused = *is_paused;
            }
            PipelineChange::Undefine => (record.definition, record.is_paused) = (None, false),
            PipelineChange::Drop => {
                let removed = state.pipelines.remove(&self.name);
                return removed.map(|_| outcome).ok_or(Refusal::PipelineUnknown);
            }
            PipelineChange::Claim { node, definition } => {
                if definition.is_none() && record.definition.is_some() {
                    return Err(Refusal::PipelineExists);
                }
                if record.is_paused || *definition != record.digest() {
                    return Err(Refusal::ProducerDead);
                }
                record.owner = Some(*node);
                outcome = Outcome::Granted(Epoch {
                    node: *node,
                    role: Role::Coordinator,
                    number: record.epoch,
                });
            }
            PipelineChange::Save { epoch, checkpoint } => {
                if known.is_none() || *epoch != record.epoch {
                    return Err(Refusal::ProducerDead);
                }
                record.checkpoint.clone_from(checkpoint);
            }
        }
        let others = state
            .pipelines
            .iter()
            .filter(|(name, _)| **name != self.name);
        let bytes: usize = others.map(|(name, other)| other.bytes(name)).sum();
        if bytes + record.bytes(&self.name) > TOTAL_BYTES_MAX {
            let what = "bytes of pipeline definitions and checkpoints".into();
            return Err(Refusal::Limit { what });
        }
        state.pipelines.insert(self.name.clone(), Arc::new(record));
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
        let Some(name) = sequence.source.strip_prefix(PIPELINE_PREFIX) else {
            continue;
        };
        if state.pipelines.get(name).map(|record| record.epoch) != Some(sequence.producer_epoch) {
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
