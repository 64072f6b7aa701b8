//! What a table holds of a selection, and what its erasure would rewrite.

use std::collections::BTreeSet;

use arrow::array::RecordBatch;
use serde_json::Value;
use tidegate_change::{Code, Result, Warning, WarningCode};
use tidegate_delta::dv;
use tidegate_privacy::hashes::ErasedHash;
use tidegate_privacy::ledger::Entry;

use super::files::{File, Listing};
use super::finder::{Found, ScanTask, Scanner};
use super::selection::Selection;
use super::traces;
use crate::read::privacy::ledger::{Erasures, Ledger, Rewritten};
use crate::table::TableView;

/// What an erasure would do to a version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// The selected keys, and those of an unfinished erasure.
    pub hashes: BTreeSet<ErasedHash>,
    /// The selected keys that neither this erasure nor an earlier one has found.
    pub unmatched: BTreeSet<ErasedHash>,
    /// What it would remove.
    pub rewritten: Rewritten,
    /// Whether earlier versions must be deleted: some version has a match, or an erasure is unfinished.
    pub has_match: bool,
    /// Whether its keys are new and have no match, so that it would only continue another erasure.
    pub only_continues: bool,
    /// Whether the ledger has the whole selection already.
    pub is_recorded: bool,
    /// The sequences of the selected rows as JSON, if they have personal values.
    pub sequences: BTreeSet<String>,
    /// What it would not reach.
    pub warnings: Vec<Warning>,
}

impl Estimate {
    pub(super) fn has_sequence(&self, sequence: &Value) -> bool {
        !self.sequences.is_empty() && self.sequences.contains(&sequence.to_string())
    }

    /// Warns about the personal sequences that must stay.
    fn check_floors(&mut self, ledger: &Ledger, selection: &Selection, watermark: &Value) {
        let entries = selection
            .hashes
            .iter()
            .filter_map(|hash| ledger.get(Some(*hash)));
        for entry in entries.filter(|entry| entry.has_erased_floor) {
            // Once the watermark has advanced, a repetition replaces the floor and deletes the versions that have it.
            self.has_match |= entry.floor != *watermark;
            self.sequences.insert(entry.floor.to_string());
        }
        let is_kept = |(hash, entry): (ErasedHash, &Entry)| {
            entry.has_returned
                && !selection.hashes.contains(&hash)
                && self.has_sequence(&entry.floor)
        };
        let message = if self.has_sequence(watermark) {
            "the table's watermark keeps a value of an erased row, because sequence_by includes a key or a text; erase \
             the same keys again after the table has received a later event"
        } else if ledger.entries().any(is_kept) {
            "the record of an earlier erasure keeps the sequence of an erased row, which includes a key or a text; it \
             stays until the keys that `verify --erased` lists as returned are erased again"
        } else {
            return;
        };
        self.warnings
            .push(Warning::new(WarningCode::ErasureIncomplete, message));
    }
}

/// Searches those of some files that the selection has not examined yet.
async fn examine(
    scanner: &dyn Scanner,
    selection: &Selection,
    keys: Option<&RecordBatch>,
    mut files: Vec<File>,
) -> Result<()> {
    if selection.has_no_hashes() {
        return Ok(());
    }
    files.retain(|file| !selection.hints.examined().contains_key(file.path()));
    let task = ScanTask {
        files,
        ..ScanTask::new(&selection.hashes | &selection.aliases, keys)?
    };
    scanner
        .scan(task, &mut |results| {
            selection.hints.examined().extend(results);
        })
        .await
}

/// The files of a version that must be rewritten, each with what it holds of the selection.
pub(crate) async fn holders(
    table: &TableView,
    selection: &Selection,
    scanner: &dyn Scanner,
) -> Result<Vec<(File, Found)>> {
    let keys = selection.keys(table)?;
    examine(
        scanner,
        selection,
        keys.as_ref(),
        File::for_keys(table, keys.as_ref())?,
    )
    .await?;
    let examined = selection.hints.examined();
    let holder = |file: File| {
        let found = examined.get(file.path()).cloned().unwrap_or_default();
        (!found.positions.is_empty() || selection.purges(&file)).then_some((file, found))
    };
    Ok(File::for_keys(table, None)?
        .into_iter()
        .filter_map(holder)
        .collect())
}

/// Adds what replacing some files removes.
pub(crate) async fn count(
    table: &TableView,
    holders: &[(File, Found)],
    rewritten: &mut Rewritten,
) -> Result<()> {
    for (file, found) in holders {
        match file {
            File::Data(add) => {
                let dead = dv::of_file(&table.root, add).await?;
                let live = found
                    .positions
                    .iter()
                    .filter(|row| !dead.contains(u64::from(**row)));
                rewritten.rows_deleted += live.count() as u64;
            }
            File::Rejects(_) => rewritten.rejects_deleted += found.positions.len() as u64,
            File::State(..) | File::Earlier(_) => {}
        }
        rewritten.files_rewritten += 1;
        rewritten.bytes_rewritten += file.bytes();
    }
    Ok(())
}

/// Changes nothing. It reads the files of earlier versions only for keys that the current one lacks.
pub(crate) async fn estimate(
    table: &TableView,
    selection: &Selection,
    scanner: &dyn Scanner,
) -> Result<Estimate> {
    let ledger = Ledger::load(&table.root, &table.snapshot).await?;
    let holders = holders(table, selection, scanner).await?;
    let is_recorded = |hash: &ErasedHash| {
        ledger
            .get(Some(*hash))
            .is_some_and(|entry| !entry.has_returned && (entry.is_blocked || !selection.blocks))
    };
    let mut estimate = Estimate {
        hashes: selection.hashes.clone(),
        has_match: selection.has_match || !holders.is_empty(),
        is_recorded: selection
            .hashes
            .iter()
            .chain(&selection.aliases)
            .all(is_recorded),
        warnings: selection.warnings.clone(),
        ..Estimate::default()
    };
    estimate.hashes.extend(
        ledger
            .keys()
            .filter(|(_, entry)| entry.is_pending)
            .map(|(hash, _)| hash),
    );
    count(table, &holders, &mut estimate.rewritten).await?;
    estimate.sequences = Box::pin(traces::erased_sequences(table, &holders)).await?;
    estimate.check_floors(&ledger, selection, table.progress.highest_watermark());

    // No file has received a key since it was recorded, unless it has returned.
    let mut missing = selection.hashes.clone();
    missing.retain(|hash| {
        ledger
            .get(Some(*hash))
            .is_none_or(|entry| entry.has_returned)
    });
    remove_found(&mut missing, selection);
    if !missing.is_empty() {
        let is_traced = Box::pin(search_earlier(
            table,
            selection,
            scanner,
            estimate.has_match,
        ))
        .await?;
        estimate.has_match |= is_traced;
    }
    estimate.unmatched = selection.hashes.clone();
    estimate.unmatched.retain(|hash| {
        ledger
            .get(Some(*hash))
            .is_none_or(|entry| entry.is_unmatched)
    });
    estimate.has_match |= remove_found(&mut estimate.unmatched, selection);
    if Erasures::of(&table.snapshot)?.unfinished.is_some() {
        estimate.only_continues = !estimate.has_match && !estimate.is_recorded;
        estimate.has_match = true;
    }
    let has_keys = !selection.hashes.is_empty();
    let was_erased = has_keys && estimate.unmatched.is_empty();
    if !estimate.has_match
        && !was_erased
        && Box::pin(traces::has_unattributed_bounds(table, has_keys)).await?
    {
        let message = format!(
            "if the rows were deleted and vacuumed earlier, the log may still have their values as the minimum or maximum \
             of a file or key range; `tidegate table hide {} --derived` deletes all earlier versions and the rejects",
            table.resolved.spec.name
        );
        estimate
            .warnings
            .push(Warning::new(WarningCode::ErasureUnverified, message));
    }
    Ok(estimate)
}

/// Removes the keys that an examined file holds. Returns whether any file holds a key of the selection.
fn remove_found(keys: &mut BTreeSet<ErasedHash>, selection: &Selection) -> bool {
    let mut is_found = false;
    for hash in selection
        .hints
        .examined()
        .values()
        .flat_map(|found| &found.hashes)
    {
        keys.remove(hash);
        is_found = true;
    }
    is_found
}

/// Examines the files of earlier versions. Returns whether something else may hold a key.
async fn search_earlier(
    table: &TableView,
    selection: &Selection,
    scanner: &dyn Scanner,
    has_match: bool,
) -> Result<bool> {
    let keys = selection.keys(table)?;
    let listing = Listing::of(table).await?;
    match examine(
        scanner,
        selection,
        keys.as_ref(),
        listing.earlier_files(table)?,
    )
    .await
    {
        // The erasure deletes that file anyway.
        Err(error) if has_match && error.code() == Code::Corrupt => return Ok(true),
        result => result?,
    }
    if has_match {
        return Ok(false);
    }
    let is_in_index = match &keys {
        Some(keys) => traces::in_index(table, keys).await?,
        None => selection.was_in_index,
    };
    Ok(is_in_index
        || Box::pin(traces::in_log(
            table,
            &listing,
            &selection.hashes,
            keys.as_ref(),
        ))
        .await?)
}
