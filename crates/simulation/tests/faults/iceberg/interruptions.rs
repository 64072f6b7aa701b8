//! A process that is killed at each step of publication, and a publisher that stalls at each of its requests.

use std::fs;
use std::future::poll_fn;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;

use tidegate_change::Code;
use tidegate_delta::TableRoot;
use tidegate_iceberg::Publisher;
use tidegate_simulation::drivers::embedded::{runtime, scratch};
use tidegate_simulation::faults::{Fault, FaultHook, Side};
use tidegate_simulation::tier::by_tier;
use tidegate_simulation::toxic::{Points, ToxicStore};

use super::reader::{check, check_current};
use super::table::Table;
use crate::faults::crashes::{fault_of_this_child, killed};
use crate::faults::table::copy;

/// What is unpublished when the publisher stalls.
#[derive(Clone, Copy, Debug)]
enum Change {
    Everything,
    Batch,
    Compaction,
    Restore,
    /// From v2 to v3.
    Upgrade,
}

const CHANGES: [Change; 5] = [
    Change::Everything,
    Change::Batch,
    Change::Compaction,
    Change::Restore,
    Change::Upgrade,
];

fn prepare(directory: &Path, change: Change) {
    let table = Table::create(directory);
    table.set_outage(matches!(change, Change::Everything));
    table.apply(40, |_| false);
    table.apply(8, |id| id % 3 == 0);
    if matches!(change, Change::Restore) {
        table.compact();
    }
    table.set_outage(true);
    match change {
        Change::Everything | Change::Batch => table.apply(5, |id| id % 7 == 0),
        Change::Compaction => table.compact(),
        Change::Restore => table.restore(2),
        Change::Upgrade => {
            table.upgrade();
            table.apply(5, |id| id % 7 == 0);
        }
    }
}

/// Runs a check on the same prepared table for each step, until the check reports that there is no such step. Returns
/// that step. Iceberg files contain their location, so the table is always put back in one directory.
fn until_done(
    change: Change,
    mut steps: impl Iterator<Item = usize>,
    is_interrupted: impl Fn(&Path, usize) -> bool,
) -> usize {
    let scratch = scratch().unwrap();
    let (base, directory) = (scratch.path().join("base"), scratch.path().join("table"));
    prepare(&directory, change);
    copy(&directory, &base);
    let is_done = |step: &usize| {
        println!("{change:?}, step {step}");
        fs::remove_dir_all(&directory).unwrap();
        copy(&base, &directory);
        !is_interrupted(&directory, *step)
    };
    steps.find(is_done).unwrap()
}

/// The next batch is published, and vacuum leaves only its snapshot.
fn recover(table: &Table) {
    table.set_outage(false);
    table.apply(3, |id| id % 5 == 0);
    check_current(table);
    // The first vacuum expires snapshots in a new metadata file, and the second deletes its predecessor.
    table.vacuum();
    table.vacuum();
    check_current(table);
    for part in ["metadata.json", "list.avro", "state.json"] {
        assert_eq!(table.paths(part).len(), 1, "{:?}", table.paths(part));
    }
    assert_eq!(table.paths("tidegate-tmp"), Vec::<String>::new());
}

#[test]
#[ignore = "the child process of the kill test"]
fn child() {
    let Some((directory, step, side, _)) = fault_of_this_child() else {
        return;
    };
    let faults = FaultHook::with(Fault::Kill(step, side));
    let table = Table::open(Path::new(&directory), faults);
    table.set_outage(false);
    table.apply(6, |id| id % 11 == 0);
    table.compact();
    table.restore(2);
    table.vacuum();
}

#[test]
fn a_kill_at_any_step_leaves_only_whole_versions() {
    kill_at_each_step(Change::Batch);
}

#[test]
fn a_kill_during_or_after_an_upgrade_leaves_only_whole_versions() {
    kill_at_each_step(Change::Upgrade);
}

fn kill_at_each_step(change: Change) {
    let steps = until_done(change, (0..).step_by(by_tier(3, 1)), |directory, step| {
        let child = "faults::iceberg::interruptions::child";
        if !killed(child, directory, (step, Side::Before), false) {
            return false;
        }
        let table = Table::open(directory, FaultHook::counting());
        let published = check(&table);
        // Maintenance continues while publication keeps failing.
        table.compact();
        table.vacuum();
        assert_eq!(check(&table), published);
        recover(&table);
        true
    });
    assert!(steps >= 30, "only {steps} steps");
}

/// Stalls another node's publisher at a point, runs maintenance, and resumes it. False if there is no such point.
fn stall(table: &Table, point: usize, others_publish: bool) -> bool {
    let points = Arc::new(Points::default());
    points.arm(Some(point), None);
    let store = ToxicStore::with_points(Arc::clone(table.root.store()), 0, Arc::clone(&points));
    let root = TableRoot::new(Arc::new(store), table.root.path().clone());
    let publisher = Publisher {
        root: &root,
        ..table.publisher()
    };
    let stale = table.head();
    let mut publication = Box::pin(publisher.publish(&stale));
    let is_stalled = poll_fn(|context| match points.is_reached() {
        true => Poll::Ready(true),
        false => publication.as_mut().poll(context).map(|done| done.is_err()),
    });
    if !runtime().block_on(is_stalled) {
        return false;
    }
    assert!(points.is_reached(), "the publication failed by itself");

    table.set_outage(!others_publish);
    table.apply(4, |id| id % 4 == 1);
    table.restore(1);
    table.vacuum();
    table.compact();
    table.vacuum();
    check(table);

    // Once a later version is published, vacuum may delete what the stalled publisher was about to read.
    if let Err(error) = runtime().block_on(publication) {
        let is_missing = matches!(error.code(), Code::NotFound | Code::TableNotFound);
        assert!(others_publish && is_missing, "{error}");
    }
    match others_publish {
        true => check_current(table),
        false => assert_eq!(check(table), Some(stale.version)),
    }
    recover(table);
    true
}

/// In the default tier, each point is paired with one of the ten situations.
#[test]
fn a_stalled_publication_cannot_undo_what_happened_meanwhile() {
    let situations = CHANGES
        .into_iter()
        .flat_map(|own| [(own, false), (own, true)]);
    for (number, (change, others_publish)) in situations.enumerate() {
        let points = (by_tier(number, 0)..).step_by(by_tier(2 * CHANGES.len(), 1));
        let points = until_done(change, points, |directory, point| {
            let table = Table::open(directory, FaultHook::counting());
            stall(&table, point, others_publish)
        });
        assert!(points >= 16, "{change:?}: only {points} points");
    }
}
