//! Chooses the files of tombstones to merge.

use tidegate_change::AttemptId;
use tidegate_delta::names;

use super::size_classes::{class_of, crowded_class};
use super::{CompactionScope, is_written_since};
use crate::table::progress::{StateFile, StateManifest};

/// Bytes of tombstones that need no merging with others.
const STATE_BYTES: u64 = 16 << 20;

pub(super) fn crowded_states(
    states: &StateManifest,
    scope: CompactionScope,
    files_due: usize,
) -> Vec<StateFile> {
    if let CompactionScope::All { since } = scope {
        return unwritten_states(states, since);
    }
    let classes: Vec<u32> = states
        .files
        .iter()
        .map(|file| class_of(file.planned_bytes(), STATE_BYTES))
        .collect();
    let files_due = match scope {
        CompactionScope::Due | CompactionScope::Young => files_due,
        CompactionScope::Asked | CompactionScope::All { .. } => 2,
    };
    let attempts = states
        .files
        .iter()
        .map(|file| names::attempt_of(&file.path));
    let Some(crowded) = crowded_class(&classes, attempts, files_due, scope) else {
        return Vec::new();
    };
    let all = states.files.iter().zip(classes);
    let mut bytes = 0;
    all.filter(|(_, class)| *class >= crowded)
        .map(|(file, _)| file.clone())
        .take_while(|file| {
            bytes += file.planned_bytes();
            file.decoded_bytes.is_none() || bytes <= STATE_BYTES
        })
        .collect()
}

/// The next state files of a full rewrite, which drops every tombstone that the index does not point to.
fn unwritten_states(states: &StateManifest, since: Option<AttemptId>) -> Vec<StateFile> {
    if states.files.len() < 2 {
        return Vec::new();
    }
    let mut bytes = 0;
    let fits = |file: &&StateFile| {
        let is_first = bytes == 0;
        bytes += file.planned_bytes();
        is_first || bytes <= STATE_BYTES
    };
    states
        .files
        .iter()
        .filter(|file| !is_written_since(&file.path, since))
        .take_while(fits)
        .cloned()
        .collect()
}
