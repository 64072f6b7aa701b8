//! What the consistencies `transaction` and `current` add to a read.
//!
//! Every read opens the latest versions, and `torn_reads` checks that those of one mirror agree. These consistencies first
//! wait for each table that is failing or being copied, and warn of each table that does not follow the log. `current` also
//! waits until the mirror has reached a position that its database gave after the read began.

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

use super::{MirroredTable, Point, mirrored_table};
use crate::saved::parse_head;
use crate::saved::versions::failing;

/// The longest wait, if the caller's own timeout is not shorter.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before a table that was not ready is checked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How a derived table relates to the transaction of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Alignment {
    /// None of its rows come from a mirror.
    Unrelated,
    Same,
    Other,
}

/// Opens the tables of one statement or lookup when they are ready.
#[derive(Debug)]
pub struct ConsistentRead<'a> {
    host: Host,
    /// None in a command that holds the directory, so that no mirror runs.
    mirrors: Option<&'a dyn Mirrors>,
    consistency: ReadConsistency,
    /// In the host's elapsed time.
    deadline: Duration,
    /// The mirrors that have reached their position.
    caught_up: BTreeSet<String>,
    /// Whether it has opened a table that follows a log.
    reads_mirror: bool,
    /// The tables that it has opened and that no mirror writes. Some may be derived from a mirror.
    unmirrored: BTreeMap<String, Scan>,
    /// Why some tables are not as of the transaction.
    warnings: Vec<Warning>,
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
            caught_up: BTreeSet::new(),
            reads_mirror: false,
            unmirrored: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Opens the latest version of a table, once that shows a source transaction.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` if a stopped mirror would have to advance, `TIMED_OUT` if a running one has not, an error of
    /// its database, or a storage error.
    pub async fn scan(&mut self, reader: &Reader, table: &str) -> Result<Scan> {
        loop {
            let Some((mirrored, state)) = self.mirrored(table).await? else {
                let scan = reader.scan(table, None).await?;
                self.unmirrored.insert(table.to_owned(), scan.clone());
                return Ok(scan);
            };
            let reason = match (mirrored.point, mirrored.inexactness) {
                (Point::Frozen(reason), _) => {
                    self.warn(reason);
                    return reader.scan(table, None).await;
                }
                (Point::Inexact, _) => {
                    self.warn(format!("table {table} does not follow the database's log"));
                    return reader.scan(table, None).await;
                }
                (Point::NotReady(reason), _) => reason,
                (_, Some(reason)) => format!("table {table} {reason}"),
                (point, None) => {
                    if let Point::Partial(_, reason) = point {
                        self.warn(reason);
                    }
                    self.reads_mirror = true;
                    // The lake may have a later version, of which the checkpoint in this state says nothing.
                    let reader = self.host.sink.tables().reader_at(state);
                    return reader
                        .acknowledged_scan(table, TableVersion::default())
                        .await;
                }
            };

            self.require_running(&mirrored.pipeline, &state, &reason)?;
            if self.host.elapsed() + RETRY_PAUSE > self.deadline {
                return Err(timed_out(&mirrored.pipeline, &reason));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// After an error: whether the caller should open its tables again, because a missing one may exist now.
    ///
    /// A current read must see a table that was just created, and any mirror may bring it. So this waits for all mirrors
    /// that are not failing.
    pub async fn retry(&mut self, error: &Error) -> bool {
        if self.consistency != ReadConsistency::Current || error.code() != Code::TableNotFound {
            return false;
        }
        let state = self.host.sink.local_state();
        let mut waits = FuturesUnordered::new();
        for (pipeline, record) in &state.pipelines {
            let follows_log = parse_head(&record.checkpoint).is_ok_and(|head| {
                head.error.is_none() && head.completed.is_some_and(|point| point.position.is_some())
            });
            if follows_log && record.failure.is_none() && !self.caught_up.contains(pipeline) {
                waits.push(
                    self.catch_up(pipeline)
                        .map(move |outcome| (pipeline, outcome)),
                );
            }
        }

        let mut reached = Vec::new();
        while let Some((pipeline, outcome)) = waits.next().await {
            match outcome {
                Ok(()) => reached.push(pipeline.clone()),
                // The read fails anyway, unless another mirror has its table.
                Err(error) => tracing::debug!(pipeline, %error, "failed to wait for new tables"),
            }
        }
        drop(waits);
        let has_news = !reached.is_empty();
        self.caught_up.extend(reached);
        self.unmirrored.clear();
        self.warnings.clear();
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
                scan => return Ok((scan?, Box::pin(self.into_warnings(&reader)).await?)),
            }
        }
    }

    /// Returns why some tables are not as of the transaction. The caller must have chosen all its versions.
    ///
    /// # Errors
    /// As [`Self::scan`], for the inputs of a view.
    pub async fn into_warnings(mut self, reader: &Reader) -> Result<Vec<Warning>> {
        let mut known = BTreeMap::new();
        for (table, scan) in std::mem::take(&mut self.unmirrored) {
            if self.alignment(reader, &scan, &mut known).await? == Alignment::Other {
                self.warn(format!(
                    "{table} is derived from a mirror at another transaction"
                ));
            }
        }
        Ok(self.warnings)
    }

    fn warn(&mut self, reason: String) {
        let message = format!("the rows are not as of one source transaction: {reason}");
        self.warnings
            .push(Warning::new(WarningCode::ReadInexact, message));
    }

    /// Finds a mirrored table in this node's state. A current read first waits for the table's mirror.
    ///
    /// The caller has opened a current reader, so that state has everything that was acknowledged before the read.
    async fn mirrored(&mut self, table: &str) -> Result<Option<(MirroredTable, Arc<State>)>> {
        loop {
            let state = self.host.sink.local_state();
            let Some(mirrored) = mirrored_table(&state, table)? else {
                return Ok(None);
            };
            let follows_log = !matches!(mirrored.point, Point::Inexact | Point::Frozen(_));
            let must_wait = self.consistency == ReadConsistency::Current && follows_log;
            if !must_wait || self.caught_up.contains(&mirrored.pipeline) {
                return Ok(Some((mirrored, state)));
            }
            Box::pin(self.catch_up(&mirrored.pipeline)).await?;
            self.caught_up.insert(mirrored.pipeline);
        }
    }

    /// Waits until a mirror has every transaction that committed before this call.
    async fn catch_up(&self, pipeline: &str) -> Result<()> {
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
                return Ok(());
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
                let (mut alignment, version) = match self.mirrored(&input.name).await? {
                    Some((
                        MirroredTable {
                            point: Point::Exact(recorded),
                            ..
                        },
                        state,
                    )) => {
                        // Views follow the recorded versions, but must also agree with any mirrored table of this read.
                        let latest = state
                            .table_named(&input.name)
                            .and_then(|(_, table)| table.head);
                        (
                            Alignment::Same,
                            latest.filter(|_| self.reads_mirror).unwrap_or(recorded),
                        )
                    }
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
