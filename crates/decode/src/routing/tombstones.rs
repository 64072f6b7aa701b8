//! Routes Kafka tombstones. They name no table, so their topic or their key decides.

use std::collections::{BTreeMap, BTreeSet};

use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{after_match, physical_table, unquoted};

/// The source tables of each topic.
pub type TopicTables = BTreeMap<String, BTreeSet<String>>;

/// The source tables that a tombstone may belong to.
#[derive(Debug)]
pub struct Owners<'a> {
    pub tables: Vec<&'a String>,
    /// If not, each gets it without its key, and stops instead of deleting.
    pub is_certain: bool,
}

impl<'a> Owners<'a> {
    /// Chooses among the known tables of its topic.
    pub fn of(key: &[u8], known: &'a BTreeSet<String>) -> Self {
        let name = physical_table(key);
        let is_named = |table: &&String| {
            name.as_ref()
                .is_none_or(|name| format!(".{table}").ends_with(name))
        };
        let named: Vec<_> = known.iter().filter(is_named).collect();
        let is_certain = named.len() == 1;
        // A key that names another table belongs to none of them.
        let tables = if is_certain || (named.is_empty() && name.is_some()) {
            named
        } else {
            known.iter().collect()
        };
        Self { tables, is_certain }
    }
}

/// Whether a Debezium event, which a dump may have stored as a string, is a delete.
pub fn is_delete(record: &[u8]) -> bool {
    memchr::memmem::find_iter(record, b"\"op").any(|at| {
        let mut rest = record
            .get(at + 3..)
            .unwrap_or_default()
            .iter()
            .filter(|byte| !b"\\ ".contains(byte));
        b"\":\"d\"".iter().all(|byte| rest.next() == Some(byte))
    })
}

/// A dumped record without its value.
#[derive(Deserialize, Serialize)]
struct Keyed {
    topic: String,
    #[serde(default)]
    partition: Value,
    #[serde(default)]
    offset: Value,
    #[serde(default)]
    key: Value,
}

/// Routes the tombstones of one file.
#[derive(Debug)]
pub struct DumpedTombstones {
    finder: Finder<'static>,
    /// Including those of earlier files.
    pub topics: TopicTables,
    /// The topics without a known table whose tombstones were left out.
    pub waiting: BTreeSet<String>,
}

impl DumpedTombstones {
    pub fn new(topics: TopicTables) -> Self {
        Self {
            finder: Finder::new("\"topic\":"),
            topics,
            waiting: BTreeSet::new(),
        }
    }

    /// Notes the topic of a change.
    pub fn add_change(&mut self, record: &[u8], table: &str) {
        let Some(rest) = after_match(&self.finder, record) else {
            return;
        };
        let rest = serde_json::Deserializer::from_slice(rest);
        let name = rest.into_iter::<&str>().next().and_then(|name| name.ok());
        let known = name.and_then(|name| self.topics.get(name));
        // The match may also be a column of the row.
        if !known.is_some_and(|tables| tables.contains(table))
            && let Ok(own) = serde_json::from_slice::<Keyed>(record)
        {
            self.topics
                .entry(own.topic)
                .or_default()
                .insert(table.to_owned());
        }
    }

    /// The tables that receive a null record, each with its line. One that follows its delete is redundant.
    pub fn route(&mut self, record: &[u8], previous: &[u8]) -> Vec<(String, Vec<u8>)> {
        let parse = |line| serde_json::from_slice::<Keyed>(line).ok();
        let Some(mut own) = parse(record).filter(|own| !own.key.is_null()) else {
            return Vec::new();
        };
        let is_same = |previous: Keyed| (&previous.topic, &previous.key) == (&own.topic, &own.key);
        if is_delete(previous) && parse(previous).is_some_and(is_same) {
            return Vec::new();
        }
        let Some(known) = self.topics.get(&own.topic) else {
            self.waiting.insert(own.topic);
            return Vec::new();
        };
        let owners = Owners::of(unquoted(&own.key.to_string()).as_bytes(), known);
        let mut line = record.to_vec();
        if !owners.is_certain {
            own.key = Value::Object(serde_json::Map::new());
            line = serde_json::json!(own).to_string().into_bytes();
        }
        let tables = owners.tables.into_iter();
        tables.map(|table| (table.clone(), line.clone())).collect()
    }
}
