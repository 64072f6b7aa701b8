//! Kills and failed writes while the owners of tiny key ranges apply a batch, split a range and compact their files.
//!
//! Workers also die and repeat tasks. The steps therefore differ slightly between runs, and files remain for a vacuum.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use tidegate_apply::TableRanges;
use tidegate_change::Result;
use tidegate_delta::store::StepHook;
use tidegate_engine::{OpenOptions, TableEngine, VerifyOptions};
use tidegate_simulation::Scenario;
use tidegate_simulation::drivers::embedded::{runtime, scratch};
use tidegate_simulation::faults::{Fault, FaultHook, Side};
use tidegate_simulation::tier::{by_tier, first_seed};
use tidegate_simulation::workers::SimulatedWorkers;

use crate::faults::crashes::{fault_of_this_child, killed};
use crate::faults::table::{self, FAULTED, TABLE, apply, copy, load, options, rerun};

/// The usual scenario with more keys. The faulted batch changes every range, and overfills those around key 150.
fn scenario() -> Scenario {
    let mut scenario = table::scenario();
    let loaded = (100..220).step_by(10).map(|id| (0, id));
    let changed = (100..220).step_by(30).chain(141..160);
    let later = [100, 145, 155, 210].map(|id| (FAULTED + 1, id));
    for (batch, id) in loaded.chain(changed.map(|id| (FAULTED, id))).chain(later) {
        let event = json!({"id": id, "op": "U", "seq": batch + 1, "v": batch.to_string()});
        let event = serde_json::from_value(event).unwrap();
        scenario.batches[batch].events.push(event);
    }
    scenario
}

fn open(
    directory: &Path,
    hook: Option<Arc<FaultHook>>,
) -> Result<(TableEngine, Arc<SimulatedWorkers>)> {
    let data = directory.join("data");
    let seed = first_seed().unwrap();
    let worker_hook = hook.clone().map(|hook| hook as Arc<dyn StepHook>);
    let workers = SimulatedWorkers::start(&data, seed, 256 << 20, Arc::default(), worker_hook)?;
    let options = OpenOptions {
        workers: Arc::clone(&workers) as _,
        keys_per_range: Some(4),
        ..options(hook)
    };
    let embedded = runtime().block_on(TableEngine::open(&data, options))?;
    Ok((embedded, workers))
}

/// The work that faults interrupt.
fn apply_and_optimize(directory: &Path, hook: Arc<FaultHook>) -> Result<Arc<SimulatedWorkers>> {
    let (embedded, workers) = open(directory, Some(hook))?;
    apply(&embedded, directory, FAULTED)?;
    runtime().block_on(embedded.optimize(TABLE, false))?;
    Ok(workers)
}

/// Compares the index with the rows, and returns the number of ranges.
fn verify_ranges(embedded: &TableEngine, what: &str) -> usize {
    let options = VerifyOptions {
        with_index: true,
        memory_bytes: 1 << 20,
        spill: embedded.directory().join("verify"),
    };
    let reader = embedded.reader();
    let check = runtime().block_on(reader.verify(TABLE, &options));
    let check = check.unwrap_or_else(|error| panic!("{what}: {error:?}"));
    assert_eq!(
        check.differences_count, 0,
        "{what}: {:?}",
        check.differences
    );
    let snapshot = runtime().block_on(reader.snapshot(TABLE, None)).unwrap();
    let ranges = TableRanges::from_snapshot(&snapshot).count();
    assert!(ranges > 1, "{what}: the table has no key ranges");
    ranges
}

/// Checks the table after a fault at each step of a sample. `interrupt` returns whether its fault occurred.
fn interrupt_steps(interrupt: impl Fn(&Path, usize) -> bool) {
    let scratch = scratch().unwrap();
    let base = scratch.path().join("base");
    let (embedded, _) = open(&base, None).unwrap();
    load(&embedded, &base, &scenario());
    let loaded_ranges = verify_ranges(&embedded, "after the load");
    drop(embedded);

    let counted = scratch.path().join("counted");
    copy(&base, &counted);
    let hook = Arc::new(FaultHook::counting());
    let workers = apply_and_optimize(&counted, Arc::clone(&hook)).unwrap();
    let tasks = &workers.tasks;
    for count in [&tasks.vectors, &tasks.rebuilds, &tasks.rewrites] {
        assert!(count.load(Ordering::Relaxed) > 0, "{tasks:?}");
    }

    let steps = hook.steps().len();
    // An odd stride alternates between even and odd steps, by which the tests choose their faults.
    let stride = by_tier((steps / 30) | 1, 1);
    let mut faults = 0;
    for step in (0..steps).step_by(stride) {
        let what = format!("after a fault at step {step} of {steps}");
        let directory = scratch.path().join(step.to_string());
        copy(&base, &directory);
        faults += usize::from(interrupt(&directory, step));
        let (embedded, _) =
            open(&directory, None).unwrap_or_else(|error| panic!("{what}: {error:?}"));
        // The next batch would rebuild a corrupt index, and so hide it.
        verify_ranges(&embedded, &what);
        rerun(&embedded, &directory, &scenario(), &what);
        let optimized = runtime().block_on(embedded.optimize(TABLE, false));
        assert!(optimized.is_ok(), "{what}: {optimized:?}");
        let ranges = verify_ranges(&embedded, &what);
        assert!(ranges > loaded_ranges, "{what}: no range was split");
        drop(embedded);
        std::fs::remove_dir_all(&directory).unwrap();
    }
    assert!(faults > steps / stride / 2, "only {faults} faults occurred");
}

#[test]
#[ignore = "the child process of the test of kills"]
fn child() {
    if let Some((directory, step, side, _)) = fault_of_this_child() {
        let hook = Arc::new(FaultHook::with(Fault::Kill(step, side)));
        apply_and_optimize(Path::new(&directory), hook).unwrap();
    }
}

#[test]
fn rows_and_index_survive_a_kill() {
    interrupt_steps(|directory, step| {
        let side = [Side::Before, Side::After][step % 2];
        killed("faults::ranges::child", directory, (step, side), false)
    });
}

#[test]
fn rows_and_index_survive_failed_writes() {
    interrupt_steps(|directory, step| {
        let faults = [
            Fault::FailOnce(step),
            Fault::FailFrom(step, ErrorKind::StorageFull),
        ];
        let hook = Arc::new(FaultHook::with(faults[step % 2]));
        // The work may succeed, because failed maintenance is retried.
        if let Err(error) = apply_and_optimize(directory, Arc::clone(&hook)) {
            println!("step {step}: {error}");
        }
        hook.steps().len() > step
    });
}
