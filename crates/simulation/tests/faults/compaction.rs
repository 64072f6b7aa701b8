//! `kill -9` before and after every durable step of a compaction: the next batch goes in, the rows are the
//! model's, and nothing stays behind.

use std::path::Path;
use std::sync::Arc;

use tidegate_simulation::drivers::embedded::scratch;
use tidegate_simulation::faults::{Fault, FaultHook};
use tidegate_simulation::tier::by_tier;

use crate::faults::crashes::{fault_of_this_child, kill_at_steps};
use crate::faults::table::{copy, left_behind, optimize_faulted, prepare, rerun_and_check};

/// Runs in a child process of its own; does nothing without its variables.
#[test]
#[ignore = "the child of the other test"]
fn child() {
    let Some((directory, step, side, _)) = fault_of_this_child() else {
        return;
    };
    let hook = Arc::new(FaultHook::with(Fault::Kill(step, side)));
    let done = optimize_faulted(Path::new(&directory), hook);
    println!("outlived its kill: {done:?}");
}

#[test]
fn a_kill_at_any_step_loses_nothing_and_leaves_nothing() {
    let scratch = scratch().unwrap();
    let base = scratch.path().join("base");
    prepare(&base);
    let counted = scratch.path().join("counted");
    copy(&base, &counted);
    let hook = Arc::new(FaultHook::counting());
    let done = optimize_faulted(&counted, Arc::clone(&hook)).unwrap();
    assert!(done.files_removed > 1 && done.files_added == 1, "{done:?}");
    let steps = hook.steps();
    let mut left = 0;
    kill_at_steps(
        ("faults::compaction::child", false),
        &base,
        (&steps, by_tier(3, 1)),
        |directory, what| {
            left += left_behind(directory).len();
            rerun_and_check(directory, what);
        },
    );
    assert!(left > by_tier(6, 20), "kills left only {left} files behind");
}
