//! The bytes of Parquet pages, in the encodings that data files use for flat columns.
//!
//! Each module holds an encoder for `chunks` and a decoder for `points`. Decoders skip to single values, and reject
//! invalid bytes without panicking. Source: Apache Parquet, "Encodings" and `parquet.thrift`.

#![expect(
    clippy::as_conversions,
    reason = "the encodings truncate and reinterpret integers"
)]

mod bits;
pub(super) mod deltas;
pub(super) mod frames;
pub(super) mod header;
pub(super) mod hybrid;
pub(super) mod plain;

use parquet::errors::ParquetError;

/// The error for a part of a page that cannot be decoded.
#[cold]
pub(super) fn invalid(part: &str) -> ParquetError {
    ParquetError::General(format!("invalid {part} in a page"))
}
