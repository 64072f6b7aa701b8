//! Bytes of a source to typed events: pure, without I/O of its own, never panicking on any input.
//!
//! - [`open`] cuts an input into [`Chunk`]s: it tells kind and compression, reads, and cuts at records.
//! - [`DecodePlan`] knows the table's columns and policies; [`DecodePlan::decode`] turns a chunk into
//!   [`SourceBatch`](tidegate_change::SourceBatch)es, independently of other chunks.
//! - [`Findings`] say what the plan did not know (new fields, wider types, the type of positions);
//!   [`evolve`] makes the next spec of them (R-E1, R-E2).
//! - `flat` reads JSON lines and CSV, `parquet_file` Parquet, `debezium` the envelope of Debezium.
//! - `cdc` reads the other change formats and `avro` Avro; `order` derives sequences from source positions.
//! - [`routing`] finds the table of a record, so that a pipeline can choose its plan.
//! - `privacy` keeps hidden values out of digests and defaults, and samples the facts that show a rename.
//!
//! Formats: event-formats document. Rules: R-K8, R-K9, R-N5, R-T6, R-X6.
#![deny(clippy::indexing_slicing)]

mod avro;
mod cdc;
mod chunk;
mod column;
mod debezium;
mod encoding;
mod evolve;
mod findings;
mod flat;
mod input;
mod lines;
mod members;
mod metadata;
mod names;
mod options;
mod order;
mod parquet_file;
mod paths;
mod plan;
mod privacy;
mod records;
pub mod routing;
mod rows;
mod sample;
mod scan;
mod seen;
mod syntax;
mod text_lines;
pub mod transcode;
mod type_text;

pub use avro::{AvroSchema, avro_lines};
pub use cdc::{
    Detection, Sample, TableFilter, detect_format, detect_input, is_added_by_batch, is_change_file,
    is_load_file, is_transaction_file,
};
pub use chunk::parts::{
    FileOutline, FilePart, HEAD_BYTES, NamedInput, StreamLayout, TextCount, TextRange, count_text,
    footer_of, open_part, outline,
};
pub use chunk::profile::{FileProfile, FileStart, OpenInput, SAMPLED_RECORDS, visit_records};
pub use chunk::{Chunk, Chunks, open, open_path, open_rows};
pub use column::{ValueReader, parse_instant};
pub use evolve::announced::compact_ddl;
pub use evolve::evolve;
pub use evolve::memory::{BatchRows, DdlMemory};
pub use evolve::mistyped::TypeConversion;
pub use evolve::tables::TableEffects;
pub use findings::{Findings, FoundAt, SeenField};
pub use flat::{DetectedExport, detect_text_export, numbered_column};
pub use input::{FileFormat, Input};
pub use lines::{json_lines, transaction_records};
pub use metadata::metadata_columns;
pub use options::check_options;
pub use order::{
    Advance, Observed, OrderBasis, OrderRules, SourceState, append_identity, without_unused_members,
};
pub use parquet_file::LegacyCalendar;
pub use paths::{
    STAGING_DIRECTORY, SUCCESS_MARKER, finished_name, is_data_file, is_unfinished, looks_empty,
    missing_parts, numbers_by_value, part_series, partitions_above, partitions_below,
    uncompressed_name,
};
pub use plan::{DecodePlan, Decoded};
pub use rows::NANOSECONDS;
pub use sample::{Sampled, sample};
pub use text_lines::TextLines;
pub use tidegate_change::{Error, Result};
