//! Key changes take unavailable values along (R-K6), before anything is merged.
//!
//! - `journal`: the files in which the table keeps recent key changes and deleted rows for later batches;
//! - `occupancy`: whether keys have the rows that their events expect;
//! - `linked`: the keys that one task must merge together;
//! - `links`: which of those the batch affects, and which it adds;
//! - `chains`: their events, in groups that fit in memory;
//! - `windows`: the values, computed for as many rows at a time as fit in memory.

mod chains;
pub(crate) mod journal;
pub(crate) mod linked;
mod links;
mod occupancy;
mod windows;

use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tidegate_change::key::CanonicalKeys;
use tidegate_change::sequence::normalize_floats;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Error, IndexHash, Result, Warning, WarningCode};
use tidegate_delta::actions::Action;
use tidegate_merge::Revisions;

use crate::events::backlog::Backlog;
use crate::events::partition::{Picked, Regrouped};
use crate::merge::slice::SliceMeans;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;
use chains::Chains;
use journal::{Abandoned, Journal, JournalChanges};
use links::Links;
pub(super) use occupancy::heads::latest_sequences;
use windows::Windows;

/// Seed of the hashes that keys are matched by. Nothing stored depends on it.
const SEED: u64 = 0x6361_7272;

/// What a merge task did about key changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyChanges {
    /// What it changed in the journal.
    pub(crate) journal: JournalChanges,
    /// Key changes that began to wait for events.
    pub(crate) pending: u64,
    /// Upserts that precede a key change which the journal no longer has.
    pub(crate) too_late: u64,
    /// Keys that had two rows, of which the events do not tell the outcome (R-K10).
    #[serde(default)]
    pub(crate) undetermined: u64,
    /// Updates with an unavailable value that no event can supply any more.
    #[serde(default)]
    pub(crate) incomplete: u64,
    /// MongoDB documents that were deleted by their move to another shard.
    #[serde(default)]
    pub(crate) moved: u64,
}

impl KeyChanges {
    pub(crate) fn add(&mut self, other: Self) {
        self.journal.add(other.journal);
        self.pending += other.pending;
        self.too_late += other.too_late;
        self.undetermined += other.undetermined;
        self.incomplete += other.incomplete;
        self.moved += other.moved;
    }

    /// The warnings, given what left the journal.
    pub(crate) fn warnings(&self, abandoned: Abandoned) -> impl Iterator<Item = Warning> {
        let unresolved = |message: &str| Warning::new(WarningCode::UnresolvedValues, message);
        let all = [
            pending_warning().times(self.pending),
            unresolved(
                "the old key's delete of a key change never arrived, so unchanged values of the new row may be NULL \
                 or stale; snapshot the table again",
            )
            .times(abandoned.changes),
            incomplete_warning().times(self.journal.watched.incomplete()),
            unresolved(
                "an update omitted an unchanged value of a row that the table did not have, so it is NULL; snapshot \
                 the table again, and set REPLICA IDENTITY FULL to prevent this",
            )
            .times(self.incomplete + abandoned.keys.incomplete),
            unresolved(
                "a key change moved a row onto a key that still had one, and the events do not tell which of them \
                 changed next, so a row may be missing or wrong; snapshot the table again",
            )
            .times(self.undetermined + abandoned.keys.doubled),
            unresolved(
                "events arrived that are older than a key change which the table no longer tracks; unless this is a \
                 replay, unchanged values of the new row may be stale, so snapshot the table again",
            )
            .times(self.too_late),
            Warning::new(
                WarningCode::DocumentMoved,
                "a transaction inserted an _id that had a document and then deleted it, as when a document moves to \
                 another shard, which loses the document",
            )
            .with_remedy("load a new table with source.shard_key")
            .times(self.moved),
        ];
        all.into_iter().filter(|warning| warning.count > 0)
    }
}

fn pending_warning() -> Warning {
    let message = "a key change is waiting for the old key's events, so unchanged values of the new row may be NULL or \
                   stale; this clears when they arrive, otherwise check that every partition is read";
    Warning::new(WarningCode::KeyChangePending, message)
}

fn incomplete_warning() -> Warning {
    let message = "an update omitted an unchanged value of a row that the table does not have, so it is NULL; this \
                   clears when the whole row arrives, otherwise snapshot the table again";
    Warning::new(WarningCode::UnresolvedValues, message)
}

/// The lasting warnings that a batch's actions end, because nothing is waiting for events any more.
///
/// # Errors
/// `CORRUPT` if the actions hold an invalid journal.
pub fn ended_warning(actions: &[Action]) -> Result<Vec<Warning>> {
    for action in actions {
        if let Action::Domain(domain) = action
            && domain.domain == journal::DOMAIN
        {
            let journal: Journal = domain.value()?;
            let is_waiting = journal.files.iter().any(|file| file.waiting > 0);
            let is_incomplete = journal.watched.iter().any(|key| key.is_incomplete());
            let ended = [
                (!is_waiting).then(pending_warning),
                (!is_incomplete).then(incomplete_warning),
            ];
            return Ok(ended.into_iter().flatten().collect());
        }
    }
    Ok(Vec::new())
}

/// The result of [`carry`].
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub report: KeyChanges,
    /// Unavailable values that stay unknown.
    pub unresolved: u64,
    pub revisions: Revisions,
}

/// Fills in the key changes of a batch, and adds revisions for those of earlier batches. The backlog may be a
/// part of a batch with `batch_deletes`.
///
/// # Errors
/// Storage failures.
pub(crate) async fn carry(
    means: &SliceMeans,
    backlog: &mut Backlog,
    bytes_max: usize,
    batch_deletes: u64,
    departures: &mut KeptBatches,
) -> Result<Outcome> {
    let table = &*means.table;
    if means.snapshot.is_some() || table.layout.position.is_some() {
        return Ok(Outcome::default());
    }
    let journal = Journal::of(&table.snapshot)?;
    let report = Box::pin(occupancy::check(means, &journal.watched, backlog)).await?;
    let keeps_deletes = backlog.deletes() > 0 && keeps_deletes(table, &journal);
    let is_empty = journal.files.is_empty() && journal.horizon.is_null();
    if !backlog.has_key_changes() && !keeps_deletes && is_empty {
        return Ok(Outcome {
            report,
            ..Outcome::default()
        });
    }
    let deletes_max = usize::from(keeps_deletes) * deletes_kept(backlog.deletes(), batch_deletes);
    let links = Links::find(means, &journal, backlog, deletes_max).await?;
    let mut windows = Windows::new(
        means,
        &journal,
        &links,
        backlog.carried(),
        bytes_max,
        departures,
    );
    if !links.affected.is_empty() {
        let groups = Chains::of(&links.affected).extract(backlog, &links.affected, bytes_max)?;
        backlog.drop_lacking()?;
        for group in groups {
            let parts = group.events.load()?;
            let layout = &table.layout;
            let events = Regrouped {
                parts: &parts,
                layout,
            }
            .gather(&Picked::All)?;
            drop(parts);
            Box::pin(windows.run(&events, &group.links, backlog)).await?;
        }
    }
    let mut outcome = windows.finish();
    outcome.report.add(report);
    Ok(outcome)
}

/// How many of its deletes a part of a batch keeps in the journal: all, or its share of the limit.
fn deletes_kept(own: u64, batch: u64) -> usize {
    let limit = links::DELETES_MAX as u64;
    let share = own
        .saturating_mul(limit)
        .div_ceil(batch.max(own).max(limit));
    usize::try_from(share).unwrap_or(links::DELETES_MAX)
}

/// Whether a delete may be the first half of a key change whose second half lacks values and comes in a later batch.
fn keeps_deletes(table: &TableView, journal: &Journal) -> bool {
    let format = table.resolved.spec.source.format;
    let is_split = matches!(format, SourceFormat::Debezium | SourceFormat::DebeziumFlat);
    let can_be_large = |own: &DataType| !own.is_primitive() && *own != DataType::Boolean;
    let mut columns = table.layout.payload_columns();
    // MySQL logs whole rows, unless the table has shown otherwise.
    is_split
        && columns.any(|column| can_be_large(&column.data_type))
        && (!has_binlog_positions(table) || journal.has_changes())
}

fn has_binlog_positions(table: &TableView) -> bool {
    matches!(&table.layout.sequence_type, Some(DataType::Struct(members)) if members.find("pos").is_some())
}

fn hashes(keys: &[ArrayRef]) -> Result<Vec<IndexHash>> {
    Ok(CanonicalKeys::encode(keys)?.index_hashes(SEED))
}

/// The hashes of keys that may be unknown, which NULL stands for.
fn known_hashes(keys: &[ArrayRef]) -> Result<Vec<Option<IndexHash>>> {
    let len = keys.first().map_or(0, |column| column.len());
    let is_known = |row: &u32| keys.iter().all(|column| column.is_valid(*row as usize));
    let rows =
        UInt32Array::from_iter_values((0u32..).take(len).filter(is_known).collect::<Vec<_>>());
    let gather = |column: &ArrayRef| match take(column, &rows, None) {
        Ok(known) => Ok(normalize_floats(&known)),
        Err(e) => Err(Error::internal("failed to gather old keys").with_source(e)),
    };
    let known = hashes(&keys.iter().map(gather).collect::<Result<Vec<_>>>()?)?;
    let mut all = vec![None; len];
    for (row, hash) in rows.values().iter().zip(known) {
        all[*row as usize] = Some(hash);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_range_keeps_its_share_of_the_deletes_of_a_batch() {
        assert_eq!(deletes_kept(50_000, 60_000), 50_000);
        assert_eq!(deletes_kept(400_000, 0), 250_000);
        assert_eq!(deletes_kept(400_000, 500_000), 200_000);
    }
}
