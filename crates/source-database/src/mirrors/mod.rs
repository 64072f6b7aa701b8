//! A pipeline's session as the target of a mirror.
//!
//! - `status`, `checkpoint`, `routing` and `tables` each implement one role of the target.
//! - `merged` keeps several source tables in one target, and `commit` makes one batch of them.
//! - `origins` keeps a new mirror from replacing the rows of another database, and `parking` keeps the changes of a
//!   stopped table.
//! - `privacy` keeps hidden values and erased rows out of a table.
//! - `text_comparisons` marks the columns that the database does not compare as plain text.
//! - `numbers` chooses the types of decimals, and `unrepresentable` keeps values from becoming NULL.
//! - `entering` reads the values that the log lacks of a row that enters a filter, and `filters` warns of inexact ones.

mod checkpoint;
mod commit;
mod entering;
mod filters;
mod merged;
mod numbers;
mod origins;
mod parking;
mod privacy;
mod routing;
mod status;
mod tables;
mod text_comparisons;
mod unrepresentable;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tempfile::TempDir;
use tidegate_capture::StagingMemory;
use tidegate_capture::mirror::{MirrorName, Options, Target};
use tidegate_change::{Error, Result};
use tidegate_privacy::identity::{Followed, GeneratedInputs};
use tidegate_stream::session::Session;

use self::merged::Members;
pub(crate) use self::origins::RunOrigin;
use crate::privacy::Findings;
use crate::progress::{HasDatabase, HasDatabaseTable, polled_mirror};
use crate::rows::Evaluator;
use crate::spec::DatabaseSettings;
use crate::verify::Schedule;

/// A session, with what a mirror keeps only while it runs.
pub(crate) struct MirrorSession {
    pub(crate) session: Session,
    /// The sources of each table that merges several.
    merged: BTreeMap<String, Members>,
    /// The mirrors of the polled tables.
    pub(crate) polled: polled_mirror::Capture,
    /// False while all tables are polled, and the pipeline has no position in the log.
    pub(crate) needs_log: bool,
    /// By source table that has generated columns.
    generated: BTreeMap<String, GeneratedInputs>,
    pub(crate) evaluator: Evaluator,
    pub(crate) verifications: Option<Schedule>,
    /// The latest reviews of the logged and of the polled sources.
    findings: [Findings; 2],
    /// By table: what it was to hide when its latest copy began.
    prepared: BTreeMap<String, Followed>,
    pub(crate) origin: RunOrigin,
    /// The tables that may have parked changes.
    parked: BTreeSet<String>,
    /// Identifies a PostgreSQL database, once it was asked.
    database_id: Option<u32>,
    rename_history: privacy::RenameHistory,
    marks: text_comparisons::ColumnMarks,
    linked_columns: numbers::LinkedColumns,
}

impl Deref for MirrorSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl DerefMut for MirrorSession {
    fn deref_mut(&mut self) -> &mut Session {
        &mut self.session
    }
}

impl MirrorSession {
    /// Whether a table needs the log, although only the polls have started.
    fn awaits_log(&self) -> bool {
        let database = self.checkpoint.database();
        self.needs_log
            && database
                .postgres
                .position
                .or(database.mysql.position)
                .is_none()
    }

    pub(crate) fn new(session: Session) -> Self {
        Self {
            generated: BTreeMap::new(),
            evaluator: Evaluator::new(&session.spec),
            origin: RunOrigin::default(),
            parked: BTreeSet::new(),
            session,
            merged: BTreeMap::new(),
            polled: polled_mirror::Capture::default(),
            needs_log: true,
            verifications: None,
            findings: Default::default(),
            prepared: BTreeMap::new(),
            database_id: None,
            marks: text_comparisons::ColumnMarks::default(),
            linked_columns: numbers::LinkedColumns::default(),
            rename_history: privacy::RenameHistory::default(),
        }
    }
}

impl Target for MirrorSession {
    fn options(&self) -> Options {
        let (trigger, compare) = (self.spec.trigger, self.spec.compare());
        Options {
            once: self.options.once,
            interval: self.session.interval(),
            is_paced: trigger.is_paced(),
            reads_max: self.spec.copy_connections(),
            rows_max: self.spec.chunk_rows_max,
            compare_interval: compare.interval,
            once_rows_max: compare.once_max_rows,
        }
    }

    fn elapsed(&self) -> Duration {
        self.host.elapsed()
    }

    fn clock(&self) -> Box<dyn Fn() -> Duration + Send> {
        let host = self.host.clone();
        Box::new(move || host.elapsed())
    }

    fn after_batch(&mut self) -> bool {
        let has_recovered = !self.awaits_log() && self.checkpoint.error.take().is_some();
        let has_verified = self
            .verifications
            .as_mut()
            .is_some_and(|schedule| schedule.step(&mut self.session));
        has_recovered || has_verified
    }

    fn note_copy(&mut self, name: &str, rows: u64) {
        let now_ms = self.host.now_ms();
        let MirrorName { table, source } = MirrorName::parse(name);
        let state = &mut self.progress(table).database_mut().verify;
        state.note_copy(source, rows, now_ms);
    }

    fn request_pass(&mut self, name: &str) -> bool {
        let schedule = self.verifications.as_ref();
        schedule.is_some_and(|schedule| schedule.request_pass(&mut self.session, name))
    }

    fn verify_single_run(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            match &mut self.verifications {
                Some(schedule) => schedule.continue_single_run(&mut self.session).await,
                None => Ok(false),
            }
        })
    }

    fn answer_requests(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.session.answer_requests())
    }

    fn now_ms(&self) -> i64 {
        self.host.now_ms()
    }

    fn stopped(&self) -> BoxFuture<'static, Error> {
        let stop = self.options.stop.clone();
        async move {
            let Err(error) = stop
                .guard(std::future::pending::<Result<std::convert::Infallible>>())
                .await;
            error
        }
        .boxed()
    }

    fn staging_memory(&self) -> Option<StagingMemory> {
        if self.host.sink.is_clustered() {
            return None;
        }
        let host = self.host.clone();
        Some(StagingMemory::new(move || {
            let mut buffer = host.read_buffer();
            move |bytes| buffer.grow_to(bytes)
        }))
    }

    fn scratch(&self) -> Result<TempDir> {
        self.host.scratch()
    }
}
