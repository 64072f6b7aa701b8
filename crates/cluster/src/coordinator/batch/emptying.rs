//! Statements that empty a table, `TRUNCATE` and `CREATE OR REPLACE TABLE`, so that the same files can be loaded again.
//!
//! Deleting the rows is not enough, because a table remembers what it has applied. Suppose that the batch `day-1` inserted
//! key 7 with sequence 3. After a `DELETE`, its id returns the stored result, and under another id the tombstone of key 7
//! rejects the event. The statement therefore also forgets the ids of batches of files, the watermark and the tombstones.
//!
//! Invariant: the retry of a statement or of a numbered batch still commits nothing, and no source reads anything again.
//! Their ids, numbers and positions stay, and so do the erased keys. A pipeline may deliver an event twice, so its table
//! also keeps its tombstones.

use std::collections::VecDeque;
use std::sync::Arc;

use serde_json::Value;
use tidegate_apply::edit::is_unsequenced;
use tidegate_apply::progress::{PROGRESS, Progress};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Digest, Result, TableVersion};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{DeltaLog, Domain, TableSnapshot};

use super::replacement::{StartingVersion, keeps_sequence};
use super::replay::{CommittedBatch, STATEMENT_PREFIX, committed_in};
use crate::coordinator::Coordinator;
use crate::coordinator::commit::attempt::OpenTry;
use crate::coordinator::log::{emptied, marks, resolved_spec};
use crate::metadata::{BatchMark, PIPELINE_PREFIX, State, TableState, Watermark};

/// These domains describe the events that a table has applied.
const EVENT_DOMAINS: [Domain; 3] = [Domain::SourceTruncates, Domain::Files, Domain::Loads];
/// These domains hold the rows' hidden state, so they are removed together with the data files.
const ROW_DOMAINS: [Domain; 4] = [
    Domain::State,
    Domain::Index,
    Domain::KeyChanges,
    Domain::Ranges,
];

impl Coordinator {
    /// Returns what a statement builds on if it empties the table.
    pub(super) async fn emptied_base(
        &self,
        open: &OpenTry<'_>,
        base: StartingVersion,
    ) -> Result<StartingVersion> {
        let head = self.cluster.head_snapshot(open.id, open.table).await?;
        let state = self.cluster.known_state();
        let stored = resolved_spec(&open.table.name, &head)?;
        let defined = resolved_spec(&open.table.name, &base.snapshot)?;

        let mut actions = vec![emptied::record(open.table.next_version())?];
        let mut progress: Progress = head.domain(PROGRESS)?;
        let former_watermark = progress.highest_watermark().clone();
        if !is_fed_by_pipeline(&state, open.table) {
            let now_ms = self.cluster.clock.now_ms();
            actions.extend(removals(&base.snapshot, &defined, now_ms)?);
            progress = Progress::default();
        }
        if base.snapshot.domains.contains_key(PROGRESS)
            || (!former_watermark.is_null() && keeps_sequence(&stored, &defined)?)
        {
            progress.watermark = Value::Null;
            progress.former_watermark = former_watermark;
            actions.push(Action::Domain(DomainMetadata::of(PROGRESS, &progress)?));
        }

        let mut table = open.table.clone();
        table.watermark = Watermark::default();
        table.marks = kept_marks(open, emptied::version_of(&head)?).await?;
        table.batches_count = open.table.first_mark_number() + table.marks.len() as u64;
        if table.marks.len() < open.table.marks.len() {
            actions.extend(marks::renumber_actions(&table)?);
        }

        let mut snapshot = base.snapshot.advance(head.version.next(), &actions)?;
        snapshot.version = head.version;
        snapshot.in_commit_timestamp_ms = base.snapshot.in_commit_timestamp_ms;
        Ok(StartingVersion {
            removed_rows: live_rows(&base.snapshot)? - live_rows(&snapshot)?,
            snapshot: Arc::new(snapshot),
            actions: base.followed_by(actions),
            rewound: (table != *open.table).then(|| Box::new(table)),
        })
    }
}

/// Whether a pipeline that still exists has committed to the table.
fn is_fed_by_pipeline(state: &State, table: &TableState) -> bool {
    let sources = table.producers.keys();
    let mut pipelines = sources.filter_map(|source| source.strip_prefix(PIPELINE_PREFIX));
    pipelines.any(|name| state.pipelines.contains_key(name))
}

/// Returns the actions that remove a table's memory of its events.
///
/// A sequenced table also loses its files, because deleting a row would leave a tombstone. In any other table, the statement
/// deletes the rows itself, so the change feed shows a row that keeps its key as updated.
fn removals(snapshot: &TableSnapshot, resolved: &ResolvedSpec, now_ms: i64) -> Result<Vec<Action>> {
    let mut domains = Vec::from(EVENT_DOMAINS);
    let mut actions = Vec::new();
    if !is_unsequenced(&resolved.layout()?, resolved.spec.mode) {
        domains.extend(ROW_DOMAINS);
        let files = snapshot.files.iter();
        actions.extend(files.map(|file| Action::Remove(file.to_remove(now_ms, true))));
    }

    let names = snapshot.domains.names();
    let removed = names.filter(|name| domains.iter().any(|domain| domain.includes(name.as_ref())));
    actions.extend(removed.map(DomainMetadata::unset).map(Action::Domain));
    Ok(actions)
}

fn live_rows(snapshot: &TableSnapshot) -> Result<u64> {
    let files = snapshot.files.iter();
    files
        .map(|file| Ok(file.num_records()?.saturating_sub(file.deleted_count())))
        .sum()
}

/// Returns the marks of statements and of numbered batches. An earlier emptying has left no others below its version.
async fn kept_marks(open: &OpenTry<'_>, last_emptied: TableVersion) -> Result<VecDeque<BatchMark>> {
    let mut kept = VecDeque::new();
    for mark in &open.table.marks {
        if mark.version <= last_emptied
            || mark.sequence.is_some()
            || is_of_statement(open.log, mark).await?
        {
            kept.push_back(mark.clone());
        }
    }
    Ok(kept)
}

/// Whether a mark is that of a statement. A batch of files may have an id such as `sql-server-1`, so its commit decides.
async fn is_of_statement(log: &DeltaLog, mark: &BatchMark) -> Result<bool> {
    if !mark.id.0.starts_with(STATEMENT_PREFIX) {
        return Ok(false);
    }
    // A statement without a retry key has this digest.
    if mark.input_digest == Digest::of(&[]) {
        return Ok(true);
    }
    let batches = committed_in(log.clone(), mark.version).await?;
    Ok(batches.iter().all(CommittedBatch::is_statement))
}
