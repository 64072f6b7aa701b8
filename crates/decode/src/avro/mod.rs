//! Avro, transcoded to the JSON of Kafka Connect: one `{"schema": …, "payload": …}` line per record.
//!
//! Every source format reads that form with its types, including Debezium's logical types, which Avro carries only in
//! `connect.name`. The same code serves container files and single messages from Kafka.

mod container;
mod datum;
mod schema;

pub use container::avro_lines;
pub use schema::AvroSchema;

/// Whether JSON lines hold transcoded records: by themselves, or as the text of a broker record's value.
pub(crate) fn is_transcoded(lines: &[u8], are_records: bool) -> bool {
    match are_records {
        false => lines.starts_with(schema::LINE_START.as_bytes()),
        true => {
            memchr::memmem::find(lines, br#""value":"{\"schema\":{\"origin\":\"avro\","#).is_some()
        }
    }
}

#[cfg(test)]
mod tests;
