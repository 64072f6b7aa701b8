//! Writes the checkpoint to Raft: its head, the parts that changed, and the events since the last save.

use std::collections::BTreeSet;

use futures::FutureExt;
use tidegate_change::Result;
use tidegate_cluster::metadata::{PipelineChange, PipelineEvent, PipelineRecord};

use super::Session;
use crate::checkpoint::Checkpoint;
use crate::checkpoint::published::StatusFiles;
use crate::run::Event;
use crate::status::history::{Failures, error_changes, failures_after, recovery};

/// Most events in one Raft entry.
const EVENTS_MAX: usize = 250;

/// What a session knows about its record.
pub(super) struct Saving {
    revision: u64,
    /// Whether the record has the last saved checkpoint in parts.
    has_parts: bool,
    /// The parts of saves that failed, and so may or may not have been written.
    uncertain: BTreeSet<String>,
    /// The errors in the last saved checkpoint.
    failures: Failures,
    files: StatusFiles,
}

impl Saving {
    pub(super) fn of(record: &PipelineRecord, saved: &Checkpoint) -> Self {
        Self {
            revision: record.parts.revision(),
            has_parts: !record.parts.saved().is_empty(),
            uncertain: BTreeSet::new(),
            failures: crate::status::history::failures(saved),
            files: StatusFiles::default(),
        }
    }
}

impl Session {
    /// Saves the checkpoint if it changed, or there are new events.
    pub async fn save(&mut self) -> Result<()> {
        if self.is_read_only {
            return Ok(());
        }
        self.options.activity.note_trigger();
        self.update_states();
        if !self.pending_settings.tables.is_empty() {
            // The states decide which tables are altered, and a rejected setting changes a state.
            self.apply_settings().boxed().await?;
            self.update_states();
        }
        self.check_matches();
        self.note_schema_changes().await;
        self.note_batch_end();
        let delivery = self.options.deliveries.unsaved();
        if let Some(outcome) = &delivery {
            outcome.apply(&mut self.checkpoint.warnings, self.host.now_ms());
        }
        let has_recovered = std::mem::replace(&mut self.has_saved, true) && self.has_failed;
        let has_news = has_recovered
            || self.recovery.is_behind
            || !self.journal.unsaved.is_empty()
            || self.journal.failures != self.saving.failures;
        if self.checkpoint == self.saved && !has_news {
            // Entries that both share are not compared again.
            self.saved = self.checkpoint.clone();
        } else {
            self.store(self.checkpoint.clone()).await?;
        }
        self.options.deliveries.note_saved(delivery.as_ref());
        self.options.deliveries.note_epoch(self.epoch);
        if self.spec.reads_database() && !self.options.once {
            for message in self.milestones.after_save(self.spec.name(), &self.saved) {
                self.announce(&message);
            }
        }
        Ok(())
    }

    /// Reports progress that a node logs by default. A command that only edits the checkpoint reports none.
    pub fn announce(&self, message: &str) {
        if self.options.observer.is_some() {
            self.notify(Event::Progress(message));
        } else if self.options.definition.is_some() {
            tracing::info!(target: "tidegate::node", pipeline = self.spec.name(), "{message}");
        }
    }

    pub(super) async fn store(&mut self, mut saved: Checkpoint) -> Result<()> {
        if self.is_read_only {
            return Ok(());
        }
        let now_ms = self.host.now_ms();
        let failures = failures_after(self.saving.failures.clone(), &self.saved, &saved);
        let mut events = self.journal.unsaved.clone();
        events.extend(error_changes(now_ms, &self.journal.failures, &failures));
        if self.has_failed && saved.error.is_none() {
            events.push(recovery(now_ms, None));
        }
        let has_events = !events.is_empty();
        self.number_backup(&mut saved);
        Box::pin(self.store_parts(&saved, &events)).await?;
        self.journal.unsaved.clear();
        self.journal.failures.clone_from(&failures);
        (self.saved, self.saving.failures, self.has_failed) = (saved, failures, false);
        // The status must show an error even while the lake is unreachable.
        let published = self
            .saving
            .files
            .publish(&self.host, self.spec.name(), has_events);
        Box::pin(self.write_backup()).await.and(published)
    }

    async fn store_parts(&mut self, saved: &Checkpoint, events: &[PipelineEvent]) -> Result<()> {
        let saving = &mut self.saving;
        saving.uncertain.extend(match saving.has_parts {
            true => saved.changed_parts(&self.saved),
            false => saved.changed_parts(&self.empty),
        });
        let (epoch, revision) = (self.epoch, saving.revision);
        saving.revision += 1;
        let mut pieces = saved.pieces(&saving.uncertain)?;
        let (mut events, mut head) = (
            Vec::from_iter(events.chunks(EVENTS_MAX)),
            Some(saved.head_json()?),
        );
        events.reverse();
        // The head goes last, and applies all pieces.
        while head.is_some() {
            let change = PipelineChange::SaveParts {
                epoch,
                revision,
                parts: pieces.pop().unwrap_or_default(),
                checkpoint: head.take_if(|_| pieces.is_empty() && events.len() <= 1),
            };
            let change = change.with(events.pop().unwrap_or_default().to_vec());
            self.host.sink.change(self.spec.name(), change).await?;
        }
        saving.uncertain.clear();
        saving.has_parts = true;
        Ok(())
    }
}
