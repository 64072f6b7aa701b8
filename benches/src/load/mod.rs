//! A table that looks like TPC-H's orders, and batches of changes of it. The same arguments give the same bytes.
//!
//! Its keys are multiples of 4, so that inserts can fall between them as well as behind them. An event's `_seq`
//! says its place in the source; some events arrive displaced, some twice, and some are older than the row that
//! they meet.

mod batch;
mod debezium;
mod keys;
mod orders;
mod spec;

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use arrow::record_batch::RecordBatch;
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;

pub use batch::{Distribution, Load, changes};
pub use keys::KeyKind;
pub use orders::base;
pub use spec::{Form, PAYLOAD_COLUMNS, spec};

/// Rows that are made at once, and rows of a group of a file.
pub const CHUNK_ROWS: u64 = 250_000;

/// Writes changes to a file.
///
/// # Errors
/// When there are none, or what the disk says.
pub fn write(path: &Path, form: Form, changes: &RecordBatch) -> Result<()> {
    match form {
        Form::Parquet => write_parquet(path, std::slice::from_ref(changes)),
        Form::Debezium => debezium::write(path, changes),
    }
}

/// Writes rows as a Parquet file.
///
/// # Errors
/// When there are none, or what the disk says.
pub fn write_parquet(path: &Path, chunks: &[RecordBatch]) -> Result<()> {
    let first = chunks.first().context("there are no rows")?;
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(1)?))
        .set_max_row_group_row_count(Some(usize::try_from(CHUNK_ROWS)?))
        .build();
    let file = File::create(path).with_context(|| path.display().to_string())?;
    let mut writer = ArrowWriter::try_new(file, first.schema(), Some(properties))?;
    for chunk in chunks {
        writer.write(chunk)?;
    }
    writer.close()?;
    Ok(())
}
