//! A stand-in for a source database. It holds the expected rows, and uses none of the code that merges changes.

use std::collections::BTreeMap;

use tidegate_change::Random;

const HEADER: &str = "order_id,store_id,cents,revision,op\n";
const STORES: i64 = 8;
const CENTS_MAX: i64 = 50_000;

/// A row of the table or of the view.
pub(super) type Row = [i64; 3];

#[derive(Clone, Copy)]
struct Order {
    store_id: i64,
    cents: i64,
}

impl Order {
    fn random(random: &dyn Random) -> Self {
        Self {
            store_id: below(random, STORES),
            cents: below(random, CENTS_MAX),
        }
    }

    fn event(self, id: i64, revision: u64) -> String {
        format!("{id},{},{},{revision},upsert\n", self.store_id, self.cents)
    }
}

#[derive(Default)]
pub(super) struct Source {
    orders: BTreeMap<i64, Order>,
    /// Changes have ids below this. It exceeds the exported ids, so that some changes are inserts.
    id_limit: i64,
    revision: u64,
}

impl Source {
    /// Adds rows that have no change events, and returns them as CSV.
    pub(super) fn add_old_rows(&mut self, rows: i64, random: &dyn Random) -> String {
        let mut export = HEADER.to_owned();
        for id in self.id_limit..self.id_limit + rows {
            let order = Order::random(random);
            self.orders.insert(id, order);
            export.push_str(&order.event(id, 0));
        }
        self.id_limit += rows + rows / 4;
        export
    }

    /// Inserts, updates and deletes rows. Returns their events as CSV, in reverse order.
    pub(super) fn change(&mut self, count: usize, random: &dyn Random) -> String {
        let mut events = Vec::with_capacity(count);
        for _ in 0..count {
            self.revision += 1;
            let id = below(random, self.id_limit);
            if below(random, 10) == 0 && self.orders.remove(&id).is_some() {
                events.push(format!("{id},,,{},delete\n", self.revision));
            } else {
                let order = Order::random(random);
                self.orders.insert(id, order);
                events.push(order.event(id, self.revision));
            }
        }
        events.reverse();
        format!("{HEADER}{}", events.concat())
    }

    /// The number of changes since the export.
    pub(super) fn changes(&self) -> u64 {
        self.revision
    }

    /// The id, store and amount of each order, sorted.
    pub(super) fn orders(&self) -> Vec<Row> {
        self.orders
            .iter()
            .map(|(id, order)| [*id, order.store_id, order.cents])
            .collect()
    }

    /// The id, number of orders and total amount of each store, sorted.
    pub(super) fn revenue(&self) -> Vec<Row> {
        let mut stores = BTreeMap::<i64, Row>::new();
        for order in self.orders.values() {
            let [_, count, cents] = stores
                .entry(order.store_id)
                .or_insert([order.store_id, 0, 0]);
            *count += 1;
            *cents += order.cents;
        }
        stores.into_values().collect()
    }
}

fn below(random: &dyn Random, limit: i64) -> i64 {
    (random.next_u64() % limit.unsigned_abs()) as i64
}
