//! The events that a session adds to its pipeline's history. They are written with the next checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::Result;
use tidegate_change::spec::ResolvedSpec;
use tidegate_cluster::metadata::{NodeId, PipelineEvent, PipelineEventKind, PipelineRecord};

use super::Session;
use crate::checkpoint::Checkpoint;
use crate::history::{self, Failures};

/// What the history knows, and what it has yet to be told.
#[derive(Debug, Default)]
pub(super) struct Journal {
    pub(super) unsaved: Vec<PipelineEvent>,
    /// The errors that it shows as current.
    pub(super) failures: Failures,
    /// Each table's columns when they were last compared; none if it did not exist.
    schemas: BTreeMap<String, Option<ResolvedSpec>>,
    /// The tables that may have been altered since.
    touched: BTreeSet<String>,
}

impl Journal {
    pub(super) fn of(record: &PipelineRecord, checkpoint: &Checkpoint) -> Self {
        let mut failures = history::failures(checkpoint);
        // An earlier release saved errors without an event.
        failures.retain(|table, _| record.history.failing_since_ms(table.as_deref()).is_some());
        Self {
            failures,
            ..Self::default()
        }
    }
}

/// The event for a claim. Scheduled foreground runs and restarts after a failure would only repeat the last one.
pub(super) fn claim_event(
    now_ms: i64,
    record: Option<&PipelineRecord>,
    node: NodeId,
) -> Option<PipelineEvent> {
    let events = record.into_iter().flat_map(|own| own.history.events());
    let previous = events.rev().find_map(|event| event.node);
    let is_routine = record.is_some_and(|own| own.definition.is_none() || own.failure.is_some());
    let message = match previous {
        Some(previous) if previous != node => format!("moved from node {previous} to node {node}"),
        Some(_) if is_routine => return None,
        _ => format!("started on node {node}"),
    };
    Some(PipelineEvent {
        node: Some(node),
        ..PipelineEvent::new(now_ms, PipelineEventKind::Owner, &message)
    })
}

impl Session {
    /// Adds an event to the next save.
    pub(crate) fn note(&mut self, event: PipelineEvent) {
        self.journal.unsaved.push(event);
    }

    /// Remembers a table's columns before a batch creates or alters it.
    pub(super) async fn watch_schema(&mut self, table: &str) -> Result<()> {
        if !self.stored.contains_key(table) {
            self.journal.schemas.insert(table.to_owned(), None);
        } else if !self.journal.schemas.contains_key(table) {
            let spec = Box::pin(self.host.sink.resolved(table)).await?;
            self.journal.schemas.insert(table.to_owned(), Some(spec));
        }
        self.journal.touched.insert(table.to_owned());
        Ok(())
    }

    /// Notes the schema changes since the last call.
    pub(super) async fn note_schema_changes(&mut self) {
        for table in std::mem::take(&mut self.journal.touched) {
            // A table that cannot be read fails its batches, and is compared again after the next one.
            let Ok(new) = Box::pin(self.host.sink.resolved(&table)).await else {
                continue;
            };
            let known = self.journal.schemas.entry(table.clone()).or_default();
            let change = history::schema_change(known.as_ref(), &new);
            *known = Some(new);
            if let Some(message) = change {
                let now_ms = self.host.now_ms();
                self.note(PipelineEvent {
                    table: Some(table),
                    ..PipelineEvent::new(now_ms, PipelineEventKind::Schema, &message)
                });
            }
        }
    }

    /// Writes the events of a run that was stopped before its next checkpoint.
    pub(crate) async fn save_events(&mut self) -> Result<()> {
        self.note_schema_changes().await;
        if self.journal.unsaved.is_empty() {
            return Ok(());
        }
        self.store(self.saved.clone()).await
    }
}
