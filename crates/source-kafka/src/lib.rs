//! Kafka as a source of a pipeline.
//!
//! A module imports only those above it in this list:
//!
//! - `login` gets the tokens of OAuth and MSK IAM, and `protobuf` converts records to JSON.
//! - `spec` is the source's section of the pipeline file, and `progress` its part of the checkpoint.
//! - `registry` finds the schema of a record.
//! - `log` drives any source that is an ordered log.
//! - `kafka` is such a log, read with librdkafka.
//! - `source` joins them.

mod kafka;
mod log;
mod login;
mod progress;
mod protobuf;
mod registry;
mod source;
mod spec;

pub use source::KafkaSource;
pub use spec::KafkaSpec;
