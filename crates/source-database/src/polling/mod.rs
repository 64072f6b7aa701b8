//! Tables and views that are read with `SELECT` alone, as a database without a log for the driver of a mirror.
//!
//! - `catalog` describes them, `clock` stands in for the log, and `copy` reads all their rows.
//! - `poll` reads the changed rows and counts all, and `watermark` decides where that starts.
//! - `tracked` is the progress of a table, and `pool` has the connections of all reads.
//! - `privacy` finds hidden columns and erased sources under other names.

mod catalog;
mod clock;
mod copy;
mod poll;
mod pool;
mod privacy;
mod tracked;
mod watermark;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_capture::mirror::Connector;
use tidegate_capture::{Address, Layout, Lsn};
use tidegate_change::{Error, Result};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::spec::{PollSpec, StreamSpec, Target};

use self::catalog::Table;
use self::pool::Pool;
use self::watermark::Column;
use crate::mirrors::MirrorSession;
use crate::progress::polled::Polled;
use crate::progress::polled_mirror::{Capture, Tracked};
use crate::rows::{Clock, Evaluator, GeneratedPolicy, Reader, Relation, Transform, filter_types};

pub(crate) struct Polling {
    host: Host,
    once: bool,
    /// For the catalog and the clock.
    reader: Reader,
    pool: Arc<Pool>,
    evaluator: Evaluator,
    clock: Clock,
    clock_read: Duration,
    /// The database's time, except that it never falls.
    position: Lsn,
    /// The targets whose sources cannot be polled, from a reading of the catalog until it is routed.
    rejected: BTreeMap<String, Error>,
    /// The targets whose sources can change without a sign in their descriptions. Each commit of one reads the catalog.
    always_checked: BTreeSet<String>,
    /// The targets whose unreadable views this run has reported.
    reported_views: BTreeSet<String>,
    /// When the distinct values of hidden columns are counted again.
    distinct_count_due: Duration,
    /// The names of all tables when the erased sources were last looked up.
    traced_names: BTreeSet<String>,
    /// For temporary files.
    directory: PathBuf,
}

impl Connector for Polling {
    type Target = MirrorSession;
    type Address = Address;
    type Log = ();
    type Tracking = Tracked;
    type Table = Table;

    const HAS_LOG: bool = false;

    fn feeds(session: &MirrorSession, table: &str) -> bool {
        session
            .target(table)
            .is_some_and(|target| target.poll.is_some())
    }

    fn capture(session: &MirrorSession) -> &Capture {
        &session.polled
    }

    fn capture_mut(session: &mut MirrorSession) -> &mut Capture {
        &mut session.polled
    }

    fn open<'a>(
        session: &'a mut MirrorSession,
        address: Address,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let mut reader = session.options.stop.guard(Reader::open(&address)).await?;
            let clock = reader.clock().await?;
            session.polled = tracked::restore(session, Lsn(clock.now));
            Ok(Self {
                host: session.host.clone(),
                once: session.options.once,
                reader,
                evaluator: session.evaluator.clone(),
                pool: Arc::new(Pool::new(address)),
                clock,
                clock_read: session.host.elapsed(),
                position: Lsn(clock.now),
                rejected: BTreeMap::new(),
                always_checked: BTreeSet::new(),
                reported_views: BTreeSet::new(),
                distinct_count_due: Duration::ZERO,
                traced_names: BTreeSet::new(),
                directory: directory.to_owned(),
            })
        })
    }

    fn close(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.reader.close().await;
            while let Some(reader) = self.pool.take_idle() {
                reader.close().await;
            }
            Ok(())
        })
    }

    fn is_usable(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.reader.last_row("SELECT 1").await.is_ok() })
    }
}

/// The source of a polled table, as of the last reading of the catalog.
#[derive(Debug)]
pub(crate) struct Source {
    relation: Relation,
    target: Target,
    poll: PollSpec,
    column: Option<Column>,
    transform: Option<Transform>,
    /// Identifies the columns and the settings that decide the table's rows.
    fingerprint: u64,
}

impl Source {
    /// Checks the target's settings against the relation.
    pub(crate) async fn new(
        host: &Host,
        spec: &StreamSpec,
        checkpoint: &Checkpoint,
        target: &Target,
        mut relation: Relation,
    ) -> Result<Self> {
        if relation.has_generated_columns() {
            let policy = Box::pin(GeneratedPolicy::read(host, spec, checkpoint, target)).await?;
            relation.choose_generated(|table| policy.apply(table));
        }
        if target.filter.is_some() {
            relation.set_filter(filter_types(
                target,
                &relation.layout,
                relation.dialect(),
                relation.source_types(),
            ));
        }
        let (poll, layout) = (target.poll.clone().unwrap_or_default(), &relation.layout);
        let transform = Transform::of(host, spec, target, layout).await?;
        let output = transform.iter().flat_map(|own| &own.output.fields);
        let columns = layout.fields.iter().chain(output);
        let columns = columns.map(|own| {
            Ok((
                own.name(),
                tidegate_change::types::type_name(own.data_type())?,
            ))
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let parts = serde_json::json!([
            layout.source,
            columns,
            layout.keys(),
            relation.has_ranges,
            poll.column,
            target.selection()
        ]);
        let parts = match &layout.filter {
            Some(types) => serde_json::json!([parts, types]),
            None => parts,
        };
        Ok(Self {
            fingerprint: xxhash_rust::xxh3::xxh3_64(parts.to_string().as_bytes()),
            column: Column::of(&relation, &poll)?,
            relation,
            target: target.clone(),
            poll,
            transform,
        })
    }

    /// Why a run would read all rows into a table with this progress.
    pub(crate) fn copy_reason(&self, progress: Option<&Polled>) -> Option<&'static str> {
        match progress {
            None => Some("the table does not follow it yet"),
            Some(polled) if polled.position.is_none() => Some("its copy has not finished"),
            Some(polled) => (polled.fingerprint != self.fingerprint).then_some(catalog::CHANGED),
        }
    }

    pub(crate) fn source_layout(&self) -> &Layout {
        &self.relation.layout
    }

    /// The columns of the events that the table receives.
    pub(crate) fn layout(&self) -> &Layout {
        self.transform
            .as_ref()
            .map_or(&self.relation.layout, |own| &own.output)
    }
}
