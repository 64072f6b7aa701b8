//! The changes of the ledger with which an erasure begins and ends.

use tidegate_change::{AttemptId, Result};
use tidegate_delta::actions::Action;
use tidegate_delta::{TableRoot, TableSnapshot, names};
use tidegate_privacy::ledger::LogEnd;

use super::estimate::Estimate;
use super::selection::Selection;
use crate::read::privacy::ledger::{Erasures, Ledger};
use crate::table::TableView;
use crate::table::progress::sequence_from_json;

/// The actions that enter a selection in the ledger, and store `erasures` with it.
///
/// Every event up to the table's highest watermark counts as older than the erasure.
pub(crate) async fn enter(
    table: &TableView,
    selection: &Selection,
    estimate: &Estimate,
    mut erasures: Erasures,
) -> Result<[Action; 2]> {
    let mut ledger = Ledger::load(&table.root, &table.snapshot).await?;
    let watermark = table.progress.highest_watermark();
    let latest = sequence_from_json(&table.encoder, watermark)?;
    // An earlier erasure took its floor from a row that is erased now. A new record keeps it, for its late events.
    let exposed = ledger
        .entries()
        .filter(|(_, entry)| !entry.has_returned && estimate.has_sequence(&entry.floor));
    for hash in Vec::from_iter(exposed.map(|(hash, _)| hash)) {
        ledger.change(hash, |entry| {
            entry.has_erased_floor &= entry.floor == *watermark;
            entry.floor = watermark.clone();
        });
    }
    let log_end = selection.source_position.map(|position| LogEnd {
        epoch: table.snapshot.version.next().0.cast_signed(),
        position,
    });
    for hash in selection.hashes.iter().chain(&selection.aliases) {
        ledger.change(*hash, |entry| {
            entry.has_erased_floor &= entry.floor == *watermark;
            if !sequence_from_json(&table.encoder, &entry.floor).is_ok_and(|floor| floor > latest) {
                entry.floor = watermark.clone();
            }
            entry.has_erased_floor |= estimate.has_sequence(watermark);
            entry.source_time = entry.source_time.max(selection.source_time);
            entry.erased_ms = entry.erased_ms.max(selection.erased_ms);
            entry.log_end = log_end.or(entry.log_end);
            entry.is_pending = erasures.unfinished.is_some();
            entry.has_returned = false;
            entry.is_blocked |= selection.blocks;
            entry.is_alias = !selection.hashes.contains(hash);
            entry.is_unmatched = estimate.unmatched.contains(hash);
        });
    }
    let path = names::state_file(table.attempt, table.next_file());
    let changes = ledger.write(&table.root, &path).await?;
    erasures.file = Some(path);
    erasures
        .alias_columns
        .extend(selection.alias_columns.iter().cloned());
    Ok([Action::Domain(changes), erasures.action()?])
}

/// The actions that end an erasure, after which its keys can get newer events.
///
/// # Errors
/// Storage failures.
pub async fn finish(
    root: &TableRoot,
    snapshot: &TableSnapshot,
    attempt: AttemptId,
) -> Result<Vec<Action>> {
    let mut ledger = Ledger::load(root, snapshot).await?;
    let pending = Vec::from_iter(
        ledger
            .entries()
            .filter(|(_, entry)| entry.is_pending)
            .map(|(hash, _)| hash),
    );
    pending
        .into_iter()
        .for_each(|hash| ledger.change(hash, |entry| entry.is_pending = false));
    let path = names::state_file(attempt, 0);
    let changes = ledger.write(root, &path).await?;
    let erasures = Erasures {
        file: Some(path),
        unfinished: None,
        warnings: Vec::new(),
        ..Erasures::of(snapshot)?
    };
    Ok(vec![Action::Domain(changes), erasures.action()?])
}
