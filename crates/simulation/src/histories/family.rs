//! Kinds of histories. Each has its own range of seeds, so adding one leaves the histories of other seeds unchanged.

use std::ops::Range;

use serde_json::json;
use tidegate_change::spec::IgnoreNull;

use super::tables::{Table, random_table};
use crate::dice::Dice;
use crate::scenario::{Batch, JsonRow};

const FAMILY_SEEDS: u64 = 1_000_000_000;

/// What the histories of a range of seeds have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// SCD 0 and 1, soft delete, insert-only and append.
    Current = 0,
    /// SCD 2.
    History = 1,
    /// Snapshots as SCD 1 or 2.
    Snapshots = 2,
    /// SCD 1 or 2 with a column that appears in a later batch.
    NewColumn = 3,
    /// SCD 1 or 2 with partial updates and purged tombstones.
    Purges = 4,
}

impl Family {
    /// The first seeds of the family.
    #[must_use]
    pub fn seeds(self, count: u64) -> Range<u64> {
        let first = self as u64 * FAMILY_SEEDS;
        first..first + count
    }

    pub(super) fn of(seed: u64) -> Self {
        let all = [
            Self::History,
            Self::Snapshots,
            Self::NewColumn,
            Self::Purges,
        ];
        all.into_iter()
            .find(|own| *own as u64 == seed / FAMILY_SEEDS)
            .unwrap_or(Self::Current)
    }

    pub(super) fn table(self, dice: &Dice, batches: usize) -> Table {
        let mut table = random_table(dice, batches);
        if self == Self::Current {
            return table;
        }
        while !self.accepts(&table) {
            table = random_table(dice, batches);
        }
        let spec = &mut table.spec;
        if self == Self::History || dice.percent(50) {
            (spec.scd, spec.soft_delete, spec.truncate_when) = (2, false, None);
            let some = dice.some_of(&spec.source_columns[..spec.declared_count()], 40);
            spec.track_history = dice
                .pick(&[None, Some(json!(some)), Some(json!({"except": some}))])
                .clone();
        }
        if self == Self::Snapshots {
            spec.from_snapshot = Some(true.into());
            spec.types.insert("(version)".into(), "long".into());
            spec.ignore_null_updates = IgnoreNull::default();
            (spec.sequence_by, spec.delete_when, spec.truncate_when) = (None, None, None);
            (spec.columns_to_update, spec.on_invalid) = (None, None);
        }
        table
    }

    fn accepts(self, table: &Table) -> bool {
        let spec = &table.spec;
        let fits = match self {
            Self::Current | Self::History => true,
            Self::Snapshots => spec.columns_to_update.is_none() && !table.evolves(),
            Self::NewColumn => table.evolves(),
            Self::Purges => !table.row_mode && spec.tombstone_retention_s.is_some(),
        };
        fits && spec.scd == 1 && spec.mode() == "cdc"
    }
}

/// Turns batches of events into snapshots: mostly in order, mostly with distinct keys, and with many unchanged rows.
pub(super) fn as_snapshots(dice: &Dice, keys: &[String], batches: &mut [Batch]) {
    let mut previous = Vec::new();
    for (number, batch) in batches.iter_mut().enumerate() {
        batch.version = Some(json!(if dice.percent(90) { number } else { number / 2 }));
        for mut row in std::mem::take(&mut batch.events) {
            let key: Vec<_> = keys.iter().map(|name| row.get(name).cloned()).collect();
            let has_key = |other: &&JsonRow| {
                keys.iter()
                    .zip(&key)
                    .all(|(name, own)| other.get(name) == own.as_ref())
            };
            if let Some(old) = previous.iter().find(has_key).filter(|_| dice.percent(60)) {
                for (name, value) in &mut row {
                    // The text of invalid values cannot be written to every format.
                    if let Some(old) = old.get(name).filter(|old| **old != "abc") {
                        *value = old.clone();
                    }
                }
            }
            if !batch.events.iter().any(|other| has_key(&other)) || dice.percent(2) {
                batch.events.push(row);
            }
        }
        previous.clone_from(&batch.events);
    }
}
