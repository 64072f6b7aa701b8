//! Finds the source table and the key columns of a JSON record without decoding its rows.
//!
//! Routing accepts more than decoding does. A record that is nested too deeply to decode still has a table, and must
//! fail only that one, so records are not parsed with the decoder's scanner here.

mod ddl;
mod tombstones;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use memchr::memmem::Finder;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use tidegate_change::spec::{SourceFormat, documents};

pub use tombstones::{DumpedTombstones, Owners, TopicTables, is_delete};

type Members<'a> = BTreeMap<Cow<'a, str>, &'a RawValue>;

/// Whether records name their table. Other formats are routed by topic or directory.
pub fn names_its_table(format: SourceFormat) -> bool {
    matches!(
        format,
        SourceFormat::Debezium
            | SourceFormat::Maxwell
            | SourceFormat::Canal
            | SourceFormat::GoldenGate
    )
}

/// Precedes a table's name in the source of its DDL records. It sorts after table names, so that the rows of a
/// batch are routed first.
const SCHEMA_CHANGES: &str = "~schema changes of ";

/// The source table, if `source` stands for its schema changes. They never create a table.
pub fn altered_table(source: &str) -> Option<&str> {
    source.strip_prefix(SCHEMA_CHANGES)
}

/// The JSON members that tell the decoder for which source table a DDL record or a tombstone was delivered.
pub fn routed_members(source: &str) -> String {
    let table = serde_json::json!(altered_table(source).unwrap_or(source));
    format!("\"routed\":true,\"routed_table\":{table}")
}

/// Where a record belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// To the source that [`Router::table`] returns.
    Table,
    /// To each source that [`Router::altered`] returns.
    Ddl,
    /// A null record, which follows a delete.
    Null,
    /// A heartbeat, transaction marker or message.
    Control,
    /// Invalid: it could belong to any table of its topic or file.
    Unknown,
}

#[derive(Debug)]
pub struct Router {
    format: SourceFormat,
    source: Finder<'static>,
    parts: [Finder<'static>; 3],
    table: String,
    altered: Vec<String>,
}

impl Router {
    pub fn new(format: SourceFormat) -> Self {
        Self {
            format,
            source: Finder::new("\"source\":"),
            parts: ["\"db\":", "\"schema\":", "\"table\":"].map(Finder::new),
            table: String::new(),
            altered: Vec::new(),
        }
    }

    /// The qualified table name of the last record that had one.
    pub fn table(&self) -> &str {
        &self.table
    }

    /// The sources of the last DDL record: one for the schema changes of each table that it names.
    pub fn altered(&self) -> &[String] {
        &self.altered
    }

    /// Routes a value, or a dumped Kafka record.
    pub fn route(&mut self, record: &[u8]) -> Route {
        if self.format == SourceFormat::Debezium && self.search(record).is_some() {
            return Route::Table;
        }
        let text = std::str::from_utf8(record).ok();
        text.and_then(|text| self.parse(text, 0))
            .unwrap_or(Route::Unknown)
    }

    /// The fast path, for an envelope with exactly one member named `source` and no escapes in its names.
    fn search(&mut self, record: &[u8]) -> Option<()> {
        let rest = after_match(&self.source, record)?;
        let block = rest.trim_ascii_start().strip_prefix(b"{")?;
        let block = block.get(..memchr::memchr(b'}', block)?)?;
        // A schema change has a source too, but no operation.
        if self.source.find(rest).is_some()
            || memchr::memchr(b'{', block).is_some()
            || !rest.get(block.len()..)?.windows(4).any(|w| w == b"\"op\"")
        {
            return None;
        }
        let mut names = [None; 3];
        for (name, finder) in names.iter_mut().zip(&self.parts) {
            if let Some(value) = after_match(finder, block) {
                let value = value.trim_ascii_start().strip_prefix(b"\"")?;
                let end = value.iter().position(|b| matches!(b, b'"' | b'\\'))?;
                (*value.get(end)? == b'"').then_some(())?;
                *name = Some(std::str::from_utf8(value.get(..end)?).ok()?);
            }
        }
        self.set_table(names)
    }

    fn set_table(&mut self, [database, schema, table]: [Option<&str>; 3]) -> Option<()> {
        let table = table.filter(|name| !name.is_empty())?;
        self.table.clear();
        for part in [database, schema]
            .into_iter()
            .flatten()
            .filter(|part| !part.is_empty())
        {
            self.table.push_str(part);
            self.table.push('.');
        }
        self.table.push_str(table);
        Some(())
    }

    fn parse(&mut self, json: &str, depth: u8) -> Option<Route> {
        let json = unquoted(json);
        if matches!(json.trim(), "" | "null") {
            return Some(Route::Null);
        }
        let record = members(&json)?;
        let has = |name: &str| record.contains_key(name);
        if let Some(inner) = wrapped(&record) {
            return (depth < 2).then(|| self.parse(inner, depth + 1))?;
        }
        if has("offset") && has("topic") && !has("op") {
            return Some(Route::Null);
        }
        if let Some(tables) = ddl::named_tables(self.format, &record) {
            let sources = tables
                .iter()
                .map(|table| format!("{SCHEMA_CHANGES}{table}"));
            self.altered = sources.collect();
            return Some(Route::Ddl);
        }
        if is_control(&record) {
            return Some(Route::Control);
        }
        let names = match self.format {
            SourceFormat::Debezium => {
                let source = members(record.get("source")?.get())?;
                let table = text(&source, "table").or_else(|| text(&source, "collection"));
                [text(&source, "db"), text(&source, "schema"), table]
            }
            SourceFormat::Dms => {
                let metadata = members(record.get("metadata")?.get())?;
                let table = text(&metadata, "table-name");
                // DMS announces its own control tables too.
                if table
                    .as_ref()
                    .is_some_and(|name| name.starts_with("awsdms_"))
                {
                    return Some(Route::Control);
                }
                [None, text(&metadata, "schema-name"), table]
            }
            _ => [text(&record, "database"), None, text(&record, "table")],
        };
        self.set_table(names.each_ref().map(Option::as_deref))?;
        Some(Route::Table)
    }
}

/// The bytes after the first match.
fn after_match<'a>(finder: &Finder<'_>, bytes: &'a [u8]) -> Option<&'a [u8]> {
    bytes.get(finder.find(bytes)? + finder.needle().len()..)
}

fn is_control(record: &Members<'_>) -> bool {
    let has = |name: &str| record.contains_key(name);
    match text(record, "op") {
        Some(op) => op == "m" && has("source"),
        None => {
            (has("id") && matches!(text(record, "status").as_deref(), Some("BEGIN" | "END")))
                || (has("ts_ms") && record.keys().all(|name| name.starts_with("ts_")))
                || (has("sql")
                    && has("type")
                    && text(record, "table").is_none_or(|name| name.is_empty()))
        }
    }
}

fn members(json: &str) -> Option<Members<'_>> {
    serde_json::from_str(json).ok()
}

/// A string, which Avro's JSON encoding wraps in `{"string": …}` if it is optional.
fn text(object: &Members<'_>, name: &str) -> Option<String> {
    let json = object.get(name)?.get();
    let unwrapped = || serde_json::from_str(members(json)?.get("string")?.get()).ok();
    serde_json::from_str(json).ok().or_else(unwrapped)
}

/// The `.schema.table` that Debezium's topic router adds to a key.
fn physical_table(key: &[u8]) -> Option<String> {
    let outer = members(std::str::from_utf8(key).ok()?)?;
    let payload = outer
        .get("payload")
        .and_then(|payload| members(payload.get()));
    let topic = text(
        payload.as_ref().unwrap_or(&outer),
        "__dbz__physicalTableIdentifier",
    )?;
    let (start, _) = topic.rmatch_indices('.').nth(1).unwrap_or_default();
    Some(topic.get(start..)?.to_owned())
}

/// The value inside a dumped record, or the payload beside a Connect schema.
fn wrapped<'a>(record: &Members<'a>) -> Option<&'a str> {
    let is_dump = ["topic", "offset", "key", "schema"]
        .iter()
        .any(|name| record.contains_key(*name));
    let inner = record.get("value").or_else(|| record.get("payload"))?;
    (is_dump || record.len() == 1).then(|| inner.get())
}

/// JSON that a dump may have stored as a string.
fn unquoted(json: &str) -> Cow<'_, str> {
    let text = json
        .starts_with('"')
        .then(|| serde_json::from_str(json).ok());
    text.flatten().map_or(Cow::Borrowed(json), Cow::Owned)
}

/// The key columns that a value or dumped record declares, in order.
pub fn key_columns(format: SourceFormat, record: &[u8]) -> Option<Vec<String>> {
    let json = std::str::from_utf8(record).ok()?;
    let record = members(json)?;
    let value = unquoted(wrapped(&record).unwrap_or(json));
    let listed = |name: &str| serde_json::from_str(members(&value)?.get(name)?.get()).ok();
    let in_key = || {
        let key = unquoted(record.get("key")?.get());
        let outer = members(&key)?;
        let payload = outer
            .get("payload")
            .filter(|_| outer.contains_key("schema"));
        let key = payload.map_or(&*key, |payload| payload.get());
        serde_json::Deserializer::from_str(key)
            .deserialize_map(Names)
            .ok()
    };
    match format {
        SourceFormat::Dms => {
            let control = members(members(&value)?.get("control")?.get())?;
            let table = members(control.get("table-def")?.get())?;
            serde_json::from_str(table.get("primary-key")?.get()).ok()
        }
        SourceFormat::Canal => listed("pkNames"),
        SourceFormat::GoldenGate => listed("primary_keys"),
        SourceFormat::Maxwell => listed("primary_key_columns").or_else(|| {
            Some(
                in_key()?
                    .iter()
                    .filter_map(|name| Some(name.strip_prefix("pk.")?.to_owned()))
                    .collect(),
            )
        }),
        SourceFormat::Debezium if is_mongodb(&value) == Some(true) => {
            Some(documents::KEYS.map(str::to_owned).into())
        }
        // Debezium's topic router adds a field of its own to the key.
        _ => Some(
            in_key()?
                .into_iter()
                .filter(|name| !name.starts_with("__dbz__"))
                .collect(),
        ),
    }
}

/// Whether an envelope, with or without its schema, comes from MongoDB's connector.
fn is_mongodb(value: &str) -> Option<bool> {
    let outer = members(value)?;
    let envelope = members(wrapped(&outer).unwrap_or(value))?;
    let source = members(envelope.get("source")?.get())?;
    Some(text(&source, "connector")? == "mongodb")
}

/// Collects the member names of an object in order.
struct Names;

impl<'de> Visitor<'de> for Names {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut names = Vec::new();
        while let Some((name, IgnoredAny)) = map.next_entry()? {
            names.push(name);
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn row_values_never_decide_the_route() {
        let mut router = Router::new(SourceFormat::Debezium);
        let decoy = json!({"source": {"db": "x", "table": "decoy"}, "op": "c"});
        for table in ["t", "a\"b", "a}b", "ü"] {
            let source = json!({"db": "d", "schema": "s", "table": table});
            for row in [
                json!({"table": "decoy"}),
                decoy.clone(),
                json!({"v": decoy.to_string()}),
            ] {
                let value = format!(r#"{{"after":{row},"source":{source},"op":"c"}}"#);
                for record in [
                    format!(r#"{{"source" : {source},"after" : {row},"op" : "c"}}"#)
                        .replace("\"source\":", "\"source\" :"),
                    format!(r#"{{"key":1,"value":{{"schema":null,"payload":{value}}}}}"#),
                    json!({"offset": 1, "value": value}).to_string(),
                    value,
                ] {
                    assert_eq!(router.route(record.as_bytes()), Route::Table, "{record}");
                    assert_eq!(router.table(), format!("d.s.{table}"), "{record}");
                }
            }
        }
    }

    #[test]
    fn only_known_markers_are_skipped() {
        for (record, route) in [
            ("null", Route::Null),
            (r#"{"ts_ms":1}"#, Route::Control),
            (r#"{"status":"END","id":"1"}"#, Route::Control),
            (r#"{"source":{"table":"t"},"ddl":"DROP"}"#, Route::Ddl),
            (r#"{"status":"paid","id":1,"value":null}"#, Route::Unknown),
            (r#"{"op":"c","sour"#, Route::Unknown),
        ] {
            assert_eq!(
                Router::new(SourceFormat::Debezium).route(record.as_bytes()),
                route,
                "{record}"
            );
        }
    }

    #[test]
    fn key_columns_keep_their_order() {
        let record = br#"{"key":{"schema":{},"payload":{"z":1,"a":2}},"value":{}}"#;
        assert_eq!(
            key_columns(SourceFormat::Debezium, record).unwrap(),
            ["z", "a"]
        );
    }
}
