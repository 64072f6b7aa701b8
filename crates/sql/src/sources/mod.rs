//! Tables, feeds and files as DataFusion relations. Their columns have lowercase names.

mod files;
pub(crate) mod lookup;
mod partitions;
mod streamed;
mod table;
mod tally;

use std::sync::Arc;

use arrow::datatypes::{Field, Schema, SchemaRef};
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

pub(crate) fn scan_of(
    name: TableReference,
    provider: Arc<dyn TableProvider>,
) -> Result<LogicalPlanBuilder> {
    LogicalPlanBuilder::scan(name, provider_as_source(provider), None).map_err(from_datafusion)
}
