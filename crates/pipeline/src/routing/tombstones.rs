//! Routes the tombstones in a dump of several Kafka topics. They name no table, so their topic decides.

use std::collections::{BTreeMap, BTreeSet};

use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A dumped record without its value.
#[derive(Deserialize, Serialize)]
struct Keyed {
    topic: String,
    #[serde(default)]
    partition: Value,
    #[serde(default)]
    offset: Value,
    key: Value,
}

#[derive(Default)]
struct Topic {
    tables: BTreeSet<String>,
    /// The tombstones before the topic's first change.
    waiting: Vec<u8>,
}

/// The topics of one file.
pub(crate) struct DumpedTombstones {
    finder: Finder<'static>,
    topics: BTreeMap<String, Topic>,
}

impl DumpedTombstones {
    pub(crate) fn new() -> Self {
        Self {
            finder: Finder::new("\"topic\":"),
            topics: BTreeMap::new(),
        }
    }

    /// Notes a change, and returns the lines of the tombstones that waited for its table.
    pub(crate) fn add_change(&mut self, record: &[u8], table: &str) -> Vec<u8> {
        let rest = self
            .finder
            .find(record)
            .map(|at| &record[at + self.finder.needle().len()..]);
        let name = rest.and_then(|rest| {
            serde_json::Deserializer::from_slice(rest)
                .into_iter::<String>()
                .next()?
                .ok()
        });
        let Some(name) = name.filter(|_| super::altered_table(table).is_none()) else {
            return Vec::new();
        };
        let topic = self.topics.entry(name).or_default();
        if !topic.tables.contains(table) {
            topic.tables.insert(table.to_owned());
        }
        std::mem::take(&mut topic.waiting)
    }

    /// The tables that receive a null record, each with its line. One that follows a record of its key is redundant.
    pub(crate) fn route(&mut self, record: &[u8], previous: &[u8]) -> Vec<(String, Vec<u8>)> {
        let parse = |line| serde_json::from_slice::<Keyed>(line).ok();
        let Some(mut own) = parse(record).filter(|own| !own.key.is_null()) else {
            return Vec::new();
        };
        if parse(previous)
            .is_some_and(|previous| (&previous.topic, &previous.key) == (&own.topic, &own.key))
        {
            return Vec::new();
        }
        let topic = self.topics.entry(own.topic.clone()).or_default();
        let mut line = record.to_vec();
        if topic.tables.len() > 1 {
            // Without key columns, each table warns instead of deleting.
            own.key = Value::Object(serde_json::Map::new());
            line = serde_json::json!(own).to_string().into_bytes();
        }
        line.push(b'\n');
        if topic.tables.is_empty() {
            topic.waiting.extend(&line);
        }
        topic
            .tables
            .iter()
            .map(|table| (table.clone(), line.clone()))
            .collect()
    }
}
