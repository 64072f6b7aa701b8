//! Avro, transcoded to the JSON of Kafka Connect: one `{"schema": …, "payload": …}` line per record.
//!
//! Every source format reads that form with its types, including Debezium's logical types, which Avro carries only in
//! `connect.name`. The same code serves container files and single messages from Kafka.

mod container;
mod datum;
mod schema;

pub use container::avro_lines;
pub use schema::AvroSchema;

#[cfg(test)]
mod tests;
