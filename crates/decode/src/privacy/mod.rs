//! What decoding does for a table with hidden columns: it keeps their values out of stored digests, and notes the order
//! of fields, which shows a rename that reuses a name.

pub(crate) mod defaults;
pub(crate) mod samples;

use tidegate_change::Digest;
use tidegate_change::spec::{Hiding, Mask};

use crate::order::Digests;
use crate::plan::DecodePlan;
use crate::scan::Raw;

/// Most orders of fields that a batch reports.
const ORDERS_MAX: usize = 256;

impl DecodePlan {
    /// Sets the key without which no stored digest reveals a hashed value.
    #[must_use]
    pub fn with_digest_key(mut self, key: Option<Digest>) -> Self {
        self.digest_key = key;
        self
    }

    /// Adds a column's value to a digest that may be stored.
    pub(crate) fn chain_value(&self, digest: u64, column: usize, value: &[u8]) -> u64 {
        let hiding = self.columns.get(column).and_then(|column| column.hiding);
        match (hiding, &self.digest_key) {
            (None, _) => Digests::chain(digest, value),
            (Some(Hiding::Masked(Mask::Hash)), Some(key)) => {
                Digests::chain(digest, &Digest::of(&[key.0.as_slice(), value].concat()).0)
            }
            (Some(_), _) => digest,
        }
    }

    /// The digest of a Kafka record's key, which has the values of the key columns.
    pub(crate) fn record_key_digest(&self, key: &[u8]) -> u64 {
        let is_hidden = |at: &&usize| {
            self.columns
                .get(**at)
                .is_some_and(|own| own.hiding.is_some())
        };
        match self.keys.iter().find(is_hidden) {
            Some(column) => self.chain_value(0, *column, key),
            None => Digests::chain(0, key),
        }
    }
}

/// Appends an order of fields, unless it repeats the last one. A full list keeps only new ones.
pub(crate) fn push_order<T: PartialEq>(orders: &mut Vec<T>, order: T) {
    let is_wanted = orders.len() < ORDERS_MAX / 2 || !orders.contains(&order);
    if orders.last() != Some(&order) && is_wanted && orders.len() < ORDERS_MAX {
        orders.push(order);
    }
}

/// Where the value of a column is. All values of a row are slices of one text.
fn address(slots: &[Option<Raw<'_>>], column: usize) -> Option<usize> {
    Some(slots.get(column)?.as_ref()?.0.as_ptr().addr())
}

/// Whether a row has exactly these columns, in this order.
fn has_order(slots: &[Option<Raw<'_>>], order: &[usize]) -> bool {
    order.len() == slots.iter().flatten().count()
        && order
            .first()
            .is_some_and(|column| address(slots, *column).is_some())
        && order
            .iter()
            .map(|column| address(slots, *column))
            .is_sorted()
}

/// Notes the order of a row's columns.
pub(crate) fn observe_order(orders: &mut Vec<Vec<usize>>, slots: &[Option<Raw<'_>>]) {
    if !orders.last().is_some_and(|last| has_order(slots, last)) {
        let mut order =
            Vec::from_iter((0..slots.len()).filter(|column| address(slots, *column).is_some()));
        order.sort_by_key(|column| address(slots, *column));
        push_order(orders, order);
    }
}
