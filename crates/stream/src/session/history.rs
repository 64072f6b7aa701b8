//! The events that a session adds to its pipeline's history. They are written with the next checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Result, TableVersion};
use tidegate_cluster::metadata::{NodeId, PipelineEvent, PipelineEventKind, PipelineRecord};

use super::{BATCH, Session};
use crate::checkpoint::Checkpoint;
use crate::status::history::{self, Failures};

/// What the history knows, and what it has yet to be told.
#[derive(Debug, Default)]
pub(super) struct Journal {
    pub(super) unsaved: Vec<PipelineEvent>,
    /// The errors that it shows as current.
    pub(super) failures: Failures,
    /// Each table's columns when they were last compared; none if it did not exist.
    schemas: BTreeMap<String, Option<ResolvedSpec>>,
    /// The tables that may have a batch that no checkpoint has reported.
    pub(super) unexamined: BTreeSet<String>,
    /// The tables that may have been altered since.
    touched: BTreeSet<String>,
    /// Each table's last schema event from earlier runs, which a comparison after a crash may find again.
    earlier: BTreeMap<String, String>,
}

impl Journal {
    pub(super) fn of(record: &PipelineRecord, checkpoint: &Checkpoint) -> Self {
        let mut failures = history::failures(checkpoint);
        // An earlier release saved errors without an event.
        failures.retain(|table, _| record.history.failing_since_ms(table.as_deref()).is_some());
        let events = record.history.events().iter();
        let schemas = events.filter(|event| event.kind == PipelineEventKind::Schema);
        let earlier = schemas.filter_map(|own| Some((own.table.clone()?, own.message.clone())));
        Self {
            failures,
            earlier: earlier.collect(),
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
    pub fn note(&mut self, event: PipelineEvent) {
        self.journal.unsaved.push(event);
    }

    /// Remembers a table's columns before a batch creates or alters it.
    pub(super) async fn watch_schema(&mut self, table: &str) -> Result<()> {
        if self.version_before_crash(table).is_none() {
            self.journal.earlier.remove(table);
        }
        if !self.stored.contains_key(table) {
            self.journal.schemas.insert(table.to_owned(), None);
        } else if !self.journal.schemas.contains_key(table) {
            let spec = Box::pin(self.reported_schema(table)).await?;
            self.journal.schemas.insert(table.to_owned(), spec);
        }
        self.journal.touched.insert(table.to_owned());
        Ok(())
    }

    /// The version whose columns the history knows, if a run crashed between a batch and its checkpoint.
    fn version_before_crash(&self, table: &str) -> Option<u64> {
        let committed = self.position(table, BATCH)?;
        let saved = self.saved.tables.get(table).map_or(0, |own| own.batch);
        // Without a checkpoint, only the last batch is known to be unreported.
        let reported = if saved > 0 { saved } else { committed - 1 };
        u64::try_from(reported).ok().filter(|_| saved < committed)
    }

    /// A table's columns as the history last saw them; none if it has not seen the table.
    async fn reported_schema(&self, table: &str) -> Result<Option<ResolvedSpec>> {
        let sink = &self.host.sink;
        match self.version_before_crash(table) {
            None => {}
            Some(0) => return Ok(None),
            Some(version) => {
                let reader = sink.tables().reader();
                match Box::pin(reader.resolved_at(table, TableVersion(version))).await {
                    Err(error) if error.code() == Code::Expired => {}
                    earlier => return earlier.map(Some),
                }
            }
        }
        Box::pin(sink.resolved(table)).await.map(Some)
    }

    /// Notes the schema changes since the last call, or since the last checkpoint of a run that crashed.
    pub(super) async fn note_schema_changes(&mut self) {
        for table in std::mem::take(&mut self.journal.unexamined) {
            let is_unreported = self.targets.contains_key(&table)
                && !self.journal.schemas.contains_key(&table)
                && self.version_before_crash(&table).is_some();
            if is_unreported && let Err(error) = Box::pin(self.watch_schema(&table)).await {
                tracing::warn!(table, %error, "failed to check a table for unreported schema changes");
            }
        }
        for table in std::mem::take(&mut self.journal.touched) {
            // A table that cannot be read fails its batches, and is compared again after the next one.
            let Ok(new) = Box::pin(self.host.sink.resolved(&table)).await else {
                continue;
            };
            let known = self.journal.schemas.entry(table.clone()).or_default();
            let change = history::schema_change(known.as_ref(), &new);
            *known = Some(new);
            let (now_ms, earlier) = (self.host.now_ms(), self.journal.earlier.remove(&table));
            let event =
                change.map(|own| PipelineEvent::new(now_ms, PipelineEventKind::Schema, &own));
            if let Some(event) = event.filter(|event| Some(&event.message) != earlier.as_ref()) {
                self.note(PipelineEvent {
                    table: Some(table),
                    ..event
                });
            }
        }
    }

    /// Writes the events of a run that was stopped before its next checkpoint.
    pub async fn save_events(&mut self) -> Result<()> {
        self.note_schema_changes().await;
        if self.journal.unsaved.is_empty() {
            return Ok(());
        }
        self.store(self.saved.clone()).await
    }
}
