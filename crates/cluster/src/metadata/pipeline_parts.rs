//! The parts of a checkpoint, usually one for each table, which are written and stored separately.
//!
//! A save that exceeds one entry stages its changes, and its last entry applies all of them. So the parts and the rest
//! of the checkpoint always belong to the same save.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::SharedMap;

use super::Refusal;

/// The new text of some parts, by name. An empty text removes its part.
pub type PartChanges = BTreeMap<String, Arc<str>>;

/// The parts of one pipeline's checkpoint. Their names and texts are opaque to the state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct PipelineParts {
    /// The lowest revision that a save may have. A save changes only some parts, so a late one must not follow a newer.
    revision: u64,
    /// The size of the saved parts.
    bytes: usize,
    #[serde(skip_serializing_if = "SharedMap::is_empty")]
    pub(super) saved: SharedMap<String, Arc<str>>,
    /// The changes of a save whose last entry is outstanding.
    #[serde(skip_serializing_if = "SharedMap::is_empty")]
    pub(super) staged: SharedMap<String, Arc<str>>,
}

impl PipelineParts {
    /// Most bytes of the parts of all pipelines.
    pub const TOTAL_BYTES_MAX: usize = 256 << 20;

    /// The parts as of the last complete save.
    #[must_use]
    pub fn saved(&self) -> &SharedMap<String, Arc<str>> {
        &self.saved
    }

    /// The revision for the next save.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The size of the saved parts.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// Its numbers, without any part.
    pub(super) fn head(&self) -> Self {
        Self {
            revision: self.revision,
            bytes: self.bytes,
            ..Self::default()
        }
    }

    /// Adds changes to a save, and discards those of an earlier one that never ended.
    pub(super) fn stage(&mut self, revision: u64, changes: &PartChanges) -> Result<(), Refusal> {
        if revision < self.revision {
            return Err(Refusal::ProducerDead);
        }
        if revision > self.revision {
            (self.revision, self.staged) = (revision, SharedMap::new());
        }
        for (name, text) in changes {
            self.staged.insert(name.clone(), Arc::clone(text));
        }
        let sizes = self.staged.iter().map(|(name, text)| size(name, text));
        Self::require_room(sizes.sum())
    }

    /// Ends the current save.
    pub(super) fn commit(&mut self) {
        let staged = std::mem::take(&mut self.staged);
        self.write(&staged);
        self.revision = self.revision.saturating_add(1);
    }

    pub(super) fn write<'a>(
        &mut self,
        changes: impl IntoIterator<Item = (&'a String, &'a Arc<str>)>,
    ) {
        for (name, text) in changes {
            self.bytes -= self.saved.get(name).map_or(0, |old| size(name, old));
            if text.is_empty() {
                self.saved.remove(name);
            } else {
                self.bytes += size(name, text);
                self.saved.insert(name.clone(), Arc::clone(text));
            }
        }
    }

    pub(super) fn require_room(bytes: usize) -> Result<(), Refusal> {
        if bytes <= Self::TOTAL_BYTES_MAX {
            return Ok(());
        }
        let what = "bytes of table state in pipeline checkpoints".into();
        Err(Refusal::Limit { what })
    }
}

fn size(name: &str, text: &str) -> usize {
    name.len() + text.len()
}
