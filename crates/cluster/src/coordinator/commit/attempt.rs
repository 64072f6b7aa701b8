//! The steps that all commits share: open an attempt, stage and prepare its commit, or give it up.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use tidegate_apply::job::Activity;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Code, Error, Kind, Result, TableVersion};
use tidegate_delta::DeltaLog;
use tidegate_delta::actions::{Action, SPEC_DOMAIN};

use crate::coordinator::log::draft::{CommitDraft, Draft};
use crate::coordinator::writers::TRIES_MAX;
use crate::coordinator::writers::writer::{NO_SHARE, Stake, Writer};
use crate::coordinator::{ClusterAccess, FileCollector, Publisher, WriterQueue};
use crate::metadata::{
    Abort, BatchKey, CommitKind, Entry, LogProgress, OffsetRange, OpenAttempt, Outcome, Prepare,
    PreparePart, Refusal, SpecSummary, TableId, TableState, Watermark, WriterPlace,
};

/// What a commit does to the table's progress.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) offsets: BTreeMap<String, OffsetRange>,
    pub(crate) watermark: Option<Watermark>,
    pub(crate) rewind: Option<Box<LogProgress>>,
}

/// An open attempt on a version of a table.
#[derive(Debug)]
pub(crate) struct OpenTry<'a> {
    pub(crate) id: &'a TableId,
    pub(crate) table: &'a TableState,
    pub(crate) log: &'a DeltaLog,
    pub(crate) attempt: u64,
}

impl OpenTry<'_> {
    /// A failure behind `Prepare`, after which only the slot decides.
    pub(crate) fn undecided(&self, error: Error) -> Error {
        self.open_outcome(error).with_hint(
            "the commit is prepared, and the next write publishes it once storage is available; retry the same batch to get its result",
        )
    }

    /// A failure of `Prepare` itself, which may or may not be durable.
    pub(crate) fn unknown(&self, error: Error) -> Error {
        self.open_outcome(error).with_hint(
            "the next write publishes the commit if it was prepared; retry the same batch",
        )
    }

    fn open_outcome(&self, error: Error) -> Error {
        let (table, version) = (&self.table.name, self.table.next_version());
        error.context(format!(
            "table {table}: the outcome of version {version} is unknown"
        ))
    }

    /// The end of a try whose attempt was closed: the failure that ended the try is the one to report.
    pub(crate) fn ended<T>(&self, tried: Result<T>, closed: Result<()>) -> Result<T> {
        if let (Err(_), Err(error)) = (&tried, &closed) {
            tracing::warn!(table = self.table.name, %error, "failed to abort an attempt");
            return tried;
        }
        closed.and(tried)
    }
}

/// Opens, prepares, retries and aborts attempts.
#[derive(Debug)]
pub(crate) struct Committer {
    pub(crate) cluster: Arc<ClusterAccess>,
    pub(crate) publisher: Arc<Publisher>,
    pub(crate) collector: Arc<FileCollector>,
    pub(crate) writers: Arc<WriterQueue>,
}

impl Committer {
    /// Repeats a try as the table's writer while it conflicts, or returns None because another commit was first.
    pub(crate) async fn retry_locked<T, F>(
        &self,
        id: &TableId,
        name: &str,
        one_try: impl Fn() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<Option<T>>>,
    {
        self.retry_locked_if(id, name, |_| true, one_try).await
    }

    /// Like [`Self::retry_locked`], but a try that lost its epoch or a response is repeated only if `may_repeat` allows.
    pub(crate) async fn retry_locked_if<T, F>(
        &self,
        id: &TableId,
        name: &str,
        may_repeat: fn(&Error) -> bool,
        one_try: impl Fn() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<Option<T>>>,
    {
        let arrival = self.writers.arrival(None);
        let place = WriterPlace::of_edit(id, arrival, self.writers.context.job());
        self.retry_at(&place, name, may_repeat, one_try).await
    }

    /// Like [`Self::retry_locked`], for a commit that changes neither rows nor the spec, and so waits for no job.
    pub(crate) async fn retry_beside_jobs<T, F>(
        &self,
        id: &TableId,
        name: &str,
        one_try: impl Fn() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<Option<T>>>,
    {
        let place = WriterPlace::of_note(id);
        self.retry_at(&place, name, |_| true, one_try).await
    }

    async fn retry_at<T, F>(
        &self,
        place: &WriterPlace,
        name: &str,
        may_repeat: fn(&Error) -> bool,
        one_try: impl Fn() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<Option<T>>>,
    {
        let id = &place.table;
        let mut writer = Writer::new(&self.writers, NO_SHARE);
        writer.add_table(id);
        let mut result = Err(contended(name));
        for _ in 0..TRIES_MAX {
            let tried = match writer.take_table_in_order(place, Stake::High).await {
                Ok(()) => Box::pin(one_try()).await,
                Err(error) => Err(error),
            };
            result = match tried {
                Ok(Some(done)) => Ok(done),
                Ok(None) => continue,
                Err(error) if error.kind() == Kind::Conflict => continue,
                Err(error) if may_repeat(&error) && self.may_go_on(id, &error).await => continue,
                Err(error) => Err(error),
            };
            break;
        }
        writer.finish().await;
        result
    }

    /// Opens an attempt that belongs to no batch; returns its index.
    pub(crate) async fn open_plain(
        &self,
        id: &TableId,
        table: &TableState,
        kind: CommitKind,
    ) -> Result<u64> {
        let entry = self.opening(id, kind, Vec::new()).await?;
        match self.cluster.require(&table.name, entry).await? {
            Outcome::AttemptOpened(attempt) => Ok(attempt.index),
            _ => Err(Error::internal("an attempt was not opened")),
        }
    }

    /// Commits actions that belong to no batch, and says as which version: a harmless commit of others may have come
    /// before it. None when another commit was first.
    pub(crate) async fn try_plain(
        &self,
        open: &OpenTry<'_>,
        what: (CommitKind, &'static str),
        actions: Vec<Action>,
    ) -> Result<Option<TableVersion>> {
        Box::pin(self.try_with_progress(open, what, actions, Progress::default())).await
    }

    /// As [`Self::try_plain`], for a commit that changes the table's progress.
    pub(crate) async fn try_with_progress(
        &self,
        open: &OpenTry<'_>,
        (kind, operation): (CommitKind, &'static str),
        actions: Vec<Action>,
        progress: Progress,
    ) -> Result<Option<TableVersion>> {
        let time_ms = self.commit_time(open.table);
        let draft = Draft {
            id: open.id,
            table: open.table,
            attempt: self.cluster.attempt_id(open.attempt),
            kind,
            batches: &[],
            sources: &[],
            operation,
            result: None,
            offsets: &Default::default(),
            actions,
            time_ms,
        }
        .build()?;
        let part = self.part_of(open, &draft, time_ms, progress).await?;
        if !self.prepare(open, &draft, part).await? {
            return Ok(None);
        }
        let resolved = self.publisher.resolve(open.id).await;
        resolved.map_err(|e| open.undecided(e))?;
        // The head may be a later one by now; this attempt is in when its slot holds its bytes.
        let table = self.cluster.table(open.id).await?;
        if table.head_attempt == Some(open.attempt) {
            return Ok(table.head);
        }
        let version = open.table.next_version();
        let slot = open.log.read_slot(version).await?;
        let is_own = slot.is_some_and(|slot| tidegate_change::Digest::of(&slot) == draft.digest);
        Ok(is_own.then_some(version))
    }

    /// Stages a commit and describes it for `Prepare`.
    pub(crate) async fn part_of(
        &self,
        open: &OpenTry<'_>,
        draft: &Arc<CommitDraft>,
        time_ms: i64,
        progress: Progress,
    ) -> Result<PreparePart> {
        let version = open.table.next_version();
        let bytes = self
            .publisher
            .stage(open.log, open.attempt, version, draft)
            .await?;
        Ok(PreparePart {
            table: open.id.clone(),
            attempt: open.attempt,
            expected: open.table.head,
            commit_digest: draft.digest,
            bytes,
            offsets: progress.offsets,
            watermark: progress.watermark,
            rewind: progress.rewind,
            summary: self.summary_after(open, draft),
            time_ms,
        })
    }

    /// Summarizes the spec that a commit leaves. Without a summary, readers open the log and report what is wrong with it.
    fn summary_after(&self, open: &OpenTry<'_>, draft: &CommitDraft) -> Option<SpecSummary> {
        let written = draft.actions.iter().rev().find_map(|action| match action {
            Action::Domain(domain) if domain.domain == SPEC_DOMAIN => Some(&domain.configuration),
            _ => None,
        });
        let resolved: ResolvedSpec = match (written, open.table.summary) {
            (Some(text), _) => serde_json::from_str(text).ok()?,
            (None, Some(unchanged)) => return Some(unchanged),
            (None, None) => {
                let (head, digest) = open.table.head.zip(open.table.head_digest)?;
                let snapshot = self.cluster.snapshots.cached(open.id, head, digest)?;
                serde_json::from_str(snapshot.domains.get(SPEC_DOMAIN)?).ok()?
            }
        };
        Some(SpecSummary::from_spec(&resolved.spec))
    }

    /// Proposes `Prepare`; false when another commit was first.
    pub(crate) async fn prepare(
        &self,
        open: &OpenTry<'_>,
        draft: &Arc<CommitDraft>,
        part: PreparePart,
    ) -> Result<bool> {
        let version = open.table.next_version();
        let entry = Prepare {
            parts: vec![part],
            proposed_ms: self.cluster.clock.now_ms(),
        };
        Activity::begin_phase("commit", 0);
        self.cluster.snapshots.expect(open.id, version, draft);
        if is_on(Mutant::PublishesFirst) {
            let _ = open.log.create_commit(version, draft.bytes.clone()).await;
        }
        let proposed = self.cluster.propose(Entry::Prepare(entry)).await;
        match proposed.map_err(|e| open.unknown(e))?.outcome {
            Outcome::Prepared(_) => Ok(true),
            Outcome::Refused(
                Refusal::HeadMoved { .. }
                | Refusal::Busy
                | Refusal::PendingExists { .. }
                | Refusal::BatchFinal { .. },
            ) => Ok(false),
            Outcome::Refused(refusal) => Err(refusal.into_error(&open.table.name)),
            _ => Err(Error::internal("a commit was not prepared")),
        }
    }

    /// Closes an attempt that got no version and collects its files; one that is prepared stays.
    pub(crate) async fn give_up(&self, open: &OpenTry<'_>) -> Result<()> {
        if is_on(Mutant::CleansUnknown) {
            self.collector
                .delete_files(open.log, &BTreeSet::from([open.attempt]))
                .await?;
        }
        let entry = Abort {
            table: open.id.clone(),
            attempt: open.attempt,
            evidence: None,
        };
        self.cluster.propose(Entry::Abort(entry)).await?;
        // Files that stay are found again at the next opening.
        if let Err(error) = Box::pin(self.collector.clean_up_after(open)).await {
            tracing::warn!(table = open.table.name, %error, "failed to delete the files of an aborted attempt");
        }
        Ok(())
    }

    /// The time of the next commit, which rises with every version whatever the clock does.
    pub(crate) fn commit_time(&self, table: &TableState) -> i64 {
        let now = self.cluster.clock.now_ms();
        if table.head.is_some() {
            now.max(table.head_time_ms + 1)
        } else {
            now
        }
    }

    /// Readies a table for another try of the same work, where the error says no more than that an answer
    /// was lost, or the epoch; false for any other error, and where the table cannot be readied: then the error
    /// itself is what the caller must hear. The caller holds the table's lock, so that no open attempt of this
    /// coordinator is anybody's work but that of the background.
    pub(crate) async fn may_go_on(&self, id: &TableId, error: &Error) -> bool {
        let readied = self.ready_again(id, error).await;
        readied.unwrap_or_else(|failure| {
            tracing::debug!(%failure, "failed to read a table's state after a lost response");
            false
        })
    }

    async fn ready_again(&self, id: &TableId, error: &Error) -> Result<bool> {
        if !matches!(error.code(), Code::OutcomeUnknown | Code::Fenced) {
            return Ok(false);
        }
        let epoch = self.cluster.epoch().await?;
        let state = self.cluster.state().await?;
        if !state.is_current(&epoch) {
            // Whoever took it for dead closes what it had open.
            self.cluster.forget_epoch(epoch).await;
            return Ok(true);
        }
        if let Some(table) = state.tables.get(id) {
            self.close_leftovers(id, table).await?;
        }
        Ok(true)
    }

    /// Closes what this coordinator has open on a table whose lock it holds: tries that could not be closed
    /// when they ended. Work in the background goes on.
    pub(crate) async fn close_leftovers(&self, id: &TableId, table: &TableState) -> Result<()> {
        let epoch = self.cluster.epoch().await?;
        for (attempt, open) in &table.attempts {
            if open.epoch == epoch && !self.writers.background.knows(*attempt) {
                let entry = Abort {
                    table: id.clone(),
                    attempt: *attempt,
                    evidence: None,
                };
                self.cluster.propose(Entry::Abort(entry)).await?;
            }
        }
        Ok(())
    }

    /// The entry that opens an attempt.
    pub(crate) async fn opening(
        &self,
        id: &TableId,
        kind: CommitKind,
        batches: Vec<BatchKey>,
    ) -> Result<Entry> {
        let epoch = self.cluster.epoch().await?;
        let proposed_ms = self.cluster.clock.now_ms();
        Ok(Entry::OpenAttempt(OpenAttempt {
            table: id.clone(),
            epoch,
            kind,
            batches,
            proposed_ms,
            job: self.writers.context.job(),
            number_min: u64::try_from(proposed_ms).unwrap_or_default(),
        }))
    }

    /// Commits actions that replace the table's progress. Returns None if another commit was first.
    pub(crate) async fn commit_progress(
        &self,
        id: &TableId,
        table: &TableState,
        operation: &'static str,
        actions: Vec<Action>,
        replacement: LogProgress,
    ) -> Result<Option<TableVersion>> {
        let progress = Progress {
            rewind: Some(Box::new(replacement)),
            ..Progress::default()
        };
        let log = self.cluster.log(table)?;
        let attempt = self.open_plain(id, table, CommitKind::Schema).await?;
        let open = OpenTry {
            id,
            table,
            log: &log,
            attempt,
        };
        let commit =
            self.try_with_progress(&open, (CommitKind::Schema, operation), actions, progress);
        match Box::pin(commit).await {
            Ok(Some(version)) => Ok(Some(version)),
            tried => open.ended(tried, self.give_up(&open).await),
        }
    }

    /// Commits actions of kind `Schema`; None when another commit was first.
    pub(crate) async fn commit_schema(
        &self,
        id: &TableId,
        table: &TableState,
        operation: &'static str,
        actions: Vec<Action>,
    ) -> Result<Option<TableVersion>> {
        self.commit_schema_with(id, table, operation, |_| ready(Ok(actions)))
            .await
    }

    /// Like [`Self::commit_schema`], for actions that name files, which `write` creates under the attempt.
    pub(crate) async fn commit_schema_with<F: Future<Output = Result<Vec<Action>>>>(
        &self,
        id: &TableId,
        table: &TableState,
        operation: &'static str,
        write: impl FnOnce(AttemptId) -> F,
    ) -> Result<Option<TableVersion>> {
        let log = self.cluster.log(table)?;
        let attempt = self.open_plain(id, table, CommitKind::Schema).await?;
        let open = OpenTry {
            id,
            table,
            log: &log,
            attempt,
        };
        let tried = match write(self.cluster.attempt_id(attempt)).await {
            Ok(actions) => {
                self.try_plain(&open, (CommitKind::Schema, operation), actions)
                    .await
            }
            Err(error) => Err(error),
        };
        match tried {
            Ok(Some(version)) => Ok(Some(version)),
            tried => open.ended(tried, self.give_up(&open).await),
        }
    }
}

/// The error of a commit that lost every race.
pub(crate) fn contended(table: &str) -> Error {
    let message = format!(
        "table {table}: commit failed after {TRIES_MAX} attempts because of concurrent writes"
    );
    Error::new(Code::CommitConflict, message)
}
