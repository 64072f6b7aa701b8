//! Rows without envelope: JSON objects, by themselves or in records of a broker, and CSV records. The spec's
//! conditions say what they do (R-D1).

mod csv;
mod header;
mod json;
mod layout;
mod misread;
mod record;
mod text;
mod text_export;

pub(crate) use csv::{cells_json, decode_csv, json_text};
pub(crate) use header::Needs;
pub(crate) use json::decode_lines;
pub(crate) use layout::{CsvLayout, Header};
pub(crate) use record::decode_records;
pub use text_export::{DetectedExport, detect_text_export, numbered_column};
