//! `kill -9` before and after every durable step of a vacuum: the table reads as before, and the next vacuum
//! leaves what an undisturbed one does.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use tidegate_engine::VacuumReport;
use tidegate_simulation::drivers::embedded::{runtime, scratch};
use tidegate_simulation::faults::{Fault, FaultHook};

use crate::faults::crashes::{fault_of_this_child, kill_at_steps};
use crate::faults::table::{FAULTED, TABLE, apply, copy, open, open_later, prepare, table_files};

/// Runs in a child process of its own; does nothing without its variables.
#[test]
#[ignore = "the child of the other test"]
fn child() {
    let Some((directory, step, side, _)) = fault_of_this_child() else {
        return;
    };
    let hook = Arc::new(FaultHook::with(Fault::Kill(step, side)));
    let report = vacuum(Path::new(&directory), Some(hook));
    println!("outlived its kill: {report:?}");
}

fn vacuum(directory: &Path, hook: Option<Arc<FaultHook>>) -> VacuumReport {
    let embedded = open_later(directory, hook).unwrap();
    let done = embedded.vacuum(TABLE, false);
    runtime().block_on(done).unwrap()
}

/// The newest rows as the table's files hold them, and whether all of them are there.
fn check(directory: &Path, what: &str) -> BTreeSet<String> {
    let embedded = open_later(directory, None).unwrap();
    let options = tidegate_engine::VerifyOptions {
        with_index: true,
        memory_bytes: 1 << 20,
        spill: directory.join("verify"),
    };
    let check = runtime().block_on(embedded.reader().verify(TABLE, &options));
    let check = check.unwrap();
    assert_eq!(check.differences, Vec::<String>::new(), "{what}");
    assert_eq!(check.rows, Some(4), "{what}");
    drop(embedded);
    table_files(directory)
}

#[test]
fn a_kill_at_any_step_of_a_vacuum_loses_nothing_and_the_next_one_ends_it() {
    let scratch = scratch().unwrap();
    let base = scratch.path().join("base");
    prepare(&base);
    apply(&open(&base, None).unwrap(), &base, FAULTED).unwrap();
    let counted = scratch.path().join("counted");
    copy(&base, &counted);
    let hook = Arc::new(FaultHook::counting());
    let report = vacuum(&counted, Some(Arc::clone(&hook)));
    println!("{report:?}");
    assert!(report.files >= 2 && report.log_files >= 3, "{report:?}");
    let left = check(&counted, "without a kill");
    let steps = hook.steps();
    let stride = tidegate_simulation::tier::by_tier(3, 1);
    kill_at_steps(
        ("faults::vacuum::child", false),
        &base,
        (&steps, stride),
        |directory, what| {
            check(directory, what);
            vacuum(directory, None);
            assert_eq!(check(directory, what), left, "{what}");
        },
    );
}
