//! Files of an attempt beside its data files: tombstones and rejects.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use tidegate_change::TableSpec;
use tidegate_change::by_name::columns_by_name;
use tidegate_change::spec::TableLayout;
use tidegate_change::{Error, Result, hidden, history, types};
use tidegate_delta::PartitionValues;
use tidegate_delta::TableRoot;
use tidegate_delta::TableSchema;
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{
    DataFileWriter, RowSelection, WriterOptions, look_up_rows, read_rows, write_rows,
};
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::schema::conform;
use tidegate_index::KeySpan;

use crate::table::TableView;
use crate::table::progress::StateFile;

/// A property of a spec: the columns besides the keys whose bounds are recorded for each file, separated by commas.
pub const STATISTICS_COLUMNS: &str = "statistics.columns";
/// A property of a spec: the columns of `CLUSTER BY`, separated by commas.
pub const CLUSTERING_COLUMNS: &str = "clusteringColumns";
/// A property of a spec: `false` omits the bounds of all `timestamp_ntz` columns, which Trino before 476 cannot parse.
const NTZ_STATISTICS: &str = "statistics.timestamp_ntz";

/// How a table's data files are written, but for what their rows decide.
pub(crate) fn writer_options(table: &TableView, now_ms: i64) -> WriterOptions {
    let spec = &table.resolved.spec;
    let bounded = spec.properties.get(STATISTICS_COLUMNS).into_iter();
    let bounded = bounded.flat_map(|names| names.split(',').map(str::to_owned));
    let properties = &table.snapshot.metadata.configuration;
    let bounded = bounded.chain(tidegate_delta::statistics_columns(
        &table.resolved,
        table.schema.arrow(),
        properties,
    ));
    let keys = match spec.keys.is_empty() {
        true => clustering_columns(spec, &table.schema),
        false => spec.keys.clone(),
    };
    let options = WriterOptions {
        bounded: bounded.filter(|name| !keys.contains(name)).collect(),
        has_ntz_bounds: spec
            .properties
            .get(NTZ_STATISTICS)
            .is_none_or(|value| !value.eq_ignore_ascii_case("false")),
        is_clustered: table.schema.partition_columns().is_empty() && !spec.keys.is_empty(),
        ..WriterOptions::new(keys, now_ms)
    };
    match spec.reads_replaced_rows() {
        true => options.for_single_rows(),
        false => options,
    }
}

/// The writer of a file that takes the rows of another, in their order.
pub(crate) fn replacing_writer(
    table: &TableView,
    replaced: &AddFile,
    partition: &PartitionValues,
    data_change: bool,
) -> Result<DataFileWriter> {
    let level = FileLevel::of(&replaced.path).unwrap_or(FileLevel::Fresh);
    let name = names::data_file(level, table.attempt, table.next_file());
    let options = WriterOptions {
        data_change,
        is_sparse: replaced.is_sparse(),
        is_sorted: replaced.key_range().is_some(),
        has_dictionaries: true,
        ..writer_options(table, table.now_ms)
    };
    DataFileWriter::new(&table.root, &table.schema, partition, &name, options)
}

/// The columns that order the files of a table without a key. Omits those that were dropped or have no order.
pub(crate) fn clustering_columns(spec: &TableSpec, schema: &TableSchema) -> Vec<String> {
    let names = spec.properties.get(CLUSTERING_COLUMNS);
    let names = names.filter(|_| spec.keys.is_empty()).into_iter();
    let is_ordered = |name: &&str| {
        let field = schema.arrow().field_with_name(name);
        field.is_ok_and(|field| !field.data_type().is_nested()) && !schema.is_partition_column(name)
    };
    let names = names.flat_map(|names| names.split(','));
    names.filter(is_ordered).map(str::to_owned).collect()
}

/// The column of `cluster_by`, once the table has it.
pub(crate) fn cluster_column<'a>(spec: &TableSpec, schema: &'a TableSchema) -> Option<&'a Field> {
    schema
        .arrow()
        .field_with_name(spec.cluster_by.first()?)
        .ok()
}

/// Columns of a state file: the key, the delete's sequence, the deletes of soft delete, the arrival.
#[must_use]
pub(crate) fn state_schema(layout: &TableLayout) -> SchemaRef {
    let sequence = layout.sequence_type.clone().unwrap_or(DataType::Int64);
    let mut fields: Vec<Field> = layout
        .key_columns()
        .map(|c| Field::new(&c.name, c.data_type.clone(), true))
        .collect();
    fields.push(Field::new(hidden::SEQUENCE, sequence.clone(), true));
    if layout.soft_delete {
        fields.push(Field::new(hidden::DELETES, types::list_of(sequence), true));
    }
    fields.extend(layout.history.as_ref().map(|_| history::slot_field()));
    fields.push(Field::new(hidden::ARRIVED, DataType::Int64, true));
    Arc::new(Schema::new(fields))
}

/// All columns of a state file. Those of an SCD 2 table hold whole records.
pub(crate) fn stored_schema(layout: &TableLayout) -> SchemaRef {
    if layout.history.is_none() {
        return state_schema(layout);
    }
    let mut fields = layout.file_schema().fields().to_vec();
    fields.push(Arc::new(Field::new(hidden::ARRIVED, DataType::Int64, true)));
    Arc::new(Schema::new(fields))
}

/// What a state file says of a key, without the key.
#[must_use]
pub(crate) fn tombstone_schema(layout: &TableLayout) -> SchemaRef {
    let all = state_schema(layout);
    let keys = layout.key_columns().count();
    Arc::new(Schema::new(
        all.fields().iter().skip(keys).cloned().collect::<Fields>(),
    ))
}

/// When each tombstone of a state file arrived, ms.
///
/// # Errors
/// As [`read_state`].
pub(crate) async fn read_arrivals(root: &TableRoot, path: &str) -> Result<ArrayRef> {
    let column = Field::new(hidden::ARRIVED, DataType::Int64, true);
    let schema: SchemaRef = Arc::new(Schema::new(vec![column]));
    arrivals(&read_state(root, path, &schema, None).await?)
}

/// Reads rows of a state file, all or those at ascending positions.
///
/// # Errors
/// Failures of storage; `CORRUPT` when the file lacks a column.
pub(crate) async fn read_state(
    root: &TableRoot,
    path: &str,
    schema: &SchemaRef,
    positions: Option<Vec<u32>>,
) -> Result<RecordBatch> {
    let rows = positions.map_or(RowSelection::All, RowSelection::Positions);
    let file = read_rows(root, path, Some(&names(schema)), rows).await?;
    joined(path, schema, &file.collect().await?)
}

/// Tombstones of a state file at ascending positions, as [`tombstone_schema`] has them.
///
/// # Errors
/// As [`read_state`].
pub(crate) async fn look_up_tombstones(
    root: &TableRoot,
    file: &StateFile,
    schema: &SchemaRef,
    positions: Vec<u32>,
) -> Result<RecordBatch> {
    let asked = (file.rows, positions);
    let found = look_up_rows(root, &file.path, &names(schema), asked).await?;
    joined(&file.path, schema, &found)
}

fn names(schema: &Schema) -> Vec<&str> {
    let fields = schema.fields().iter();
    fields.map(|field| field.name().as_str()).collect()
}

fn joined(path: &str, schema: &SchemaRef, batches: &[RecordBatch]) -> Result<RecordBatch> {
    let part = |batch: &RecordBatch| {
        let stored = columns_by_name(batch);
        // The payload of history records evolves with the table.
        let column = |field: &Arc<Field>| match stored.get(field.name().as_str()) {
            Some(column) => conform(column, field.data_type()),
            None if stored.contains_key(hidden::FLAGS) => {
                Ok(new_null_array(field.data_type(), batch.num_rows()))
            }
            None => Err(Error::corrupt(format!(
                "state file {path}: column {} is missing",
                field.name()
            ))),
        };
        let columns = schema.fields().iter().map(column).collect::<Result<_>>()?;
        RecordBatch::try_new(Arc::clone(schema), columns).map_err(|e| {
            Error::corrupt(format!("state file {path}: unexpected column type")).with_source(e)
        })
    };
    let parts = batches.iter().map(part).collect::<Result<Vec<_>>>()?;
    concat_batches(schema, &parts)
        .map_err(|e| Error::internal("parts of a state file differ").with_source(e))
}

/// Writes a batch as one Parquet file; returns its bytes.
///
/// # Errors
/// Failures of storage.
pub(crate) async fn write_file(root: &TableRoot, path: &str, batch: &RecordBatch) -> Result<u64> {
    write_rows(root, path, &batch.schema(), std::slice::from_ref(batch)).await
}

/// The key span that a new state file records. Only a divided table needs one.
///
/// # Errors
/// `INTERNAL` when the rows lack a key column.
pub(crate) fn recorded_span(
    table: &TableView,
    tombstones: &RecordBatch,
) -> Result<Option<KeySpan>> {
    if !table.ranges.is_divided() {
        return Ok(None);
    }
    KeySpan::of(&table.keys_of(tombstones)?)
}

/// The arrivals of tombstones, ms.
///
/// # Errors
/// `CORRUPT` when the state file has none.
pub(crate) fn arrivals(tombstones: &RecordBatch) -> Result<ArrayRef> {
    let column = tombstones.column_by_name(hidden::ARRIVED).cloned();
    column
        .filter(|c| c.as_primitive_opt::<Int64Type>().is_some() && c.null_count() == 0)
        .ok_or_else(|| Error::corrupt("a state file is missing its arrival times"))
}
