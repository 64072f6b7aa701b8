//! What a running pipeline and the tasks that verify it pass to each other.
//!
//! The tasks work from a copy of the checkpoint, so they neither wait for a trigger nor delay one. A single run has one
//! task, which starts when the tables have caught up, and takes turns with the mirror from then on.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use tidegate_change::pipeline::member_name;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::reader::tickets;
use tidegate_query::Rows;
use tidegate_rpc::flight::Ticket;
use tidegate_stream::checkpoint::{Checkpoint, MirrorStatus, StateKind, TableProgress};
use tidegate_stream::host::Host;
use tidegate_stream::spec::StreamSpec;
use tokio::sync::Notify;

use super::comparer::Mirrored;
use super::policy::Policy;
use super::repairs::{PassEffect, PassEffects, RepairRules};
use super::results::{Update, UpdateKind};
use crate::progress::verification::Pass;
use crate::progress::{HasDatabase, HasDatabaseTable, is_merged};

/// The pipeline that this process runs.
pub(super) struct Running {
    pub(super) host: Host,
    pub(super) spec: StreamSpec,
    pub(super) policy: Policy,
    pub(super) exchange: Mutex<Exchange>,
    /// In a single run, the task asks the mirror to catch up with this.
    pub(super) needs_mirror: Notify,
    /// The mirror answers with this.
    pub(super) has_caught_up: Notify,
}

/// What the pipeline and the tasks pass to each other.
pub(super) struct Exchange {
    /// The pipeline's checkpoint at its last step, with the updates applied.
    pub(super) checkpoint: Checkpoint,
    pub(super) updates: Vec<Update>,
}

pub(super) fn is_comparable(kind: Option<StateKind>) -> bool {
    matches!(kind, Some(StateKind::Following | StateKind::Comparing))
}

/// Whether a table's repair has finished, and is yet to be verified. The stored states may not show that it began.
fn is_repaired(checkpoint: &Checkpoint, table: &str, progress: &TableProgress) -> bool {
    progress.database().verify.follows_repair
        && checkpoint.states_of(table).all(|(source, state)| {
            !is_comparable(Some(state.kind))
                || checkpoint.database().activity(table, source, progress)
                    == Some(StateKind::Following)
        })
}

/// Whether the mirror has yet to finish the repairs that a table's pass has asked for.
fn awaits_repair(checkpoint: &Checkpoint, table: &str, progress: &TableProgress) -> bool {
    let repairs = progress
        .database()
        .verify
        .pass
        .iter()
        .flat_map(|pass| &pass.repairs);
    repairs.filter(|repair| repair.is_requested).any(|repair| {
        let state = checkpoint.states.get(&member_name(table, &repair.source));
        is_comparable(state.map(|state| state.kind))
            && checkpoint
                .database()
                .activity(table, &repair.source, progress)
                != Some(StateKind::Following)
    })
}

/// See [`RepairRules::is_compared_anyway`]. The name is that of a table, or of a member.
fn is_compared_anyway(checkpoint: &Checkpoint, name: &str) -> bool {
    let database = checkpoint.database();
    let is_logged = database
        .postgres
        .is_logged(name)
        .or_else(|| database.mysql.is_logged(name));
    let progress = checkpoint.tables.get(name);
    is_logged == Some(false) || progress.is_some_and(|progress| progress.database().poll.is_some())
}

/// The name of the mirror that writes a source to a table.
pub(super) fn mirror_name(checkpoint: &Checkpoint, table: &str, source: &str) -> String {
    if is_merged(checkpoint, table) {
        member_name(table, source)
    } else {
        table.to_owned()
    }
}

impl Running {
    pub(super) fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.exchange.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Checkpoint) -> T) -> T {
        read(&self.exchange().checkpoint)
    }

    pub(super) fn state(&self, table: &str, source: &str) -> Option<StateKind> {
        self.read(|checkpoint| Some(checkpoint.states.get(&member_name(table, source))?.kind))
    }

    pub(super) fn source_count(&self) -> usize {
        self.read(|checkpoint| checkpoint.states.len())
    }

    pub(super) fn rules(&self, table: &str, source: &str) -> RepairRules {
        self.read(|checkpoint| {
            let progress = checkpoint.tables.get(table);
            RepairRules {
                settings: self.policy.settings,
                may_be_archive: progress
                    .is_some_and(|progress| progress.database().verify.may_be_archive),
                is_compared_anyway: is_compared_anyway(
                    checkpoint,
                    &mirror_name(checkpoint, table, source),
                ),
            }
        })
    }

    /// Whether the mirror has yet to receive or finish a repair of a table.
    pub(super) fn is_repairing(&self, table: &str) -> bool {
        let exchange = self.exchange();
        let updates = exchange
            .updates
            .iter()
            .filter(|update| update.table == table);
        let mut effects = updates.flat_map(|update| &update.effects);
        let progress = exchange.checkpoint.tables.get(table);
        effects.any(|(_, effect)| matches!(effect, PassEffect::Repair(..)))
            || progress.is_some_and(|progress| awaits_repair(&exchange.checkpoint, table, progress))
    }

    /// Lets the mirror of a single run take the updates, catch up, and finish its repairs.
    pub(super) async fn run_mirror(&self) {
        self.needs_mirror.notify_one();
        self.has_caught_up.notified().await;
    }

    pub(super) fn publish(&self, table: &str, pass: Pass, kind: UpdateKind, effects: PassEffects) {
        let update = Update {
            table: table.to_owned(),
            time_ms: self.host.now_ms(),
            pass,
            kind,
            effects,
        };
        let mut exchange = self.exchange();
        if let Some(progress) = exchange.checkpoint.tables.get_mut(table) {
            update.apply(progress.database_mut());
        }
        exchange.updates.push(update);
    }

    /// The tables that are due: first those that were requested or repaired, and then those that have waited longest.
    pub(super) fn due_tables(&self) -> Vec<String> {
        let checkpoint = self.read(Checkpoint::clone);
        let now_ms = self.host.now_ms();
        let comparable = Vec::from_iter(checkpoint.tables.iter().filter(|(table, _)| {
            checkpoint.state_of(table) != Some(StateKind::Copying)
                && checkpoint
                    .states_of(table)
                    .any(|(_, state)| is_comparable(Some(state.kind)))
        }));
        let tables = Vec::from_iter(comparable.iter().map(|(_, progress)| progress.database()));
        let load = self.policy.load(&tables, checkpoint.states.len());
        let mut due = BTreeSet::new();
        for (table, progress) in comparable {
            // A single run has just compared such a table, if that was due.
            if self.policy.is_single_run
                && !is_merged(&checkpoint, table)
                && is_compared_anyway(&checkpoint, table)
            {
                continue;
            }
            let pass = progress.database().verify.pass.as_ref();
            let is_urgent = progress.database().verify.is_requested
                || pass.is_some_and(|pass| pass.is_read)
                || is_repaired(&checkpoint, table, progress);
            let progress = progress.database();
            if is_urgent || self.policy.is_due(progress, load, now_ms) {
                let latest_ms = progress.verification.as_ref().map(|latest| latest.time_ms);
                due.insert((
                    !is_urgent,
                    pass.map(|pass| pass.advanced_ms).or(latest_ms),
                    table,
                ));
            }
        }
        due.into_iter().map(|(.., table)| table.clone()).collect()
    }

    /// The first two sources, from a name on, whose rows a table should have.
    pub(super) fn sources_from(&self, table: &str, first: &str) -> [Option<String>; 2] {
        self.read(|checkpoint| {
            let prefix = member_name(table, "");
            let states = checkpoint.states.iter_from(&member_name(table, first));
            let mut sources = states
                .map_while(|(name, state)| Some((name.strip_prefix(&prefix)?, state)))
                .filter(|(_, state)| {
                    state.kind.is_active() || state.kind == StateKind::Failed || state.is_stale()
                })
                .map(|(source, _)| source.to_owned());
            [sources.next(), sources.next()]
        })
    }
}

#[async_trait]
impl Mirrored for Running {
    async fn position(&self, table: &str, source: &str) -> Result<Option<i64>> {
        if !is_comparable(self.state(table, source)) {
            return Err(Error::new(
                Code::SourceNotReady,
                format!("it is not following {source}"),
            ));
        }
        // The position of a merged table is that of its slowest source, which may have failed.
        Ok(self.read(|checkpoint| {
            let of_member = checkpoint.source_position(&member_name(table, source));
            of_member.or_else(|| checkpoint.source_position(table))
        }))
    }

    async fn describe(&self, table: &str) -> Result<(i64, ResolvedSpec)> {
        let (snapshot, _) = self.host.sink.latest(table).await?;
        Ok((
            snapshot.version.0.cast_signed(),
            self.host.sink.resolved(table).await?,
        ))
    }

    async fn rows(&self, ticket: Ticket) -> Result<Rows> {
        Ok(tickets::open(&self.host.sink.tables().reader(), ticket)
            .await?
            .rows)
    }

    async fn erased_keys(&self, table: &str) -> Result<Rows> {
        tickets::erased_keys(&self.host.sink.tables().reader(), table).await
    }

    async fn end_wait(&self, _: i64) -> Result<()> {
        self.host
            .sink
            .tables()
            .end_paced_wait(self.spec.name())
            .await
    }

    async fn run_if_stopped(&self) -> Result<()> {
        if self.policy.is_single_run {
            self.run_mirror().await;
        }
        Ok(())
    }
}
