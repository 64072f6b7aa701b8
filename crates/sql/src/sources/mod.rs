//! Tables, feeds and files as DataFusion relations. Their columns have lowercase names.

mod files;
pub(crate) mod lookup;
mod partitions;
mod streamed;
mod table;
mod tally;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::common::TableReference;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::LogicalPlanBuilder;
use tidegate_change::Result;

use crate::error::from_datafusion;
pub(crate) use files::{FileOptions, Files, Inference};
pub(crate) use streamed::{FEED_COLUMNS, StreamedRows, inserts_only};
pub(crate) use table::{Located, ROW_ID, Subset, TableRows, file_numbers, row_id, with_variants};
pub(crate) use tally::ScanTally;

fn lowercase(schema: &Schema) -> SchemaRef {
    let fields = schema.fields().iter().map(|field| {
        Field::new(
            field.name().to_ascii_lowercase(),
            field.data_type().clone(),
            true,
        )
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// The columns, followed by the source's order.
pub(crate) fn with_order(columns: &Schema) -> SchemaRef {
    let order = Arc::new(Field::new(
        tidegate_change::hidden::ORDER,
        DataType::Int64,
        true,
    ));
    Arc::new(Schema::new(Vec::from_iter(
        columns.fields().iter().cloned().chain([order]),
    )))
}

pub(crate) fn scan_of(
    name: TableReference,
    provider: Arc<dyn TableProvider>,
) -> Result<LogicalPlanBuilder> {
    LogicalPlanBuilder::scan(name, provider_as_source(provider), None).map_err(from_datafusion)
}
