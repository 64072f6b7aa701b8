//! What a producer omits with its default settings. Its events do not show those, so a pipeline reports it once.

use tidegate_change::TableSpec;
use tidegate_change::spec::{OnTruncate, SourceFormat, TableMode};

const DEBEZIUM: &str = "Debezium omits truncates by default, so truncated rows would remain; if the source truncates \
    tables, check that the connector has skipped.operations=none";
const MONGODB: &str = "Debezium sends no event when a MongoDB collection is dropped or renamed, so its documents would \
    remain; its events also lack the shard key, so if an _id can repeat on several shards, set source.shard_key";
const FLATTENED: &str = "Debezium's ExtractNewRecordState drops truncates, so truncated rows would remain; if the source \
    truncates tables, send the whole envelope with skipped.operations=none, or resync a table after each truncate";
const DMS_TRUNCATES: &str = "DMS writes no record of a truncate to CSV or Parquet files, so truncated rows would \
    remain; after one, reload the table in DMS and apply its files as a snapshot";
const DMS_KEYS: &str = "without before images, a DMS update that changes the key leaves the old row; if keys can \
    change, check that the task has the rule add-before-image-columns, or BeforeImageSettings for JSON messages";
const DMS_EMPTY: &str = "DMS omits empty strings from JSON messages by default, so they would become NULL; check that \
    a Kafka or Kinesis endpoint has IncludeNullAndEmpty=true";

/// The omissions that would make such a table wrong. Kafka carries messages, and never DMS's CSV or Parquet files.
pub(super) fn omissions(spec: &TableSpec, is_kafka: bool) -> Vec<&'static str> {
    let has_keys = spec.mode != TableMode::Append;
    let truncates = has_keys && spec.truncate_policy() != OnTruncate::Ignore;
    let omissions = match spec.source.format {
        SourceFormat::Debezium if spec.holds_documents() => vec![(MONGODB, true)],
        SourceFormat::Debezium => vec![(DEBEZIUM, truncates)],
        SourceFormat::DebeziumFlat => vec![(FLATTENED, truncates)],
        SourceFormat::Dms => vec![
            (DMS_TRUNCATES, truncates && !is_kafka),
            (DMS_KEYS, has_keys),
            (DMS_EMPTY, true),
        ],
        _ => Vec::new(),
    };
    let applying = omissions.into_iter().filter(|(_, applies)| *applies);
    applying.map(|(text, _)| text).collect()
}
