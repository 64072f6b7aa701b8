//! Compares the first rows of a source after a change of its columns.

use std::collections::BTreeMap;

use tidegate_change::SharedMap;
use tidegate_change::pipeline::member_name;
use tidegate_stream::checkpoint::StateKind;
use tidegate_stream::host::sleep;

use super::comparer::{Compared, Extent};
use super::exchange::is_comparable;
use super::repairs::{PassEffect, PassEffects, RepairRules};
use super::results::{UpdateKind, add_range, is_finding};
use super::worker::{IDLE_INTERVAL, Worker};
use crate::progress::HasDatabaseTable;
use crate::progress::verification::Pass;

/// Compares the samples that are requested, until the future is dropped.
pub(super) async fn run(mut worker: Worker<'_>) {
    let running = worker.running;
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
                Box::pin(compare_sample(
                    &mut worker,
                    &mut goal,
                    table,
                    source,
                    *requested_ms,
                ))
                .await;
            }
        }
        worker.comparer.database.close().await;
        sleep(IDLE_INTERVAL).await;
    }
}

async fn compare_sample(
    worker: &mut Worker<'_>,
    goal: &mut Option<i64>,
    table: &str,
    source: &str,
    requested_ms: i64,
) {
    let running = worker.running;
    let name = member_name(table, source);
    if worker.is_postponed(&name) || running.state(table, source) == Some(StateKind::Failed) {
        return;
    }
    let is_second_check = worker.unconfirmed.remove(&name).is_some();
    let mut pass = Pass {
        source: source.to_owned(),
        ..Pass::default()
    };
    let mut effects = PassEffects::new();
    // A source that is copied again, polled or no longer followed needs no sample.
    let follows_log = worker
        .comparer
        .target(table, source)
        .is_some_and(|target| target.poll.is_none());
    if follows_log && is_comparable(running.state(table, source)) {
        worker.comparer.database.pause().await;
        let result = worker
            .compare_after(goal, table, source, Extent::Sample)
            .await;
        worker.record_transfer(table);
        if !is_comparable(running.state(table, source)) || (is_finding(&result) && !is_second_check)
        {
            return worker.postpone(&name);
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
