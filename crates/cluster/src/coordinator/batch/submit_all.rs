//! Batches of several tables, decided by one entry of the metadata log.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tidegate_change::{BatchResult, Code, Error, Result};

use super::execution::{Executed, ReadyBatch};
use super::submit::{Submitted, Try};
use crate::coordinator::writers::writer::{MemoryShare, Stake, Writer};
use crate::coordinator::{BatchRequest, Coordinator};
use crate::metadata::{CommitBytes, Entry, Outcome, Prepare};

/// Tables that are executed concurrently. They share the memory of one batch.
const CONCURRENT_EXECUTIONS: usize = 4;
/// Commits that are published concurrently.
const CONCURRENT_COMMITS: usize = 16;
/// Bytes of commits that one entry holds inline; further commits are staged in files.
const INLINE_BYTES_MAX: usize = 1 << 20;

impl Coordinator {
    /// Applies one batch to each of several tables and returns the results in the order of the requests.
    ///
    /// One `Prepare` decides all batches that executed: after it, all are published even if this node dies.
    /// A table that fails is left out and gets the error that [`Self::submit`] would return. Tables that lose
    /// a race with another writer are executed again and decided by a later entry.
    pub fn submit_all<'a>(
        &'a self,
        requests: &'a [BatchRequest],
    ) -> BoxFuture<'a, Vec<Result<BatchResult>>> {
        self.submit_all_within(requests, &self.cluster.options.limits.memory_bytes)
    }

    /// Like [`Self::submit_all`], with a share of memory other than the configured one.
    pub fn submit_all_within<'a>(
        &'a self,
        requests: &'a [BatchRequest],
        memory: &'a dyn MemoryShare,
    ) -> BoxFuture<'a, Vec<Result<BatchResult>>> {
        Box::pin(async move {
            let mut results = BTreeMap::new();
            let mut tables = BTreeMap::new();
            let arrival = self
                .writers
                .arrival(requests.first().and_then(|request| request.arrival));
            for (position, request) in requests.iter().enumerate() {
                match self.accept(request, arrival, memory).await {
                    Ok(batch) if tables.contains_key(&batch.id) => {
                        let message =
                            format!("table {}: appears twice in one commit", request.table);
                        results.insert(position, Err(Error::new(Code::InvalidArgument, message)));
                    }
                    Ok(batch) => {
                        tables.insert(batch.id.clone(), (position, batch));
                    }
                    Err(error) => {
                        results.insert(position, Err(error));
                    }
                }
            }
            let mut writer = Writer::new(&self.writers, memory);
            let mut waiting = Vec::new();
            for (id, (position, batch)) in tables {
                writer.add_table(&id);
                waiting.push((position, batch));
            }
            while !waiting.is_empty() {
                let tries = self.try_in_turn(&mut writer, &mut waiting).boxed().await;
                for ((position, mut batch), tried) in
                    std::mem::take(&mut waiting).into_iter().zip(tries)
                {
                    match self.conclude(&mut batch, tried).await {
                        Some(result) => {
                            results.insert(position, result);
                        }
                        None => waiting.push((position, batch)),
                    }
                }
            }
            writer.finish().await;
            results.into_values().collect()
        })
    }

    /// Waits until all tables may be written, and then tries every batch once.
    async fn try_in_turn(
        &self,
        writer: &mut Writer<'_>,
        waiting: &mut [(usize, Submitted<'_>)],
    ) -> Vec<Result<Try>> {
        let tables: BTreeSet<_> = waiting.iter().map(|(_, batch)| batch.id.clone()).collect();
        let stake = waiting.iter().map(|(_, batch)| batch.stake()).max();
        let blocked = waiting
            .iter_mut()
            .filter_map(|(_, batch)| batch.blocked.take());
        let blocked: Vec<_> = blocked.collect();
        let begun = async {
            for place in &blocked {
                writer.wait_for_jobs(place).await?;
            }
            writer
                .begin_try(&tables, stake.unwrap_or(Stake::None))
                .await
        };
        if let Err(error) = begun.await {
            return waiting.iter().map(|_| Err(error.duplicate())).collect();
        }
        let concurrency = waiting.len().clamp(1, CONCURRENT_EXECUTIONS) as u64;
        let now_ns = self.cluster.clock.monotonic_ns();
        for (_, batch) in waiting.iter_mut() {
            batch.start_try(concurrency, now_ns);
        }
        let batches = waiting.iter().map(|(_, batch)| batch).collect();
        self.try_all(batches).boxed().await
    }

    /// One try of every batch.
    async fn try_all(&self, batches: Vec<&Submitted<'_>>) -> Vec<Result<Try>> {
        let executions: Vec<_> = batches
            .iter()
            .map(|batch| self.begin_try(batch, None).boxed())
            .collect();
        let mut executed: Vec<_> = stream::iter(executions)
            .buffered(CONCURRENT_EXECUTIONS)
            .collect()
            .await;
        // If one table waits for a job, all do, so that they still commit together.
        let must_wait = executed.iter().any(|executed| {
            matches!(
                executed,
                Ok(Executed::Ended(Try::Blocked(_) | Try::NeedsTable))
            )
        });
        let mut failures = BTreeMap::new();
        let mut ready = BTreeMap::new();
        let mut inline_bytes = 0;
        for (position, (executed, batch)) in executed.iter_mut().zip(&batches).enumerate() {
            if let Ok(Executed::Ready(commit)) = executed
                && !must_wait
            {
                match self
                    .fit(commit, &mut inline_bytes)
                    .await
                    .and_then(|()| batch.request.cancellation.check())
                {
                    Ok(()) => {
                        ready.insert(position, &**commit);
                    }
                    Err(error) => {
                        failures.insert(position, error);
                    }
                }
            }
        }
        let seen_ns = self.cluster.clock.monotonic_ns();
        failures.append(&mut self.prepare_all(ready).await);
        let mut commits = Vec::new();
        for (position, (executed, batch)) in executed.into_iter().zip(batches).enumerate() {
            let prepared = failures.remove(&position).map_or(Ok(!must_wait), Err);
            let commit = async move {
                match executed? {
                    Executed::Ready(ready) => self.end_try(batch, &ready, prepared, seen_ns).await,
                    Executed::Ended(tried) => Ok(tried),
                }
            };
            commits.push(commit.boxed());
        }
        stream::iter(commits)
            .buffered(CONCURRENT_COMMITS)
            .collect()
            .await
    }

    /// Moves a commit from the entry to a staged file if the entry is full.
    async fn fit(&self, ready: &mut ReadyBatch, inline_bytes: &mut usize) -> Result<()> {
        let open = ready.open();
        let version = open.table.next_version();
        self.cluster
            .snapshots
            .expect(open.id, version, &ready.draft);
        if let CommitBytes::Inline(text) = &ready.part.bytes {
            *inline_bytes += text.len();
            if *inline_bytes > INLINE_BYTES_MAX {
                ready.part.bytes = self
                    .publisher
                    .stage_file(open.log, open.attempt, version, &ready.draft)
                    .await?;
            }
        }
        Ok(())
    }

    /// Prepares as many commits as possible in one entry, and returns the errors of the others.
    async fn prepare_all(&self, mut ready: BTreeMap<usize, &ReadyBatch>) -> BTreeMap<usize, Error> {
        let mut failures = BTreeMap::new();
        while !ready.is_empty() {
            let proposed_ms = self.cluster.clock.now_ms();
            let parts = ready.values().map(|ready| ready.part.clone()).collect();
            let state = match self
                .cluster
                .propose(Entry::Prepare(Prepare { parts, proposed_ms }))
                .await
            {
                Ok(applied) if matches!(applied.outcome, Outcome::Prepared(_)) => break,
                // The refusal does not name its table, so each part is checked against the state.
                Ok(_) => self.cluster.state().await,
                Err(error) => Err(error),
            };
            let count = ready.len();
            ready.retain(|position, ready| {
                let open = ready.open();
                let checked = match &state {
                    Ok(state) => ready
                        .part
                        .check(state, proposed_ms)
                        .map_err(|refusal| refusal.into_error(&open.table.name)),
                    Err(error) => Err(open.unknown(error.duplicate())),
                };
                let Err(error) = checked else { return true };
                failures.insert(*position, error);
                false
            });
            if ready.len() == count {
                let conflict =
                    || Error::new(Code::CommitConflict, "a concurrent commit was in progress");
                failures.extend(ready.keys().map(|position| (*position, conflict())));
                break;
            }
        }
        failures
    }
}
