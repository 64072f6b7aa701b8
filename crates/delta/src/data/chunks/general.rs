//! A column that the `parquet` crate encodes: floats, booleans, long decimals and nested types.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type, Schema};
use parquet::arrow::arrow_writer::{ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves};
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::properties::WriterPropertiesPtr;
use parquet::file::statistics::Statistics;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{Type, TypePtr};

use super::{Closed, Sizes};

pub(super) struct GeneralColumn {
    field: FieldRef,
    leaves: Vec<ArrowColumnWriter>,
    has_nan: bool,
}

impl GeneralColumn {
    pub(super) fn new(
        field: &FieldRef,
        stored: &TypePtr,
        properties: &WriterPropertiesPtr,
    ) -> Result<Self> {
        // The crate creates writers only for all columns of a file, and with one limit for the rows of their pages.
        let root = Type::group_type_builder("schema")
            .with_fields(vec![Arc::clone(stored)])
            .build()?;
        let file = SerializedFileWriter::new(Vec::new(), Arc::new(root), Arc::clone(properties))?;
        let schema = Arc::new(Schema::new(vec![Arc::clone(field)]));
        Ok(Self {
            field: Arc::clone(field),
            leaves: ArrowRowGroupWriterFactory::try_new(&file, schema)?.create_column_writers(0)?,
            has_nan: false,
        })
    }

    pub(super) fn write(&mut self, values: &ArrayRef) -> Result<()> {
        self.has_nan = self.has_nan || has_nan(values);
        let leaves = compute_leaves(&self.field, values)?;
        let mut pairs = self.leaves.iter_mut().zip(&leaves);
        pairs.try_for_each(|(writer, leaf)| writer.write(leaf))
    }

    pub(super) fn sizes(&self) -> Sizes {
        Sizes {
            encoded: self
                .leaves
                .iter()
                .map(ArrowColumnWriter::get_estimated_total_bytes)
                .sum(),
            memory: self.leaves.iter().map(ArrowColumnWriter::memory_size).sum(),
        }
    }

    pub(super) fn close(self) -> Result<Closed> {
        let mut chunks = Vec::with_capacity(self.leaves.len());
        for leaf in self.leaves {
            let mut chunk = leaf.close()?;
            if self.has_nan {
                remove_float_bounds(&mut chunk.close_mut().metadata)?;
            }
            chunks.push(chunk);
        }
        Ok(Closed::General(chunks))
    }
}

fn has_nan(values: &ArrayRef) -> bool {
    match values.data_type() {
        DataType::Float32 => values
            .as_primitive::<Float32Type>()
            .iter()
            .flatten()
            .any(f32::is_nan),
        DataType::Float64 => values
            .as_primitive::<Float64Type>()
            .iter()
            .flatten()
            .any(f64::is_nan),
        _ => false,
    }
}

/// Parquet's bounds omit NaN, which SQL engines order above every number. They would skip its row group for `x > max`.
fn remove_float_bounds(chunk: &mut ColumnChunkMetaData) -> Result<()> {
    let statistics = match chunk.statistics() {
        Some(Statistics::Float(own)) => {
            Statistics::float(None, None, None, own.null_count_opt(), false)
        }
        Some(Statistics::Double(own)) => {
            Statistics::double(None, None, None, own.null_count_opt(), false)
        }
        _ => return Ok(()),
    };
    *chunk = chunk
        .clone()
        .into_builder()
        .set_statistics(statistics)
        .build()?;
    Ok(())
}
