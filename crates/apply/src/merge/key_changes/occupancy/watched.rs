//! The keys whose state a later batch may settle, as the journal stores them.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::{Error, Result};

use super::KeyDigest;
use super::timeline::{KeyEvent, Reason, Step, Watch};
use crate::table::progress::{sequence_from_json, sequence_to_json};

/// The list is written with every commit that changes the journal, so it stays short.
const KEYS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WatchedKey {
    hash: u64,
    reason: Reason,
    sequence: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commit_time: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    values: Option<u64>,
    arrival_ms: i64,
}

impl WatchedKey {
    /// Forgets the digest of the row's values.
    pub(crate) fn forget_values(&mut self) {
        self.values = None;
    }

    pub(super) fn new(
        key: KeyDigest,
        (reason, event): &Watch,
        encoder: &SequenceEncoder,
        arrival_ms: i64,
    ) -> Result<Self> {
        Ok(Self {
            hash: key,
            reason: *reason,
            sequence: sequence_to_json(encoder, Some(&event.sequence))?,
            commit_time: event.commit_time,
            values: event.values,
            arrival_ms,
        })
    }

    pub(super) fn key(&self) -> KeyDigest {
        self.hash
    }

    pub(super) fn watch(&self, encoder: &SequenceEncoder) -> Result<Watch> {
        let sequence = sequence_from_json(encoder, &self.sequence)?;
        let event = KeyEvent {
            sequence: sequence.ok_or_else(|| Error::corrupt("a watched key has no sequence"))?,
            step: match self.reason {
                Reason::Doubled | Reason::Vacated | Reason::Inserted => Step::Arrival,
                Reason::Incomplete => Step::Incomplete,
            },
            commit_time: self.commit_time,
            values: self.values,
        };
        Ok((self.reason, event))
    }

    /// Whether its row lacks a value that an event may still supply.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.reason == Reason::Incomplete
    }
}

/// What a batch changes in the list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct WatchChanges {
    pub(super) added: Vec<WatchedKey>,
    pub(super) removed: Vec<u64>,
}

/// The keys that left the list unsettled.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unsettled {
    pub doubled: u64,
    pub incomplete: u64,
}

impl WatchChanges {
    pub(crate) fn add(&mut self, other: Self) {
        self.added.extend(other.added);
        self.removed.extend(other.removed);
    }

    /// The number of added rows that lack a value.
    pub(crate) fn incomplete(&self) -> u64 {
        self.added.iter().filter(|own| own.is_incomplete()).count() as u64
    }

    /// Changes a list, and drops the keys that arrived before `begin_ms` or do not fit.
    pub(crate) fn apply(&self, keys: &mut Vec<WatchedKey>, begin_ms: i64) -> Unsettled {
        let removed: HashSet<u64> = self.removed.iter().copied().collect();
        keys.retain(|own| !removed.contains(&own.hash));
        // A transaction does not last this long, so an old doubled key only had a stale row.
        let expired = keys.extract_if(.., |own| own.arrival_ms < begin_ms);
        let mut unsettled = Unsettled {
            doubled: 0,
            incomplete: expired.filter(WatchedKey::is_incomplete).count() as u64,
        };
        keys.extend(self.added.iter().cloned());
        keys.sort_by_key(|own| {
            (
                !matches!(own.reason, Reason::Vacated | Reason::Inserted),
                own.arrival_ms,
                own.hash,
            )
        });
        for own in keys.drain(..keys.len().saturating_sub(KEYS_MAX)) {
            unsettled.doubled += u64::from(own.reason == Reason::Doubled);
            unsettled.incomplete += u64::from(own.is_incomplete());
        }
        unsettled
    }
}
