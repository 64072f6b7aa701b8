//! Puffin files with one deletion vector each.
//!
//! The format allows several, but DuckDB 1.5 then applies the wrong vector to a data file, and silently loses rows.

use serde::{Deserialize, Serialize};
use serde_json::json;

const MAGIC: &[u8] = b"PFA1";
/// The reserved id of the column `_pos`.
const POSITION_FIELD_ID: i32 = 2_147_483_645;
/// The footer is not compressed.
const FLAGS: [u8; 4] = [0; 4];

/// Where a vector is in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

/// The file for the deleted `rows` of a data file. `frame` is the vector between its size and its checksum.
pub(crate) fn encode(data_url: &str, rows: u64, frame: &[u8]) -> (Blob, Vec<u8>) {
    let blob = Blob {
        offset: MAGIC.len() as u64,
        length: frame.len() as u64,
    };
    let description = json!({
        "type": "deletion-vector-v1",
        "fields": [POSITION_FIELD_ID],
        // The manifest has the real ones.
        "snapshot-id": -1,
        "sequence-number": -1,
        "offset": blob.offset,
        "length": blob.length,
        "properties": {"referenced-data-file": data_url, "cardinality": rows.to_string()},
    });
    let footer =
        json!({"blobs": [description], "properties": {"created-by": "Tidegate"}}).to_string();
    let footer_size = u32::try_from(footer.len())
        .unwrap_or(u32::MAX)
        .to_le_bytes();
    let parts = [
        MAGIC,
        frame,
        MAGIC,
        footer.as_bytes(),
        &footer_size,
        &FLAGS,
        MAGIC,
    ];
    (blob, parts.concat())
}
