//! Debezium's change events as JSON lines: bare values or dumped Kafka records, with schema or without.
//!
//! - `record`: the parts of a line; `shape`, `folding`: how they are found; `source_block` is the envelope's `source`.
//! - `schema`: Connect schemas, parsed once; `types`: their types; `typed`: how values decode.
//! - `decoder`: what a record is; `events`: the events that it makes; `key_change`: which two belong together;
//!   `image`: rows and keys by column.
//! - `envelope`: metadata columns; `tombstone`: records without a value; `avro_json`: Avro printed as JSON.
//! - `tables`: `source.table`; `identity`: keys that deletes lack; `placeholder`: unavailable values (R-K6).
//! - `outline`: the fields of rows and keys, which show changes of the source.
//! - `mongodb`: the events of MongoDB's connector, which hold documents as text.

mod avro_json;
mod decoder;
mod envelope;
mod events;
mod folding;
mod identity;
mod image;
mod key_change;
mod mongodb;
mod outline;
mod placeholder;
mod record;
mod schema;
mod shape;
mod source_block;
mod tables;
mod tombstone;
mod typed;
mod types;

pub(crate) use avro_json::wrapped_column;
pub(crate) use decoder::{Decoder, decode_lines};
pub(crate) use envelope::{envelope_value, source_table};
pub(crate) use image::unwrapped;
pub(crate) use placeholder::Placeholder;
pub(crate) use record::{Record, RowFields};
pub(crate) use shape::OF_DUMPS;
pub(crate) use source_block::{SourceBlock, plain, text, whole};
pub(crate) use tables::Tables;
pub(crate) use tombstone::{flat_obstacle, is_flat_tombstone};
pub(crate) use typed::append_typed;
pub(crate) use types::SourceType;
