//! Writes Arrow rows to a temporary Parquet file, which the engine can read more than once.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use tidegate_apply::{FileAdmission, SourceFile, SourceInput};
use tidegate_change::{Error, Result};
use tidegate_decode::FileFormat;
use tidegate_query::Rows;

pub use tidegate_change::temp_rows::failed;

const ROW_GROUP_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub struct StagedRows {
    path: PathBuf,
    writer: ArrowWriter<File>,
    rows: u64,
}

impl StagedRows {
    pub fn create(schema: &SchemaRef, directory: &Path) -> Result<Self> {
        let path = directory.join("rows.parquet");
        let file = File::create(&path).map_err(|e| Error::io(path.display(), e))?;
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_dictionary_enabled(false)
            .set_statistics_enabled(EnabledStatistics::None)
            .build();
        let writer =
            ArrowWriter::try_new(file, Arc::clone(schema), Some(properties)).map_err(failed)?;
        Ok(Self {
            path,
            writer,
            rows: 0,
        })
    }

    pub fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.rows += batch.num_rows() as u64;
        self.writer.write(batch).map_err(failed)?;
        if self.writer.in_progress_size() >= ROW_GROUP_BYTES {
            self.writer.flush().map_err(failed)?;
        }
        Ok(())
    }

    /// The file and its number of rows. Append tables identify rows by `name`, so it must be unique.
    pub fn finish(self, name: &str) -> Result<(SourceFile, u64)> {
        self.writer.close().map_err(failed)?;
        let input = SourceInput::Path(self.path);
        Ok((
            source_file(name, input, Some(FileFormat::Parquet)),
            self.rows,
        ))
    }
}

/// Stages all rows of a stream.
pub async fn stage(mut rows: Rows, name: &str, directory: &Path) -> Result<(SourceFile, u64)> {
    let mut staged = StagedRows::create(rows.schema(), directory)?;
    while let Some(batch) = rows.next_batch().await? {
        staged.write(&batch)?;
    }
    staged.finish(name)
}

/// Input that no other process modifies.
pub fn source_file(name: &str, input: SourceInput, format: Option<FileFormat>) -> SourceFile {
    SourceFile {
        name: name.to_owned(),
        input,
        format,
        stamp: None,
        origin: None,
        written_ms: None,
        trace: None,
        admission: FileAdmission::default(),
    }
}

/// Replaces objects by their local copies, which exist for as long as the caller holds the objects.
pub(crate) fn download(mut files: Vec<SourceFile>) -> Result<Vec<SourceFile>> {
    files.iter().for_each(SourceFile::prefetch);
    for file in &mut files {
        if let SourceInput::Object(object) = &file.input {
            file.input = SourceInput::Path(object.fetch()?);
        }
    }
    Ok(files)
}
