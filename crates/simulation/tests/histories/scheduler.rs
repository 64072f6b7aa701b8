//! Random histories on workers whose tasks are lost, slow and repeated. `TIDEGATE_SCHEDULER_SEEDS=N` runs more.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidegate_apply::job::{self, HashInput};
use tidegate_cluster::{JobKind, JobSize, Workers};
use tidegate_simulation::drivers::check;
use tidegate_simulation::drivers::embedded::{EmbeddedDriver, RangeCounts, runtime, scratch};
use tidegate_simulation::histories::{Family, random_history};
use tidegate_simulation::workers::{FaultCounts, SimulatedWorkers};
use tidegate_simulation::{Dice, tier};

const FAMILIES: [Family; 5] = [
    Family::Current,
    Family::History,
    Family::Snapshots,
    Family::NewColumn,
    Family::Purges,
];

/// Compares histories with the model, each through a driver that `prepare` may change.
#[expect(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]
fn run_histories(
    prepare: fn(EmbeddedDriver) -> Result<EmbeddedDriver, String>,
) -> Vec<RangeCounts> {
    let seeds = std::env::var("TIDEGATE_SCHEDULER_SEEDS");
    let seeds = seeds.map_or_else(|_| tier::by_tier(20, 300), |count| count.parse().unwrap());
    let (counts, mut failures) = (Arc::new(FaultCounts::default()), Vec::new());
    let mut range_counts = Vec::new();
    let first = tier::first_seed().unwrap();
    for seed in first..first + seeds {
        // The seed alone decides the history, so that `TIDEGATE_FIRST_SEED` repeats a failure.
        let family = FAMILIES[usize::try_from(seed).unwrap() % FAMILIES.len()];
        let history = random_history(family.seeds(0).start + seed);
        let memory = seed.is_multiple_of(3).then_some(200_000);
        let driver = EmbeddedDriver::with_workers(&history, seed, memory, |data| {
            let bytes = memory.unwrap_or(256 << 20);
            Ok(SimulatedWorkers::start(data, seed, bytes, Arc::clone(&counts), None).unwrap())
        });
        let mut driver = driver.and_then(prepare).unwrap();
        if let Err(failure) = check(&history, &mut driver) {
            failures.push(format!("seed {seed}: {failure}"));
        }
        range_counts.push(driver.range_counts());
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    for count in [&counts.lost, &counts.slow, &counts.discarded] {
        assert!(count.load(Ordering::Relaxed) >= seeds / 2, "{counts:?}");
    }
    range_counts
}

#[test]
fn exactly_one_result_of_each_task_counts() {
    run_histories(Ok);
}

#[test]
fn exactly_one_result_counts_with_tiny_ranges() {
    let histories = run_histories(EmbeddedDriver::with_tiny_ranges);
    let total = |count: fn(&RangeCounts) -> u64| histories.iter().map(count).sum::<u64>();
    assert!(
        total(|counts| counts.batches) >= histories.len() as u64 / 2,
        "{histories:?}"
    );
    assert!(
        total(|counts| counts.batches_during_jobs) > 0,
        "{histories:?}"
    );
    assert!(total(|counts| counts.restores) > 0, "{histories:?}");
}

#[test]
fn workers_hash_like_one_process() {
    let directory = scratch().unwrap();
    for (seed, length) in (0..).zip([1_025, 2_048, 2_049, 7_000, 65_536, 300_001]) {
        let dice = Dice::new(seed);
        let bytes: Vec<u8> = (0..length).map(|_| dice.roll().to_le_bytes()[0]).collect();
        let (first, rest) = bytes.split_at(dice.below(length));
        let input = [first, rest].map(|own| HashInput::Literal(own.to_vec()));
        let workers =
            SimulatedWorkers::start(directory.path(), seed, 1 << 20, Arc::default(), None);
        let size = JobSize {
            table: "t",
            bytes: length as u64,
            kind: JobKind::Foreground,
        };
        let digest = runtime().block_on(async {
            let pool = workers.unwrap().pool(size).await.unwrap().unwrap();
            job::hash("context", &input, &[], pool).await.unwrap()
        });
        assert_eq!(digest.unwrap().0, blake3::derive_key("context", &bytes));
    }
}
