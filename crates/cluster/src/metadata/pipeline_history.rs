//! The bounded event history of a pipeline.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::NodeId;

/// Most bytes of one pipeline's events.
const BYTES_MAX: usize = 64 << 10;
/// Most bytes of all pipelines' events. This is separate from the limit on definitions and checkpoints.
const TOTAL_BYTES_MAX: usize = 2 << 20;
/// Longer messages are truncated.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// The kinds of event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PipelineEventKind {
    /// The pipeline file was stored.
    Created,
    /// Another file replaced it.
    Replaced,
    /// A node started to run the pipeline, or lost it.
    Owner,
    /// An operator paused it.
    Paused,
    /// An operator resumed it.
    Resumed,
    /// An operator moved positions.
    Seek,
    /// The source or a table started to fail, or now fails differently.
    Error,
    /// It no longer fails.
    Recovered,
    /// A table's columns changed.
    Schema,
    /// A table was compared with its source database.
    Verify,
    /// A view over its tables started to fail, with an error code, or recovered, without one.
    View,
}

impl PipelineEventKind {
    /// The name in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Replaced => "replaced",
            Self::Owner => "owner",
            Self::Paused => "paused",
            Self::Resumed => "resumed",
            Self::Seek => "seek",
            Self::Error => "error",
            Self::Recovered => "recovered",
            Self::Schema => "schema",
            Self::Verify => "verify",
            Self::View => "view",
        }
    }
}

/// Something that happened to a pipeline.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PipelineEvent {
    /// When, by the proposer's clock.
    pub time_ms: i64,
    /// The kind.
    pub kind: PipelineEventKind,
    /// A description.
    pub message: String,
    /// The table, if it concerns only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// An error's code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// How to fix an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The client that requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The new owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

impl PipelineEvent {
    /// An event without details.
    #[must_use]
    pub fn new(time_ms: i64, kind: PipelineEventKind, message: &str) -> Self {
        Self {
            time_ms,
            kind,
            message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
            table: None,
            code: None,
            hint: None,
            by: None,
            node: None,
        }
    }

    fn bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(BYTES_MAX, |json| json.len())
    }
}

/// Recent events, and the facts that must outlast them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct PipelineHistory {
    /// Oldest first.
    events: VecDeque<PipelineEvent>,
    /// The size of the events, by kind.
    bytes: BTreeMap<PipelineEventKind, usize>,
    /// When each current error began, by table. The empty name stands for the source.
    failing: BTreeMap<String, i64>,
    /// The error code of each view whose failure was recorded, and has not ended.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    failing_views: BTreeMap<String, String>,
}

impl PipelineHistory {
    /// The events, oldest first.
    #[must_use]
    pub fn events(&self) -> &VecDeque<PipelineEvent> {
        &self.events
    }

    /// Since when a table, or else the source, has failed without interruption.
    #[must_use]
    pub fn failing_since_ms(&self, table: Option<&str>) -> Option<i64> {
        self.failing.get(table.unwrap_or_default()).copied()
    }

    /// The error codes of the views that are recorded as failing.
    #[must_use]
    pub fn failing_views(&self) -> &BTreeMap<String, String> {
        &self.failing_views
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty() && self.failing.is_empty() && self.failing_views.is_empty()
    }

    /// Adds an event, and tracks the error that it begins or ends.
    pub(super) fn record(&mut self, event: &PipelineEvent) {
        let subject = event.table.clone().unwrap_or_default();
        match event.kind {
            PipelineEventKind::Error => {
                self.failing.entry(subject).or_insert(event.time_ms);
            }
            PipelineEventKind::Recovered => {
                self.failing.remove(&subject);
            }
            PipelineEventKind::View => {
                match &event.code {
                    Some(code) => self.failing_views.insert(subject, code.clone()),
                    None => self.failing_views.remove(&subject),
                };
            }
            _ => {}
        }
        self.push(event);
    }

    /// Adds an event, unless it was resent.
    pub(super) fn push(&mut self, event: &PipelineEvent) {
        if !self.events.contains(event) {
            *self.bytes.entry(event.kind).or_default() += event.bytes();
            self.events.push_back(event.clone());
        }
    }

    /// Whether it is larger than its share among so many pipelines.
    pub(super) fn exceeds_share(&self, pipelines: usize) -> bool {
        self.bytes.values().sum::<usize>() > BYTES_MAX.min(TOTAL_BYTES_MAX / pipelines.max(1))
    }

    /// Drops the oldest events of the largest kind, so that a recurring error cannot displace a pause or a seek.
    pub(super) fn trim(&mut self, pipelines: usize) {
        while self.exceeds_share(pipelines) {
            let Some((kind, bytes)) = self.bytes.iter_mut().max_by_key(|(_, bytes)| **bytes) else {
                return;
            };
            let oldest = self.events.iter().position(|event| event.kind == *kind);
            *bytes = match oldest.and_then(|at| self.events.remove(at)) {
                Some(event) => bytes.saturating_sub(event.bytes()),
                None => 0,
            };
        }
    }
}
