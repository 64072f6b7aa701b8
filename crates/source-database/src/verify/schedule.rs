//! Starts the verification of a running pipeline, and records its results in the checkpoint.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use tidegate_change::pipeline::{MirrorName, member_name};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_stream::checkpoint::{Checkpoint, StateKind};
use tidegate_stream::host::sleep;
use tidegate_stream::run::{Event, Failure};
use tidegate_stream::session::Session;
use tokio::task::JoinSet;

use super::policy::Policy;
use super::results::Update;
use super::worker::{Exchange, Running};
use crate::progress::{self, HasDatabase, HasDatabaseTable};

const RESTART_DELAY: Duration = Duration::from_secs(60);

pub(crate) struct Schedule {
    running: Arc<Running>,
    /// Empty until the first step. Dropping it stops the verification.
    task: JoinSet<Result<()>>,
}

impl Schedule {
    /// None for a single run, and if verification is off and was not requested.
    pub(crate) fn of(session: &mut Session) -> Option<Self> {
        let checkpoint = &mut session.checkpoint;
        // A mirror that an earlier release started has tables but not this mark, so an upgrade adds no load to its database.
        if checkpoint.tables.values().all(|table| table.id.is_none()) {
            checkpoint.database_mut().verifies_by_default = true;
        }
        let policy = Policy::new(
            session.spec.verify,
            checkpoint.database().verifies_by_default,
        );
        let is_needed = policy.is_enabled
            || checkpoint
                .tables
                .values()
                .any(|table| table.database().verify.is_requested);
        if !is_needed || session.options.once {
            for table in checkpoint.tables.values_mut() {
                let table = table.database_mut();
                // Nothing would abandon the pass if this run copied the table again.
                table.verify.pass = None;
                if !is_needed {
                    table.verification = None;
                    table.verify.samples.clear();
                }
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
        self.supervise(session);
        !updates.is_empty()
    }

    /// Starts the task, and restarts it after a failure.
    fn supervise(&mut self, session: &Session) {
        let mut delay = Duration::ZERO;
        if let Some(ended) = self.task.try_join_next() {
            let ended =
                ended.map_err(|e| Error::internal("a verification panicked").with_source(e));
            if let Err(error) | Ok(Err(error)) = ended {
                let text = format!(
                    "verification stopped, and restarts in a minute: {}",
                    Failure::from(&error)
                );
                session.notify(Event::Notice(&text));
            }
            delay = RESTART_DELAY;
        }
        if self.task.is_empty() {
            let running = Arc::clone(&self.running);
            let verifying = async move {
                sleep(delay).await;
                running.verify().await
            };
            self.task.spawn(verifying.boxed());
        }
    }
}

/// Ends the passes whose current source is copied again or has left, because their cursor and counts no longer apply.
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
            pass.take_if(|pass| Some(pass.source.as_str()) == source);
        }
    }
}

fn record(session: &mut Session, update: &Update) {
    let table = &update.table;
    let Some(progress) = session.checkpoint.tables.get_mut(table) else {
        return;
    };
    let progress = progress.database_mut();
    // If a repair did not help, the next one waits for the interval, so that the two do not loop.
    let is_first_repair = !update.pass.repairable.is_empty() && !progress.verify.follows_repair;
    if !update.apply(progress) {
        return;
    }
    progress.verify.follows_repair |= is_first_repair;
    let is_merged = progress::is_merged(&session.checkpoint, table);
    for source in &update.pass.repairable {
        let name = if is_merged {
            member_name(table, source)
        } else {
            table.clone()
        };
        progress::request_comparison(&mut session.checkpoint, &name);
    }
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
