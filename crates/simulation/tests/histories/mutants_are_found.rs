//! The tests are tested themselves: the property test must find every deliberate bug in merge, apply and index, the
//! simulation every one of the commit path. A bug is on for the whole process, so each test runs in a process of its own.

use std::fmt::Display;

use tidegate_change::mutants::{Mutant, turn_on};
use tidegate_simulation::commits::run;
use tidegate_simulation::property::{Path, first_difference};
use tidegate_simulation::tier;

/// Turns on one bug after the other, and looks for each of them.
fn find_all<F: Display>(
    mutants: impl IntoIterator<Item = Mutant>,
    find: impl Fn(Mutant) -> Option<(u64, F)>,
) {
    let mut missed = Vec::new();
    for mutant in mutants {
        turn_on(Some(mutant));
        let found = find(mutant);
        turn_on(None);
        match found {
            Some((seed, what)) => println!("{mutant:?}: found by seed {seed}: {what}"),
            None => missed.push(mutant),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
#[ignore = "slow: run by `tests/run --full seeds`"]
fn every_deliberate_bug_is_found() {
    let name = "histories::mutants_are_found::every_deliberate_bug_is_found";
    if tier::reran_in_own_process(name).unwrap() {
        return;
    }
    find_all(Mutant::OF_BATCHES, |mutant| {
        let path = match mutant {
            Mutant::DeleteWinsTie
            | Mutant::StoredWinsTie
            | Mutant::LeavesOutliveDeletes
            | Mutant::HorizonIsOpen => Path::Merge,
            _ => Path::Embedded,
        };
        let seeds = match path {
            Path::Merge => tier::merge_seeds(),
            _ => tier::embedded_seeds(),
        };
        first_difference(path, 0..seeds)
    });
}

#[test]
fn every_deliberate_bug_of_the_commit_path_is_found() {
    let name = "histories::mutants_are_found::every_deliberate_bug_of_the_commit_path_is_found";
    if tier::reran_in_own_process(name).unwrap() {
        return;
    }
    find_all(Mutant::OF_COMMITS, |_| {
        let found = (0..tier::COMMIT_SEEDS).find_map(|seed| run(seed).err());
        found.map(|violation| (violation.seed, violation.what))
    });
}
