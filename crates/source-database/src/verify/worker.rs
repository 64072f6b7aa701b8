//! The tasks that verify a running pipeline: one passes over its tables, and one compares samples after column changes.
//!
//! They work from a copy of the checkpoint, so they neither wait for a trigger nor delay one. A single run has only
//! the first task, which starts when the tables have caught up, and takes turns with the mirror from then on.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tidegate_change::pipeline::member_name;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, SharedMap};
use tidegate_engine::reader::tickets;
use tidegate_query::Rows;
use tidegate_rpc::flight::Ticket;
use tidegate_stream::checkpoint::{Checkpoint, MirrorStatus, StateKind, TableProgress};
use tidegate_stream::host::{Host, sleep};
use tidegate_stream::run::Failure;
use tidegate_stream::spec::StreamSpec;
use tokio::sync::Notify;

use super::budget::{BURST, Budget};
use super::comparer::{Compared, Comparer, Extent, Mirrored, RANGE_ROWS, STAGED_ROWS_MAX};
use super::database::Database;
use super::policy::Policy;
use super::repairs::{self, PassEffect, PassEffects, RepairRules};
use super::results::{PassStage, Update, UpdateKind, add_range, is_finding};
use crate::progress::verification::Pass;
use crate::progress::{HasDatabase, HasDatabaseTable, is_merged};

const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The search for due tables reads all of them, so its interval grows with their number.
const SEARCH_INTERVAL_PER_TABLE_MS: u64 = 2;
/// After this long, a large table lets the other tables that are due go first.
const TURN_MAX: Duration = Duration::from_secs(10 * 60);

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

fn is_comparable(kind: Option<StateKind>) -> bool {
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

    fn read<T>(&self, read: impl FnOnce(&Checkpoint) -> T) -> T {
        read(&self.exchange().checkpoint)
    }

    fn state(&self, table: &str, source: &str) -> Option<StateKind> {
        self.read(|checkpoint| Some(checkpoint.states.get(&member_name(table, source))?.kind))
    }

    fn source_count(&self) -> usize {
        self.read(|checkpoint| checkpoint.states.len())
    }

    fn rules(&self, table: &str, source: &str) -> RepairRules {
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
    fn is_repairing(&self, table: &str) -> bool {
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
    async fn run_mirror(&self) {
        self.needs_mirror.notify_one();
        self.has_caught_up.notified().await;
    }

    fn publish(&self, table: &str, pass: Pass, kind: UpdateKind, effects: PassEffects) {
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
    fn sources_from(&self, table: &str, first: &str) -> [Option<String>; 2] {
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

    fn worker(&self, directory: &Path) -> Result<Worker<'_>> {
        let mut database = Database::new(crate::spec::address(&self.spec)?);
        database.pacing = self
            .policy
            .budget()
            .map(|fraction| (self.host.clone(), Budget::new(fraction)));
        let comparer = Comparer {
            spec: &self.spec,
            mirrored: self,
            database,
            memory: self.host.sink.tables().memory().queries(),
            directory: directory.to_owned(),
        };
        Ok(Worker {
            running: self,
            comparer,
            unconfirmed: BTreeMap::new(),
            deadline: self
                .policy
                .is_single_run
                .then(|| self.host.elapsed() + BURST),
        })
    }

    /// Verifies until the future is dropped, or until the time of a single run is up.
    pub(super) async fn verify(&self) -> Result<()> {
        let scratch = self.host.scratch()?;
        if self.policy.is_single_run {
            Box::pin(self.worker(scratch.path())?.run_due_passes()).await;
            return Ok(());
        }
        let passes = Box::pin(self.worker(scratch.path())?.run_passes());
        let samples = Box::pin(self.worker(scratch.path())?.run_samples());
        futures::future::join(passes, samples).await;
        Ok(())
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

struct Worker<'a> {
    running: &'a Running,
    comparer: Comparer<'a>,
    /// The tables or samples with a finding that must show a second time, each with the time of that check.
    unconfirmed: BTreeMap<String, Duration>,
    /// From this time on, a single run only confirms and repairs what it has found.
    deadline: Option<Duration>,
}

impl Worker<'_> {
    fn is_postponed(&self, name: &str) -> bool {
        self.unconfirmed
            .get(name)
            .is_some_and(|due| *due > self.running.host.elapsed())
    }

    fn postpone(&mut self, name: &str) {
        let running = self.running;
        tracing::debug!(name, "a verification has a finding to confirm");
        let delay = running.policy.confirmation_delay(running.source_count());
        self.unconfirmed
            .insert(name.to_owned(), running.host.elapsed() + delay);
    }

    /// Charges a table with the bytes that were read since the last call, and returns them.
    fn record_transfer(&self, table: &str) -> u64 {
        let bytes = self.comparer.database.take_received_bytes();
        self.running.publish(
            table,
            Pass::default(),
            UpdateKind::Transfer { bytes },
            Vec::new(),
        );
        bytes
    }

    async fn run_passes(mut self) {
        let running = self.running;
        loop {
            let search_interval = SEARCH_INTERVAL_PER_TABLE_MS * running.source_count() as u64;
            for table in running.due_tables() {
                if !self.unconfirmed.contains_key(&table) {
                    self.take_turn(&table).await;
                }
                self.confirm_findings().await;
            }
            self.confirm_findings().await;
            self.comparer.database.close().await;
            sleep(IDLE_INTERVAL + Duration::from_millis(search_interval)).await;
        }
    }

    async fn run_due_passes(mut self) {
        let running = self.running;
        for table in running.due_tables() {
            loop {
                if running.is_repairing(&table) {
                    running.run_mirror().await;
                }
                if !Box::pin(self.advance_pass(&table)).await
                    && !self.unconfirmed.contains_key(&table)
                {
                    break;
                }
            }
        }
        self.comparer.database.close().await;

        let needs_comparisons = running
            .exchange()
            .updates
            .iter()
            .any(|update| !update.pass.repairable.is_empty());
        if needs_comparisons {
            running.run_mirror().await;
        }
    }

    async fn confirm_findings(&mut self) {
        let due = Vec::from_iter(
            self.unconfirmed
                .keys()
                .filter(|table| !self.is_postponed(table))
                .cloned(),
        );
        for table in due {
            self.take_turn(&table).await;
        }
    }

    async fn take_turn(&mut self, table: &str) {
        let running = self.running;
        let is_requested = running.read(|checkpoint| {
            checkpoint
                .tables
                .get(table)
                .is_some_and(|progress| progress.database().verify.is_requested)
        });

        let suspended = self.comparer.database.pacing.take_if(|_| is_requested);
        let end = running.host.elapsed() + TURN_MAX;
        while running.host.elapsed() < end {
            self.comparer.database.pause().await;
            if !Box::pin(self.advance_pass(table)).await {
                break;
            }
        }
        if suspended.is_some() {
            self.comparer.database.pacing = suspended;
        }
    }

    /// Makes the next step of a table's pass: a range, a request for repairs, or the check of one. Returns whether
    /// another can follow.
    async fn advance_pass(&mut self, table: &str) -> bool {
        let running = self.running;
        let is_second_check = self.unconfirmed.remove(table).is_some();
        if running.is_repairing(table) {
            return false;
        }
        let earlier =
            running.read(|checkpoint| checkpoint.tables.get(table)?.database().verify.pass.clone());
        let mut pass = earlier.as_deref().cloned().unwrap_or_else(|| Pass {
            started_ms: running.host.now_ms(),
            ..Pass::default()
        });

        let is_late = self
            .deadline
            .is_some_and(|deadline| deadline <= running.host.elapsed());
        let effects =
            if let Some(position) = pass.repairs.iter().position(|repair| repair.is_requested) {
                Box::pin(self.check_repair(table, &mut pass, position)).await
            } else if pass.is_read || (is_late && !is_second_check) {
                Some(repairs::request(&mut pass)).filter(|effects| !effects.is_empty())
            } else {
                Box::pin(self.compare_range(table, &mut pass, is_second_check)).await
            };
        let Some(effects) = effects else {
            return false;
        };

        let begins_repairs = pass.is_read || pass.repairs.iter().any(|repair| repair.is_requested);
        let stage = if pass.is_read && pass.repairs.is_empty() {
            PassStage::Ends
        } else if begins_repairs && !std::mem::replace(&mut pass.is_reported, true) {
            PassStage::Repairs
        } else {
            PassStage::Continues
        };
        pass.advanced_ms = running.host.now_ms();
        running.publish(table, pass, UpdateKind::Range { earlier, stage }, effects);
        stage != PassStage::Ends
    }

    /// Compares a table's next range. None if the pass must wait.
    async fn compare_range(
        &mut self,
        table: &str,
        pass: &mut Pass,
        is_second_check: bool,
    ) -> Option<PassEffects> {
        let running = self.running;
        let [source, next_source] = running.sources_from(table, &pass.source);
        let source = source?;
        let is_followed = is_comparable(running.state(table, &source));
        // One tenant does not stop the verification of the others, but a table's only source is waited for.
        if !is_followed && !running.read(|checkpoint| is_merged(checkpoint, table)) {
            return None;
        }
        pass.source.clone_from(&source);

        // A single run has small ranges, so that the last one ends soon after its deadline.
        let rows_max = if running.policy.is_single_run {
            RANGE_ROWS.min(running.spec.trigger.max_events.get() as u64)
        } else {
            STAGED_ROWS_MAX
        };
        let extent = Extent::Next {
            after: pass.range.clone(),
            rows_max,
        };
        let result = if !is_followed {
            Ok(Compared::skipped(format!("it is not following {source}")))
        } else if is_second_check {
            self.compare_after(&mut None, table, &source, extent).await
        } else {
            Box::pin(self.comparer.compare(table, &source, extent)).await
        };
        pass.bytes += self.record_transfer(table);
        // The table's state explains whatever a comparison found after the table stopped following.
        if is_followed && !is_comparable(running.state(table, &source)) {
            return None;
        }
        let rules = running.rules(table, &source);
        let is_first = pass.failure.is_none() && pass.counts().differences() == 0;
        if is_finding(&result)
            && !is_second_check
            && (is_first || repairs::may_halt(&result, rules))
        {
            self.postpone(table);
            return None;
        }

        let effects = add_range(pass, result, rules);
        if pass.range.is_none() {
            match next_source {
                Some(next_source) => pass.source = next_source,
                None => pass.is_read = true,
            }
        }
        tracing::debug!(
            table,
            source,
            is_last = pass.is_read,
            "verified a key range"
        );
        Some(Vec::from_iter(
            effects.into_iter().map(|effect| (source.clone(), effect)),
        ))
    }

    /// Compares a range again after its repair. None if the pass must wait.
    async fn check_repair(
        &mut self,
        table: &str,
        pass: &mut Pass,
        position: usize,
    ) -> Option<PassEffects> {
        let running = self.running;
        let repair = pass.repairs.get(position)?;
        let source = repair.source.clone();
        let extent = repair.range.clone().map_or(Extent::All, Extent::Again);
        let is_followed = is_comparable(running.state(table, &source));
        if !is_followed && !running.read(|checkpoint| is_merged(checkpoint, table)) {
            return None;
        }

        self.comparer.database.cost_factor = 2;
        let result = if is_followed {
            Some(Box::pin(self.comparer.compare(table, &source, extent)).await)
        } else {
            None
        };
        pass.bytes += self.record_transfer(table);
        self.comparer.database.cost_factor = 1;
        tracing::debug!(table, source, "checked a repair");

        // Without a result, the range still counts as different.
        let effect = match result.filter(|_| is_comparable(running.state(table, &source))) {
            Some(Ok(compared)) => repairs::check(pass, position, compared),
            unchecked => {
                pass.repairs.remove(position);
                if let Some(Err(error)) = unchecked {
                    pass.failure = Some(Failure::from(&error).to_string());
                }
                None
            }
        };
        Some(Vec::from_iter(effect.map(|effect| (source, effect))))
    }

    /// Compares once a table has reached a position, and so has finished any change of its columns before that.
    /// `goal` is set to the current position if it is empty.
    async fn compare_after(
        &mut self,
        goal: &mut Option<i64>,
        table: &str,
        source: &str,
        extent: Extent,
    ) -> Result<Compared> {
        let position = match *goal {
            Some(position) => position,
            None => *goal.insert(self.comparer.goal(table, source).await?),
        };
        self.comparer.catch_up(table, source, position).await?;
        Box::pin(self.comparer.compare(table, source, extent)).await
    }

    async fn run_samples(mut self) {
        let running = self.running;
        if !running.policy.is_enabled {
            return;
        }
        let mut known = SharedMap::new();
        let mut waiting = BTreeMap::new();
        loop {
            let tables = running.read(|checkpoint| checkpoint.tables.clone());
            for (table, _, progress) in SharedMap::diff(&known, &tables) {
                let samples = progress.map(|progress| &progress.database().verify.samples);
                match samples.filter(|samples| !samples.is_empty()) {
                    Some(samples) => waiting.insert(table.clone(), samples.clone()),
                    None => waiting.remove(table),
                };
            }
            known = tables;
            // One position serves all samples, because it is read after their requests.
            let mut goal = None;
            for (table, samples) in &waiting {
                for (source, requested_ms) in samples {
                    Box::pin(self.compare_sample(&mut goal, table, source, *requested_ms)).await;
                }
            }
            self.comparer.database.close().await;
            sleep(IDLE_INTERVAL).await;
        }
    }

    async fn compare_sample(
        &mut self,
        goal: &mut Option<i64>,
        table: &str,
        source: &str,
        requested_ms: i64,
    ) {
        let running = self.running;
        let name = member_name(table, source);
        if self.is_postponed(&name) || running.state(table, source) == Some(StateKind::Failed) {
            return;
        }
        let is_second_check = self.unconfirmed.remove(&name).is_some();
        let mut pass = Pass {
            source: source.to_owned(),
            ..Pass::default()
        };
        let mut effects = PassEffects::new();
        // A source that is copied again, polled or no longer followed needs no sample.
        let follows_log = self
            .comparer
            .target(table, source)
            .is_some_and(|target| target.poll.is_none());
        if follows_log && is_comparable(running.state(table, source)) {
            self.comparer.database.pause().await;
            let result = self
                .compare_after(goal, table, source, Extent::Sample)
                .await;
            self.record_transfer(table);
            if !is_comparable(running.state(table, source))
                || (is_finding(&result) && !is_second_check)
            {
                return self.postpone(&name);
            }
            // A sample says too little to repair or stop a table, so it leaves that to a pass.
            if is_finding(&result) && running.policy.settings.repairs() {
                effects.push((source.to_owned(), PassEffect::Repeat));
            }
            let result = result.map(|compared| Compared {
                range: None,
                ..compared
            });
            let mut rules = RepairRules::default();
            rules.settings.repair = Some(false);
            add_range(&mut pass, result, rules);
            tracing::debug!(table, source, "verified a sample");
        }
        running.publish(table, pass, UpdateKind::Sample { requested_ms }, effects);
    }
}
