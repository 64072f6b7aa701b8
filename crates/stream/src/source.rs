//! The interface of a source.

use std::collections::BTreeMap;
use std::future::ready;

use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_rpc::v1;

use crate::checkpoint::{Checkpoint, Lag, Progress, RetainedLog};
use crate::host::Host;
pub use crate::listing::{Listing, Omission};
use crate::run::Failure;
use crate::session::Session;
use crate::spec::{Section, StreamSpec, Unspecified};

/// Removes what a pipeline has created at its source. It runs after the pipeline was dropped.
pub type Cleanup = BoxFuture<'static, Result<()>>;

/// Where the changes of a pipeline come from. The type that implements it holds the source's settings.
pub trait Source: Section {
    /// What this kind of source keeps in a new checkpoint, if anything.
    fn progress() -> Option<Box<dyn Progress>>
    where
        Self: Sized;

    /// Commits batches until the run is stopped or, in a single run, has caught up.
    ///
    /// The source owns the session meanwhile, so that it can wrap it in a type of its own, and returns it for a retry.
    fn run(&self, session: Session) -> BoxFuture<'_, (Session, Result<()>)>;

    /// Lists the source's tables, without writing anything.
    fn discover<'a>(
        &'a self,
        host: &'a Host,
        spec: &'a StreamSpec,
    ) -> BoxFuture<'a, Result<Inventory>>;

    /// As [`Self::discover`], but a source with many records may read only its latest ones.
    fn sample<'a>(
        &'a self,
        host: &'a Host,
        spec: &'a StreamSpec,
    ) -> BoxFuture<'a, Result<Inventory>> {
        self.discover(host, spec)
    }

    /// Checks that this process can reach the source and log in. A source whose [`Self::discover`] is costly does less.
    fn reach<'a>(&'a self, host: &'a Host, spec: &'a StreamSpec) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.discover(host, spec).await.map(drop) })
    }

    /// Measures the lag of a paused pipeline, without reading any records.
    ///
    /// It sets each table's lag in the session, which is read-only. `updated` is the checkpoint that will be saved, and
    /// receives any other progress that the measurement changes.
    fn measure<'a>(
        &'a self,
        session: &'a mut Session,
        updated: &'a mut Checkpoint,
    ) -> BoxFuture<'a, Result<()>>;

    /// Moves the positions of tables, and returns the moves. `by` names the client.
    fn seek<'a>(
        &'a self,
        _session: &'a mut Session,
        request: &'a v1::SeekPipelineRequest,
        _by: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<v1::PipelineMove>>> {
        let name = &request.name;
        let message = format!("pipeline {name}: only a Kafka source has positions to move");
        Box::pin(ready(Err(Error::new(Code::Unsupported, message))))
    }

    /// The end of the source's log; none if it has no log with one position. `head` is a checkpoint without parts.
    fn log_end<'a>(&'a self, _head: &'a Checkpoint) -> BoxFuture<'a, Result<Option<i64>>> {
        Box::pin(ready(Ok(None)))
    }

    /// Asks the source's server what it retains for the pipeline; none if it retains nothing.
    fn retained_log<'a>(
        &'a self,
        _head: &'a Checkpoint,
    ) -> BoxFuture<'a, Result<Option<RetainedLog>>> {
        Box::pin(ready(Ok(None)))
    }

    /// Prepares to drop a pipeline, and fails if it must not be dropped yet, unless the user forces it.
    ///
    /// Every kind is asked, because the pipeline's file may be lost, or may name another source by now.
    fn release<'a>(
        _host: &'a Host,
        _name: &'a str,
        _head: &'a Checkpoint,
        _spec: Option<&'a StreamSpec>,
        _force: bool,
    ) -> BoxFuture<'a, Result<Option<Cleanup>>>
    where
        Self: Sized,
    {
        Box::pin(ready(Ok(None)))
    }
}

impl Source for Unspecified {
    fn progress() -> Option<Box<dyn Progress>> {
        None
    }

    fn run(&self, session: Session) -> BoxFuture<'_, (Session, Result<()>)> {
        Box::pin(ready((session, Err(Self::error()))))
    }

    fn discover<'a>(&'a self, _: &'a Host, _: &'a StreamSpec) -> BoxFuture<'a, Result<Inventory>> {
        Box::pin(ready(Err(Self::error())))
    }

    fn measure<'a>(
        &'a self,
        _: &'a mut Session,
        _: &'a mut Checkpoint,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(ready(Err(Self::error())))
    }
}

/// Replaces the saved lag of a paused pipeline by a measured one.
pub fn update_lag(known: &mut Lag, mut measured: Lag, now_ms: i64) {
    if measured.pending > 0 {
        // Without reading a record, its age is known only from when it was first seen.
        let earlier = known.since_ms.filter(|_| known.pending > 0);
        measured.since_ms = measured.since_ms.or(earlier).or(Some(now_ms));
    }
    *known = measured;
}

/// What a source has, for `discover` and the plan of `validate`.
#[derive(Debug, Default)]
pub struct Inventory {
    /// Key columns and number of records by source table. The empty name counts invalid records.
    pub tables: BTreeMap<String, (Vec<String>, Option<u64>)>,
    /// The selected tables of a database that cannot be followed.
    pub omitted: BTreeMap<String, Omission>,
    /// Why a source would be copied, by the member name of its target and itself.
    pub copies: BTreeMap<String, &'static str>,
    /// Why such a copy could not create or take over its target, by the same name.
    pub refusals: BTreeMap<String, Failure>,
}

impl Inventory {
    pub fn add(&mut self, source: &str, keys: Vec<String>, records: Option<u64>) {
        if tidegate_decode::routing::altered_table(source).is_some() {
            return;
        }
        let (known, count) = self.tables.entry(source.to_owned()).or_default();
        if known.is_empty() {
            *known = keys;
        }
        *count = records.map(|records| records + count.unwrap_or(0));
    }
}
