//! Starts the verification of a running pipeline, and records its results in the checkpoint.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use tidegate_change::pipeline::{HaltCause, MirrorName};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_stream::checkpoint::{Checkpoint, StateKind};
use tidegate_stream::host::sleep;
use tidegate_stream::run::{Event, Failure};
use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};

use super::exchange::{Exchange, Running, mirror_name};
use super::passes::PassTask;
use super::policy::Policy;
use super::repairs::PassEffect;
use super::results::{PassStage, Update, UpdateKind};
use super::samples;
use super::worker::Worker;
use crate::progress::{self, HasDatabase, HasDatabaseTable};

const RESTART_DELAY: Duration = Duration::from_secs(60);

pub(crate) struct Schedule {
    running: Arc<Running>,
    /// Empty until the first step. Dropping it stops the verification.
    task: JoinSet<Result<()>>,
}

/// Verifies until the future is dropped, or until the time of a single run is up.
async fn verify(running: &Running) -> Result<()> {
    let scratch = running.host.scratch()?;
    let passes = PassTask::new(Worker::new(running, scratch.path())?);
    if running.policy.is_single_run {
        Box::pin(passes.run_once()).await;
        return Ok(());
    }
    let samples = samples::run(Worker::new(running, scratch.path())?);
    futures::future::join(Box::pin(passes.run()), Box::pin(samples)).await;
    Ok(())
}

impl Schedule {
    /// None if verification is off and was not requested.
    pub(crate) fn of(session: &mut Session) -> Option<Self> {
        let policy = Policy {
            is_single_run: session.options.once,
            ..Policy::new(session.spec.verify)
        };
        let now_ms = session.host.now_ms();
        let checkpoint = &mut session.checkpoint;
        let tables = checkpoint.tables.iter();
        let earlier = tables
            .filter(|(_, table)| table.id.is_some() && table.database().verify.copied_ms.is_none());
        for table in Vec::from_iter(earlier.map(|(name, _)| name.clone())) {
            policy.take_over(checkpoint.table_mut(&table).database_mut(), now_ms);
        }

        let is_needed = policy.is_enabled
            || checkpoint
                .tables
                .values()
                .any(|table| table.database().verify.is_requested);
        if !is_needed {
            for table in checkpoint.tables.values_mut() {
                let table = table.database_mut();
                table.verification = None;
                table.verify.pass = None;
                table.verify.samples.clear();
            }
            return None;
        }
        let running = Running {
            host: session.host.clone(),
            spec: session.spec.clone(),
            policy,
            exchange: Mutex::new(Exchange {
                checkpoint: Checkpoint::default(),
                updates: Vec::new(),
            }),
            needs_mirror: Notify::new(),
            has_caught_up: Notify::new(),
        };
        Some(Self {
            running: Arc::new(running),
            task: JoinSet::new(),
        })
    }

    /// Records the results since the last step, and passes the checkpoint on. Returns whether there were any.
    pub(crate) fn step(&mut self, session: &mut Session) -> bool {
        let mut exchange = self.running.exchange();
        let updates = std::mem::take(&mut exchange.updates);
        for update in &updates {
            record(session, update);
        }
        abandon_passes(&exchange.checkpoint, &mut session.checkpoint);
        exchange.checkpoint = session.checkpoint.clone();
        drop(exchange);
        if !self.running.policy.is_single_run {
            self.supervise(session);
        }
        !updates.is_empty()
    }

    /// See [`tidegate_capture::mirror::Target::request_pass`].
    pub(crate) fn request_pass(&self, session: &mut Session, name: &str) -> bool {
        let policy = self.running.policy;
        let will_repair = policy.is_enabled && policy.settings.repairs();
        let (table, now_ms) = (MirrorName::parse(name).table, session.host.now_ms());
        let tables = session.checkpoint.tables.len();
        let state = &session.progress(table).database().verify;
        // Otherwise the next regular pass finds the write.
        if will_repair && policy.affords_extra_pass(state.daily_bytes(now_ms), tables) {
            make_due(session, table);
        }
        will_repair
    }

    /// See [`tidegate_capture::mirror::Target::verify_single_run`].
    pub(crate) async fn continue_single_run(&mut self, session: &mut Session) -> Result<bool> {
        self.step(session);
        let running = Arc::clone(&self.running);
        if !self.task.is_empty() {
            running.has_caught_up.notify_one();
        } else if session.options.skips_verification || running.due_tables().is_empty() {
            return Ok(false);
        } else {
            self.task
                .spawn(async move { verify(&running).await }.boxed());
        }

        tokio::select! {
            () = self.running.needs_mirror.notified() => {}
            Some(ended) = self.task.join_next() => report_end(session, ended, "continues in the next run"),
        }
        self.step(session);
        session.save().await?;
        Ok(!self.task.is_empty())
    }

    /// Starts the task, and restarts it after a failure.
    fn supervise(&mut self, session: &Session) {
        let mut delay = Duration::ZERO;
        if let Some(ended) = self.task.try_join_next() {
            report_end(session, ended, "restarts in a minute");
            delay = RESTART_DELAY;
        }
        if self.task.is_empty() {
            let running = Arc::clone(&self.running);
            let verifying = async move {
                sleep(delay).await;
                verify(&running).await
            };
            self.task.spawn(verifying.boxed());
        }
    }
}

/// Reports the error that has ended the task, with what happens next.
fn report_end(session: &Session, ended: Result<Result<()>, JoinError>, next: &str) {
    let ended = ended.map_err(|e| Error::internal("a verification panicked").with_source(e));
    if let Err(error) | Ok(Err(error)) = ended {
        let text = format!(
            "verification stopped, and {next}: {}",
            Failure::from(&error)
        );
        session.notify(Event::Notice(&text));
    }
}

/// Has another pass begin as soon as the budget allows.
fn make_due(session: &mut Session, table: &str) {
    let now_ms = session.host.now_ms();
    session.progress(table).database_mut().verify.due_ms = Some(now_ms);
}

/// Ends the passes that depend on a source which is copied again or has left, because their ranges and counts no longer apply.
fn abandon_passes(earlier: &Checkpoint, checkpoint: &mut Checkpoint) {
    for (name, _, state) in earlier.states.diff(&checkpoint.states) {
        if state.is_some_and(|state| {
            matches!(
                state.kind,
                StateKind::Following | StateKind::Comparing | StateKind::Failed
            )
        }) {
            continue;
        }
        let MirrorName { table, source } = MirrorName::parse(name);
        if let Some(progress) = checkpoint.tables.get_mut(table) {
            let pass = &mut progress.database_mut().verify.pass;
            pass.take_if(|pass| source.is_some_and(|source| pass.depends_on(source)));
        }
    }
}

fn record(session: &mut Session, update: &Update) {
    let table = &update.table;
    let Some(progress) = session.checkpoint.tables.get_mut(table) else {
        return;
    };
    let progress = progress.database_mut();
    if update.is_void(progress) {
        return;
    }
    let has_ended = matches!(
        update.kind,
        UpdateKind::Range {
            stage: PassStage::Ends,
            ..
        }
    );
    // If a comparison did not help, the next one waits for the interval, so that the two do not loop.
    let is_first_repair =
        has_ended && !update.pass.repairable.is_empty() && !progress.verify.follows_repair;
    let is_reported = update.apply(progress);
    progress.verify.follows_repair |= is_first_repair;
    if is_reported {
        report(session, update);
    }

    for source in update.pass.repairable.iter().filter(|_| has_ended) {
        let name = mirror_name(&session.checkpoint, table, source);
        progress::request_comparison(&mut session.checkpoint, &name);
    }
    for (source, effect) in &update.effects {
        let name = mirror_name(&session.checkpoint, table, source);
        match effect {
            PassEffect::Repair(scope, limits) => {
                let database = session.checkpoint.database_mut();
                database
                    .postgres
                    .request_repair(&name, scope.clone(), limits.clone());
                database
                    .mysql
                    .request_repair(&name, scope.clone(), limits.clone());
            }
            // An earlier release may have left the differences, as with NULL for `infinity`. They are only reported.
            PassEffect::Halt(HaltCause::MissedChanges, _)
                if !session.progress(table).database().halts_at_missed_changes => {}
            PassEffect::Halt(cause, error) => {
                session.stops_mut().halt(&name, *cause, error);
                // If an edit of the file continues the table, its differences are still there.
                make_due(session, table);
            }
            PassEffect::NoteKeptRows(has_kept_rows) => {
                // The source may have dropped a partition since an earlier step compared its rows.
                let is_slow = matches!(
                    update.kind,
                    UpdateKind::Range {
                        earlier: Some(_),
                        ..
                    }
                );
                let known = session.progress(table).database().kept_rows.get(&name);
                let is_outdated = is_slow && known == Some(&true);
                if !is_outdated && session.target(table).is_some_and(Target::appends) {
                    progress::note_kept_rows(&mut session.checkpoint, &name, *has_kept_rows);
                }
            }
            PassEffect::Repeat => make_due(session, table),
        }
    }
}

fn report(session: &mut Session, update: &Update) {
    let table = &update.table;
    let message = update.message();
    let text = format!("table {table}: {message}");
    session.notify(match update.status() {
        "equal" | "skipped" => Event::Progress(&text),
        _ => Event::Notice(&text),
    });
    session.note(PipelineEvent {
        table: Some(table.clone()),
        code: (update.status() == "different").then(|| Code::TableDiffers.to_string()),
        ..PipelineEvent::new(update.time_ms, PipelineEventKind::Verify, &message)
    });
}
