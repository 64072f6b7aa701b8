//! Kafka as a source of a pipeline.
//!
//! A module imports only those above it in this list:
//!
//! - `spec` is the source's section of the pipeline file, and `progress` its part of the checkpoint.
//! - `log` drives any source that is an ordered log.
//! - `kafka` is such a log, read with librdkafka.
//! - `source` joins them.

mod kafka;
mod log;
mod progress;
mod source;
mod spec;

pub use source::KafkaSource;
pub use spec::KafkaSpec;
