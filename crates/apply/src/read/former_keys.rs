//! The keys that an append table's records had before its columns changed (R-K7).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray};
use tidegate_change::Result;
use tidegate_change::spec::ColumnChange;
use tidegate_decode::{Chunk, DecodePlan};
use tidegate_privacy::guard::Guard;

use super::spec::ReadSpec;
use crate::read::classify::Classifier;

/// Decodes records with the former columns.
pub(super) struct FormerPlan {
    plan: DecodePlan,
    changes: Vec<ColumnChange>,
}

/// By record number: the keys of its events.
pub(super) struct FormerKeys(HashMap<u64, VecDeque<Vec<u8>>>);

impl FormerPlan {
    /// None if the table's own columns identify its records.
    pub(super) fn new(spec: &ReadSpec) -> Result<Option<Self>> {
        let Some(former) = spec.deliveries.former_columns.spec(&spec.resolved) else {
            return Ok(None);
        };
        Ok(Some(Self {
            plan: DecodePlan::new(&former)?
                .with_order(spec.order.rules.clone())
                .with_digest_key(spec.masks()?.and_then(|masks| masks.digest_key())),
            changes: former.column_changes,
        }))
    }

    pub(super) fn keys(
        &self,
        chunk: &Chunk,
        classifier: &Classifier,
        guard: Option<&Guard>,
    ) -> Result<FormerKeys> {
        let mut all: HashMap<u64, VecDeque<Vec<u8>>> = HashMap::new();
        for batch in self.plan.decode(chunk)?.batches {
            let batch = Guard::events(guard, batch)?;
            let keys = classifier.identities(&batch, &self.changes)?;
            for (record, key) in batch.origin.rows.iter().zip(keys.as_binary::<i32>()) {
                all.entry(*record)
                    .or_default()
                    .extend(key.map(<[u8]>::to_vec));
            }
        }
        Ok(FormerKeys(all))
    }
}

impl FormerKeys {
    /// Replaces the keys of some events. One that is invalid with the former columns was never stored, and keeps its key.
    pub(super) fn replace(&mut self, keys: &mut ArrayRef, records: &[u64]) {
        let events = records.iter().zip(keys.as_binary::<i32>());
        let replaced = events.map(|(record, own)| {
            let former = self.0.get_mut(record).and_then(VecDeque::pop_front);
            former.or_else(|| own.map(<[u8]>::to_vec))
        });
        *keys = Arc::new(replaced.collect::<BinaryArray>());
    }
}
