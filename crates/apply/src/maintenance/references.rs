//! The files that a version refers to through Tidegate's domains.

use tidegate_change::Result;
use tidegate_delta::TableSnapshot;

use crate::merge::key_changes::journal::Journal;
use crate::table::progress::{STATE, StateManifest, index_of, rejects_files};

/// Files beside the data that a version names, with their bytes where it says so: hidden state, index runs,
/// rejects.
///
/// # Errors
/// `CORRUPT` when a domain is not what it should be.
pub fn hidden_files(snapshot: &TableSnapshot) -> Result<Vec<(String, Option<u64>)>> {
    let states: StateManifest = snapshot.domain(STATE)?;
    let mut runs = index_of(snapshot).runs;
    runs.retain(|run| run.inline.is_none());
    let rejects = rejects_files(snapshot)?;
    let journal = Journal::of(snapshot)?.files.into_iter();
    let states = states.files.into_iter();
    Ok(states
        .map(|file| (file.path, Some(file.bytes)))
        .chain(journal.map(|file| (file.path, Some(file.bytes))))
        .chain(runs.into_iter().map(|run| (run.path, Some(run.bytes))))
        .chain(rejects.into_iter().map(|file| (file.path, None)))
        .chain(
            crate::read::privacy::ledger::Erasures::of(snapshot)?
                .file
                .map(|path| (path, None)),
        )
        .collect())
}
