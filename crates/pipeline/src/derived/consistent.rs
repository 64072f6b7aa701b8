//! The versions that one read with the consistency `transaction` or `current` sees.
//!
//! A mirror records the version of each table after a whole transaction, in one Raft entry. So tables agree if their
//! versions come from one state of the cluster. With `current`, that is a state in which the mirror has reached a position
//! that its database gave after the read began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tidegate_change::{Code, Error, ReadConsistency, Result, TableVersion, Warning, WarningCode};
use tidegate_cluster::metadata::State;
use tidegate_engine::Reader;
use tidegate_engine::lineage::Lineage;
use tidegate_engine::runtime::within;
use tidegate_query::Scan;
use tidegate_server::extension::Mirrors;
use tidegate_stream::checkpoint::published;
use tidegate_stream::host::{Host, sleep};
use tidegate_stream::run::Failure;

use super::{Point, mirrored_table};
use crate::saved::parse_head;
use crate::saved::versions::failing;

/// The longest wait, if the caller's own timeout is not shorter.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before all versions are chosen again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How a derived table relates to the transaction of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Alignment {
    /// None of its rows come from a mirror.
    Unrelated,
    Same,
    Other,
}

/// Chooses the versions of one statement or lookup.
#[derive(Debug)]
pub struct ConsistentRead<'a> {
    host: Host,
    /// None in a command that holds the directory, so that no mirror runs.
    mirrors: Option<&'a dyn Mirrors>,
    consistency: ReadConsistency,
    /// In the host's elapsed time.
    deadline: Duration,
    /// The state that each mirror's versions are taken from.
    states: BTreeMap<String, Arc<State>>,
    /// The mirrors that have reached their position.
    caught_up: BTreeSet<String>,
    /// Whether the last error was about a table that may be ready soon.
    may_retry: bool,
    /// Why some tables are not as of the transaction.
    pub warnings: Vec<Warning>,
}

impl<'a> ConsistentRead<'a> {
    /// A read that gives up shortly before the caller's `timeout`, so that its error can name the cause.
    #[must_use]
    pub fn new(
        host: Host,
        mirrors: Option<&'a dyn Mirrors>,
        consistency: ReadConsistency,
        timeout: Option<Duration>,
    ) -> Self {
        let wait = timeout.map_or(WAIT_MAX, |timeout| timeout.mul_f64(0.9).min(WAIT_MAX));
        Self {
            deadline: host.elapsed() + wait,
            host,
            mirrors,
            consistency,
            states: BTreeMap::new(),
            caught_up: BTreeSet::new(),
            may_retry: false,
            warnings: Vec::new(),
        }
    }

    /// The version of a table to read.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` if a stopped mirror would have to advance, `TIMED_OUT` if a running one has not, an error of
    /// its database, or a storage error.
    pub async fn scan(&mut self, reader: &Reader, table: &str) -> Result<Scan> {
        let Some((pipeline, point, reader)) = self.point(table).await? else {
            let scan = reader.scan(table, None).await?;
            if self.alignment(reader, &scan, &mut BTreeMap::new()).await? == Alignment::Other {
                self.warn(format!(
                    "{table} is derived from a mirror at another transaction"
                ));
            }
            return Ok(scan);
        };
        let (version, doubt) = match point {
            Point::Exact(version) => (Some(version), None),
            Point::Partial(version, reason) => (Some(version), Some(reason)),
            Point::Frozen(reason) => (None, Some(reason)),
            Point::Inexact => (
                None,
                Some(format!("table {table} does not follow the database's log")),
            ),
            Point::NotReady(reason) => return Err(self.not_ready(&pipeline, &reason)),
        };
        doubt.into_iter().for_each(|reason| self.warn(reason));
        let Some(version) = version else {
            return reader.scan(table, None).await;
        };
        match reader.recent_scan(table, version).await {
            // An erasure deletes earlier versions at once. The mirror's next point is after it.
            Err(error) if error.code() == Code::Expired => {
                let reason = format!("version {version} of table {table} was deleted");
                Err(self.not_ready(&pipeline, &reason))
            }
            scan => scan,
        }
    }

    /// The error for a table without a usable version. It is retried while the mirror runs.
    fn not_ready(&mut self, pipeline: &str, reason: &str) -> Error {
        if let Err(error) = self.require_running(pipeline, &self.host.sink.local_state(), reason) {
            return error;
        }
        self.may_retry = true;
        timed_out(pipeline, reason)
    }

    /// After an error: whether the caller should choose all its versions again, because a table may be ready now.
    pub async fn retry(&mut self, error: &Error) -> bool {
        if std::mem::take(&mut self.may_retry) {
            if self.host.elapsed() + RETRY_PAUSE > self.deadline {
                return false;
            }
            sleep(RETRY_PAUSE).await;
        } else if error.code() != Code::TableNotFound || !self.await_new_tables().await {
            return false;
        }
        self.states.clear();
        self.warnings.clear();
        true
    }

    /// A current read must see a table that was just created, and any mirror may bring it. So this waits for all mirrors
    /// that are not failing. Returns whether one of them has caught up only now.
    async fn await_new_tables(&mut self) -> bool {
        if self.consistency != ReadConsistency::Current {
            return false;
        }
        let state = self.host.sink.local_state();
        let mut waits = FuturesUnordered::new();
        for (pipeline, record) in &state.pipelines {
            let follows_log = parse_head(&record.checkpoint).is_ok_and(|head| {
                head.error.is_none() && head.completed.is_some_and(|point| point.position.is_some())
            });
            if follows_log && record.failure.is_none() && !self.caught_up.contains(pipeline) {
                waits.push(self.catch_up(pipeline).map(move |state| (pipeline, state)));
            }
        }

        let mut reached = Vec::new();
        while let Some((pipeline, state)) = waits.next().await {
            match state {
                Ok(_) => reached.push(pipeline.clone()),
                // The read fails anyway, unless another mirror has its table.
                Err(error) => tracing::debug!(pipeline, %error, "failed to wait for new tables"),
            }
        }
        drop(waits);
        let has_news = !reached.is_empty();
        self.caught_up.extend(reached);
        has_news
    }

    /// The version for a read of only this table, and the warnings about it.
    ///
    /// # Errors
    /// As [`Self::scan`].
    pub async fn scan_alone(mut self, table: &str) -> Result<(Scan, Vec<Warning>)> {
        loop {
            let reader = self.host.sink.tables().current_reader().await?;
            match Box::pin(self.scan(&reader, table)).await {
                Err(error) if Box::pin(self.retry(&error)).await => {}
                scan => return Ok((scan?, self.warnings)),
            }
        }
    }

    fn warn(&mut self, reason: String) {
        let message = format!("the rows are not as of one source transaction: {reason}");
        self.warnings
            .push(Warning::new(WarningCode::ReadInexact, message));
    }

    /// A mirrored table's pipeline and point, and a reader of the state that they come from.
    ///
    /// The caller has opened a current reader, so this node's state has everything that was acknowledged before the read.
    async fn point(&mut self, table: &str) -> Result<Option<(String, Point, Reader)>> {
        let mut state = self.host.sink.local_state();
        let Some(mirrored) = mirrored_table(&state, table)? else {
            return Ok(None);
        };
        let pipeline = mirrored.pipeline;
        let follows_log = !matches!(mirrored.point, Point::Inexact | Point::Frozen(_));
        if self.consistency == ReadConsistency::Current
            && follows_log
            && !self.caught_up.contains(&pipeline)
        {
            state = Box::pin(self.catch_up(&pipeline)).await?;
            self.caught_up.insert(pipeline.clone());
            self.states.remove(&pipeline);
        }

        let state = Arc::clone(self.states.entry(pipeline.clone()).or_insert(state));
        let point = match mirrored_table(&state, table)?.filter(|own| own.pipeline == pipeline) {
            Some(mirrored) => mirrored.point,
            None => Point::NotReady(format!("table {table} is new")),
        };
        Ok(Some((
            pipeline,
            point,
            self.host.sink.tables().reader_at(state),
        )))
    }

    /// Waits until a mirror has every transaction that committed before this call.
    async fn catch_up(&self, pipeline: &str) -> Result<Arc<State>> {
        const NEED: &str = "it must read the latest transactions";
        self.require_running(pipeline, &self.host.sink.local_state(), NEED)?;
        let mirrors = self
            .mirrors
            .ok_or_else(|| stopped(pipeline, "is not running", NEED))?;
        let left = self.deadline.saturating_sub(self.host.elapsed());
        let position = within(left, mirrors.source_position(pipeline)).await;
        let position =
            position.ok_or_else(|| timed_out(pipeline, "its database did not answer"))??;

        loop {
            let state = self.host.sink.local_state();
            self.require_running(pipeline, &state, NEED)?;
            let Some(reason) = shortfall(&state, pipeline, position)? else {
                return Ok(state);
            };
            if self.host.elapsed() >= self.deadline {
                return Err(timed_out(pipeline, &reason));
            }
            self.host.sink.tables().end_paced_wait(pipeline).await?;
            sleep(POLL_INTERVAL).await;
        }
    }

    fn require_running(&self, pipeline: &str, state: &State, need: &str) -> Result<()> {
        let record = state.pipelines.get(pipeline);
        if record.is_some_and(|record| record.is_paused) {
            return Err(stopped(pipeline, "is paused", need));
        }
        let is_running = match self.host.is_embedded {
            true => published::is_running(self.host.sink.tables().directory(), pipeline)?,
            false => record.is_some_and(|record| record.definition.is_some()),
        };
        is_running
            .then_some(())
            .ok_or_else(|| stopped(pipeline, "is not running", need))
    }

    /// Compares what a view or the target of a flow has read with the versions of this read. `known` is by table id.
    fn alignment<'b>(
        &'b mut self,
        reader: &'b Reader,
        scan: &'b Scan,
        known: &'b mut BTreeMap<String, Alignment>,
    ) -> BoxFuture<'b, Result<Alignment>> {
        Box::pin(async move {
            // A table that a statement has filled is not expected to follow its inputs.
            let has_flow = !tidegate_engine::views::pipelines_of(&scan.snapshot).is_empty();
            let lineage =
                Lineage::of(&scan.snapshot)?.filter(|own| own.refresh.is_some() || has_flow);
            let (id, Some(lineage)) = (&scan.snapshot.metadata.id, lineage) else {
                return Ok(Alignment::Unrelated);
            };
            if let Some(alignment) = known.get(id) {
                return Ok(*alignment);
            }
            // This also ends a cycle.
            known.insert(id.clone(), Alignment::Unrelated);

            let mut worst = Alignment::Unrelated;
            for input in lineage.inputs.iter().filter(|input| !input.is_fixed) {
                let Ok((input_id, _)) = reader.identify(&input.name) else {
                    continue;
                };
                let (mut alignment, version) = match self.point(&input.name).await? {
                    Some((_, Point::Exact(version), _)) => (Alignment::Same, version),
                    Some(_) => (Alignment::Other, TableVersion::default()),
                    None => {
                        let upstream = reader.scan(&input.name, None).await?;
                        (
                            self.alignment(reader, &upstream, known).await?,
                            upstream.snapshot.version,
                        )
                    }
                };
                if alignment == Alignment::Same {
                    let read = TableVersion(input.version);
                    let change =
                        reader.first_change_ms(&input.name, read.min(version), read.max(version));
                    if input_id.0 != input.id || change.await?.is_some() {
                        alignment = Alignment::Other;
                    }
                }
                worst = worst.max(alignment);
            }
            known.insert(id.clone(), worst);
            Ok(worst)
        })
    }
}

/// Why a mirror's recorded versions are before a position; None once they are not.
fn shortfall(state: &State, pipeline: &str, position: i64) -> Result<Option<String>> {
    let Some(record) = state.pipelines.get(pipeline) else {
        return Ok(Some("it was dropped".to_owned()));
    };
    let head = parse_head(&record.checkpoint)?;
    // After an error, the recorded position may belong to a log that the database no longer has.
    if let Some(error) = &head.error {
        return Ok(Some(failing(error)));
    }
    let reached = head.completed.and_then(|completed| completed.position);
    if reached.is_some_and(|(reached, _)| reached >= position) {
        return Ok(None);
    }
    let failure = record
        .failure
        .as_deref()
        .map(|own| failing(&Failure::from(own)));
    let reason = failure.or(head.obstacle);
    Ok(Some(reason.unwrap_or_else(|| {
        "it has not read the log that far".to_owned()
    })))
}

fn timed_out(pipeline: &str, reason: &str) -> Error {
    let message = format!(
        "pipeline {pipeline}: timed out waiting for a consistent version, because {reason}"
    );
    Error::new(Code::TimedOut, message)
        .with_hint(format!("check `tidegate pipeline status {pipeline}`"))
}

/// Clients do not retry this code.
fn stopped(pipeline: &str, state: &str, need: &str) -> Error {
    Error::new(
        Code::SourceNotReady,
        format!("pipeline {pipeline}: {state}, but {need}"),
    )
    .with_hint("start the mirror, or read with a weaker consistency")
}
