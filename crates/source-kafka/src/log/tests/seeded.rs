//! Random histories of a log, its tables and the checkpoint.
//!
//! After every complete run, a table has exactly its records, or fails with `EXPIRED`. If both the table and the
//! checkpoint were lost, it stops as in a new pipeline, because of `INCOMPLETE_HISTORY`. Until records are given up or
//! replayed, each is committed once. `TIDEGATE_TEST_LOG_SEEDS` sets the number of histories.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use tidegate_change::{Code, TableVersion};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::fake::partition;
use super::rig::Rig;

const TABLES: [&str; 3] = ["a", "b", "c"];
const STEPS: u64 = 40;

struct History {
    rig: Rig,
    seed: u64,
    draws: u64,
    /// The rows that each table must have.
    expected: BTreeMap<&'static str, BTreeSet<i64>>,
    /// Tables whose count of events is no longer their count of rows.
    replayed: BTreeSet<&'static str>,
    /// Rows that were given up by accepting a gap.
    excused: BTreeSet<i64>,
    /// A table whose entry in the pipeline file is invalid.
    broken: Option<&'static str>,
    has_expired: bool,
    has_lost_checkpoint: bool,
}

impl History {
    fn below(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed) % bound
    }

    fn table(&mut self) -> &'static str {
        TABLES[usize::try_from(self.below(3)).unwrap()]
    }

    /// `a` and `b` share a topic.
    fn produce(&mut self) {
        for _ in 0..=self.below(8) {
            let (table, number) = (self.table(), i32::from(self.below(2) == 0));
            let place = partition(if table == "c" { "own" } else { "both" }, number);
            let id = self.rig.log.append(&place, table);
            self.expected.entry(table).or_default().insert(id);
            if self.below(6) == 0 {
                // An offset without a record, as for a transaction marker.
                self.rig.log.change(&place, |segment| segment.end += 1);
            }
        }
    }

    /// Deletes what the driver has acknowledged or, sometimes, more.
    fn expire(&mut self) {
        let is_early = self.below(3) == 0;
        let acknowledged = self.rig.log.state().acknowledged.clone();
        for (place, offset) in acknowledged {
            self.rig.log.change(&place, |segment| {
                segment.start = if is_early {
                    segment.end
                } else {
                    offset.max(segment.start)
                };
            });
            self.has_expired = true;
        }
    }

    async fn step(&mut self) {
        let table = self.table();
        let version = self.rig.version(table).await;
        match (self.below(16), version) {
            (0, Some(TableVersion(head @ 2..))) => {
                let earlier = TableVersion(1 + self.below(head - 1));
                self.rig.restore(table, earlier).await;
                self.replayed.insert(table);
            }
            // Without a checkpoint or a position, expired records leave no trace.
            (1, Some(_)) if !self.has_expired => {
                let tables = self.rig.tables();
                Box::pin(tables.drop_table(table, false)).await.unwrap();
                self.rig.events.lock().unwrap().remove(table);
            }
            (2, _) if !self.has_expired => {
                self.rig.lose_checkpoint().await;
                self.has_lost_checkpoint = true;
            }
            (3 | 10, _) if self.draws > 60 && self.seed % 2 == 1 => self.expire(),
            (4, _) => {
                self.broken = self.broken.xor(Some(table));
                self.rig.rules = match self.broken {
                    None => json!([{}]),
                    Some(table) => json!([{}, {"match": table, "keys": ["absent"]}]),
                };
            }
            (5 | 6, _) => {
                self.rig.log.state().probes_left = Some(self.below(5));
                if let Err(error) = self.rig.run().await {
                    assert_eq!(error.code(), Code::Unavailable, "seed {}", self.seed);
                }
                self.rig.log.state().probes_left = None;
            }
            (7..=9, _) => self.check().await,
            _ => self.produce(),
        }
    }

    async fn check(&mut self) {
        let (failures, seed) = (self.rig.run().await.unwrap(), self.seed);
        for table in TABLES {
            let ids = self.rig.ids(table).await;
            let expected = self.expected.get(table).cloned().unwrap_or_default();
            assert!(ids.is_subset(&expected), "seed {seed}: {table}");
            let lacking: BTreeSet<_> = &(&expected - &ids) - &self.excused;
            match failures.get(table).map(String::as_str) {
                Some(_) if self.broken == Some(table) => {}
                Some("EXPIRED" | "TABLE_WOULD_DIFFER") if self.has_expired => {
                    self.accept_gap(table, &lacking).await;
                }
                Some(code) => panic!("seed {seed}: {table} failed with {code}"),
                // A source table whose records all expired unread is unknown.
                None if self.has_expired && self.rig.version(table).await.is_none() => {}
                None if self.has_lost_checkpoint && !lacking.is_empty() => {
                    let warnings = self.rig.warnings(table).await;
                    let has_warned = warnings.iter().any(|code| code == "INCOMPLETE_HISTORY");
                    assert!(has_warned, "seed {seed}: {table} lacks {lacking:?}");
                    assert!(lacking.is_disjoint(&self.retained()), "seed {seed}");
                    self.excused.extend(lacking);
                }
                None => assert_eq!(lacking, BTreeSet::new(), "seed {seed}: {table}"),
            }
            if !self.replayed.contains(table) {
                let events = self.rig.events.lock().unwrap().get(table).copied();
                assert_eq!(
                    events.unwrap_or(0),
                    ids.len() as u64,
                    "seed {seed}: {table}"
                );
            }
        }
    }

    /// The rows whose records are still in the log.
    fn retained(&self) -> BTreeSet<i64> {
        let state = self.rig.log.state();
        let records = state.partitions.values().flat_map(|s| s.records.values());
        records.map(|record| record.id).collect()
    }

    async fn accept_gap(&mut self, table: &'static str, lacking: &BTreeSet<i64>) {
        self.excused.extend(lacking - &self.retained());
        self.replayed.insert(table);
        self.rig.seek(Some(table), "earliest").await;
        let failures = self.rig.run().await.unwrap();
        assert_eq!(failures.get(table), None, "seed {}", self.seed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_table_is_complete_or_fails() {
    let seeds: u64 =
        std::env::var("TIDEGATE_TEST_LOG_SEEDS").map_or(8, |count| count.parse().unwrap());
    let first: u64 = std::env::var("TIDEGATE_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    for seed in first..first + seeds {
        let mut history = History {
            rig: Rig::new().await,
            seed,
            draws: 0,
            expected: BTreeMap::new(),
            replayed: BTreeSet::new(),
            excused: BTreeSet::new(),
            broken: None,
            has_expired: false,
            has_lost_checkpoint: false,
        };
        history.rig.log.state().is_exclusive = seed % 4 >= 2;
        history.produce();
        for _ in 0..STEPS {
            Box::pin(history.step()).await;
        }
        (history.broken, history.rig.rules) = (None, json!([{}]));
        Box::pin(history.check()).await;
        Box::pin(history.check()).await;
    }
}
