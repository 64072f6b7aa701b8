//! Key columns that a lookup need not decompress, because it found each row by its key.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt64Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use tidegate_change::{Error, Result};

use crate::table::TableView;

/// The string and binary columns of some keys. Keys of these types are equal only if their bytes are.
#[derive(Debug)]
pub(crate) struct KnownKeys {
    file_schema: SchemaRef,
    /// For each column of the file schema, its values by key if they are known.
    columns: Vec<Option<ArrayRef>>,
    /// The columns to read.
    pub(crate) projection: SchemaRef,
}

impl KnownKeys {
    /// `keys` has the table's key columns in order.
    pub(crate) fn new(table: &TableView, keys: &[ArrayRef]) -> Result<Self> {
        let file_schema = Arc::clone(&table.file_schema);
        let mut columns = vec![None; file_schema.fields().len()];
        for (key, values) in table.layout.key_columns().zip(keys) {
            // An empty string in a partition column is stored as NULL.
            if let Some((position, field)) = file_schema.column_with_name(&key.name)
                && matches!(field.data_type(), DataType::Utf8 | DataType::Binary)
                && field.data_type() == values.data_type()
                && !table.schema.is_partition_column(&key.name)
            {
                columns[position] = Some(Arc::clone(values));
            }
        }
        let unknown = (0..columns.len()).filter(|position| columns[*position].is_none());
        let projection = file_schema.project(&unknown.collect::<Vec<_>>());
        Ok(Self {
            projection: Arc::new(projection.map_err(failed)?),
            file_schema,
            columns,
        })
    }

    /// Rows in the file schema, from rows of the projection and the number of each one's key.
    pub(crate) fn complete(
        &self,
        rows: &RecordBatch,
        keys: impl Iterator<Item = usize>,
    ) -> Result<RecordBatch> {
        let keys = UInt64Array::from_iter_values(keys.map(|key| key as u64));
        let mut read = rows.columns().iter().cloned().map(Ok);
        let columns = self.columns.iter().filter_map(|known| match known {
            Some(values) => Some(take(values, &keys, None)),
            None => read.next(),
        });
        let columns = columns.collect::<Result<_, _>>().map_err(failed)?;
        RecordBatch::try_new(Arc::clone(&self.file_schema), columns).map_err(failed)
    }
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to add the keys to stored rows").with_source(error)
}
