//! The source's columns as they are: digested and spooled to one file.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_engine::spool::Upload;

use super::canonical::{append_values, type_tag};
use super::column_file::ColumnFile;
use super::{Content, Written, stream_name};

/// Begins every digest of columns, so that a change of what is hashed changes all of them.
const DIGEST_CONTEXT: &str = "tidegate column digest 1";

/// Columns on their way to a file.
pub(super) struct Columns {
    schema: SchemaRef,
    writer: ColumnFile,
    /// One a column: each is hashed down its rows, so that the cut into batches does not matter.
    hashers: Vec<blake3::Hasher>,
    rows_count: u64,
}

impl Columns {
    pub(super) fn new(schema: &Schema, upload: Upload) -> Result<Self> {
        upload.next_file()?;
        let schema: SchemaRef = Arc::new(plain(schema));
        let writer = ColumnFile::new(upload, &schema).map_err(|e| {
            let message = "the upload has a column of an unsupported type";
            Error::new(Code::Unsupported, message).with_source(e)
        })?;
        let hasher = || blake3::Hasher::new_derive_key(DIGEST_CONTEXT);
        Ok(Self {
            hashers: schema.fields().iter().map(|_| hasher()).collect(),
            schema,
            writer,
            rows_count: 0,
        })
    }
}

fn write_failed(error: arrow::error::ArrowError) -> Error {
    Error::new(Code::Io, "failed to write the uploaded columns").with_source(error)
}

impl Content for Columns {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = batch
            .columns()
            .iter()
            .zip(self.schema.fields())
            .map(|(column, field)| in_type(column, field))
            .collect::<Result<Vec<_>>>()?;
        let mut bytes = Vec::new();
        for (column, hasher) in columns.iter().zip(&mut self.hashers) {
            append_values(column, &mut bytes)?;
            hasher.update(&bytes);
            bytes.clear();
        }
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(|e| {
            let message = "the uploaded columns do not match their schema";
            Error::new(Code::InvalidArgument, message).with_source(e)
        })?;
        self.writer.write(&batch).map_err(write_failed)?;
        self.rows_count += batch.num_rows() as u64;
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<Written> {
        let format = self.writer.finish().map_err(write_failed)?;
        let mut hasher = blake3::Hasher::new_derive_key(DIGEST_CONTEXT);
        hasher.update(&self.rows_count.to_le_bytes());
        for (field, column) in self.schema.fields().iter().zip(&self.hashers) {
            let head = format!("{}\0{}\0", field.name(), type_tag(field.data_type()));
            hasher.update(&(head.len() as u64).to_le_bytes());
            hasher.update(head.as_bytes());
            hasher.update(column.finalize().as_bytes());
        }
        let input_digest = Digest(*hasher.finalize().as_bytes());
        Ok(Written {
            origins: std::collections::BTreeMap::new(),
            traces: Vec::new(),
            names: vec![stream_name(input_digest)],
            format: Some(format),
            input_digest,
        })
    }
}

/// The schema without dictionaries: how values are encoded on the wire says nothing of them.
fn plain(schema: &Schema) -> Schema {
    let fields = schema.fields().iter().map(|field| match field.data_type() {
        DataType::Dictionary(_, values) => {
            Field::new(field.name(), values.as_ref().clone(), field.is_nullable())
        }
        other => Field::new(field.name(), other.clone(), field.is_nullable()),
    });
    Schema::new(fields.collect::<Vec<_>>())
}

fn in_type(column: &ArrayRef, field: &Field) -> Result<ArrayRef> {
    if column.data_type() == field.data_type() {
        return Ok(Arc::clone(column));
    }
    arrow::compute::cast(column, field.data_type()).map_err(|e| {
        let message = format!("failed to read uploaded column {}", field.name());
        Error::new(Code::InvalidArgument, message).with_source(e)
    })
}
