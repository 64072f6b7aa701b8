//! Rows of a data file as rows of the table.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, BooleanBufferBuilder, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, SchemaRef};
use futures::Stream;
use object_store::OBJECT_STORE_COALESCE_DEFAULT;
use parquet::file::metadata::ParquetMetaData;
use tidegate_change::by_name::field_positions;
use tidegate_change::{Error, Result, hidden};

use super::floors::{Floors, later_floors};
use super::row_widths::{BatchLimit, decoded_bytes};
use super::scan::{OpenFile, Scan};
use crate::actions::AddFile;
use crate::dv::{self, DeletionVector};
use crate::error;
use crate::schema::{
    TableSchema, changes_values, conform, parse_value, relabel, repeat, same_type,
};
use crate::table::TableRoot;

/// The size of a batch where the caller does not say.
pub(super) const USUAL_BATCH: BatchLimit = BatchLimit {
    rows: 8192,
    bytes: 16 << 20,
};
/// The memory of one column's decoder, most of which is its zstd context.
const DECODER_BYTES: usize = 128 << 10;
/// The least memory assumed for a decoded row, because a footer understates the size of repeated values.
const DECODED_ROW_BYTES_MIN: usize = 1 << 10;

/// Which rows of a file are read.
#[derive(Clone, Debug, Default)]
pub enum RowSelection {
    /// All.
    #[default]
    All,
    /// Those from one position to before another. They read their pages alone where the file tells of its pages.
    Range(Range<u32>),
    /// Those at these positions, ascending. Few of them read their pages alone.
    Positions(Vec<u32>),
}

/// What is read of a file.
#[derive(Clone, Debug)]
pub struct ReadOptions {
    /// The columns: the table's by the user's names, and hidden ones. What the file lacks reads NULL,
    /// what it holds in a narrower type is widened.
    pub projection: SchemaRef,
    /// The rows.
    pub rows: RowSelection,
    /// Whether rows that the deletion vector deletes are left out.
    pub apply_deletion_vector: bool,
    /// Rows of a batch at most.
    pub batch_rows: usize,
    /// Bytes of memory that a batch takes at most, approximately. A larger row is a batch of its own.
    pub batch_bytes: usize,
}

impl ReadOptions {
    /// All live rows of these columns.
    #[must_use]
    pub fn live(projection: SchemaRef) -> Self {
        Self {
            projection,
            rows: RowSelection::All,
            apply_deletion_vector: true,
            batch_rows: USUAL_BATCH.rows,
            batch_bytes: USUAL_BATCH.bytes,
        }
    }

    /// The rows at these positions, dead or not.
    #[must_use]
    pub fn at(projection: SchemaRef, positions: Vec<u32>) -> Self {
        Self {
            projection,
            rows: RowSelection::Positions(positions),
            apply_deletion_vector: false,
            batch_rows: USUAL_BATCH.rows,
            batch_bytes: USUAL_BATCH.bytes,
        }
    }
}

/// Rows of a file, with the position of each.
#[derive(Clone, Debug)]
pub struct FileBatch {
    /// The rows, in the order of the file.
    pub rows: RecordBatch,
    /// Their positions.
    pub positions: Vec<u32>,
}

/// Where a projected column comes from.
#[derive(Debug)]
enum Origin {
    /// The place among the columns that are read.
    File(usize),
    /// One value for all rows: the partition's, or NULL.
    Constant(ArrayRef),
}

/// The rows of a file, batch by batch.
#[derive(Debug)]
pub struct FileStream {
    scan: Scan,
    footer: Arc<ParquetMetaData>,
    /// The file's root columns that are read, ascending.
    columns: Vec<usize>,
    has_pages: bool,
    name: String,
    projection: SchemaRef,
    origins: Vec<(Origin, DataType)>,
    dead: Arc<DeletionVector>,
    /// The projected column of floors, and those that came after the file.
    floors: Option<(usize, Floors)>,
}

/// Opens a data file and yields its rows as the options say.
///
/// # Errors
/// `NOT_FOUND` when the file or its vector is gone, `CORRUPT` when either is damaged.
pub async fn read_file(
    root: &TableRoot,
    schema: &TableSchema,
    add: &AddFile,
    options: &ReadOptions,
) -> Result<FileStream> {
    let dead = match options.apply_deletion_vector {
        true => dv::of_file(root, add).await?,
        false => DeletionVector::default(),
    };
    read_rest(root, schema, add, options, &Arc::new(dead)).await
}

/// As [`read_file`], for those who know which rows to leave out: the options' word on them does not count.
///
/// # Errors
/// As [`read_file`].
pub async fn read_rest(
    root: &TableRoot,
    schema: &TableSchema,
    add: &AddFile,
    options: &ReadOptions,
    dead: &Arc<DeletionVector>,
) -> Result<FileStream> {
    let rows = match &options.rows {
        RowSelection::Positions(positions) => {
            let is_live = |position: &u32| !dead.contains(u64::from(*position));
            RowSelection::Positions(positions.iter().copied().filter(is_live).collect())
        }
        other => other.clone(),
    };
    let mut stream = FileStream::open(root, schema, add, options, rows, dead).await?;
    if let Ok(column) = options.projection.index_of(hidden::FLOOR) {
        let data_type = options.projection.field(column).data_type();
        let later = later_floors(root, add, data_type).await?;
        stream.floors = later.map(|floors| (column, floors));
    }
    Ok(stream)
}

/// Rows of a data file, dead ones included, as it tells itself.
pub(crate) async fn rows_count(root: &TableRoot, add: &AddFile) -> Result<usize> {
    let size = u64::try_from(add.size).ok();
    let file = OpenFile::open(root, &add.relative_path()?, size, &RowSelection::All).await?;
    Ok(file.rows())
}

impl FileStream {
    /// Opens a file with the rows to read and the dead rows given.
    pub(crate) async fn open(
        root: &TableRoot,
        schema: &TableSchema,
        add: &AddFile,
        options: &ReadOptions,
        rows: RowSelection,
        dead: &Arc<DeletionVector>,
    ) -> Result<Self> {
        let relative = add.relative_path()?;
        let size = u64::try_from(add.size).ok();
        let file = OpenFile::open(root, &relative, size, &rows).await?;
        let mut columns = Vec::new();
        let mut origins = Vec::with_capacity(options.projection.fields().len());
        let stored = field_positions(file.schema().fields());
        for field in options.projection.fields() {
            let origin = origin(
                schema,
                add,
                &stored,
                field.name(),
                field.data_type(),
                &mut columns,
            )
            .map_err(|e| e.context(format!("file {relative} column {}", field.name())))?;
            origins.push(origin);
        }
        // The scan yields columns in the file's order, whatever the order of the projection.
        let mut order = columns.clone();
        order.sort_unstable();
        for (origin, _) in &mut origins {
            if let Origin::File(place) = origin {
                let column = columns.get(*place);
                let found = column.and_then(|column| order.binary_search(column).ok());
                *place = found.ok_or_else(|| {
                    Error::internal(format!("file {relative}: a column is not scanned"))
                })?;
            }
        }
        let limit = BatchLimit {
            rows: options.batch_rows,
            bytes: options.batch_bytes,
        };
        let has_pages = file.has_pages();
        let footer = Arc::clone(file.metadata.metadata());
        let scan = file.scan(columns, rows, limit)?;
        let projection = Arc::clone(&options.projection);
        Ok(Self {
            scan,
            footer,
            columns: order,
            has_pages,
            name: format!("file {relative}"),
            projection,
            origins,
            dead: Arc::clone(dead),
            floors: None,
        })
    }

    /// Whether some of the rows are read without the pages of others; unknown where all are asked for.
    #[must_use]
    pub fn has_pages(&self) -> bool {
        self.has_pages
    }

    /// Estimates the memory for reading a batch with these options: a fetched row group, decoders and rows.
    pub(crate) fn read_bytes(&self, options: &ReadOptions) -> usize {
        let unsigned = |number: i64| usize::try_from(number).unwrap_or(0);
        let schema = self.footer.file_metadata().schema_descr();
        let is_read = |leaf: &usize| {
            let root = schema.get_column_root_idx(*leaf);
            self.columns.binary_search(&root).is_ok()
        };
        let leaves: Vec<usize> = (0..schema.num_columns()).filter(is_read).collect();
        let rows = match &options.rows {
            RowSelection::All => unsigned(self.footer.file_metadata().num_rows()),
            RowSelection::Range(range) => range.len(),
            RowSelection::Positions(positions) => positions.len(),
        };
        // A store also fetches the bytes between nearby ranges.
        let gap_bytes = usize::try_from(OBJECT_STORE_COALESCE_DEFAULT).unwrap_or(0);
        let group_bytes = self.footer.row_groups().iter().map(|group| {
            let mut fetched = gap_bytes * leaves.len().saturating_sub(1);
            let mut decoded = 0_usize;
            for chunk in leaves.iter().filter_map(|leaf| group.columns().get(*leaf)) {
                fetched = fetched.saturating_add(unsigned(chunk.compressed_size()));
                decoded = decoded.saturating_add(decoded_bytes(chunk));
            }
            let row_bytes = decoded / unsigned(group.num_rows()).max(1);
            row_bytes
                .max(DECODED_ROW_BYTES_MIN)
                .saturating_mul(rows.min(options.batch_rows))
                .saturating_add(fetched.min(unsigned(group.compressed_size())))
        });
        let largest = group_bytes.max().unwrap_or(0);
        largest.saturating_add(leaves.len() * DECODER_BYTES)
    }

    /// The next rows; None behind the last. Batches are never empty.
    ///
    /// # Errors
    /// `CORRUPT` when the file is damaged, else what the store says.
    pub async fn next_batch(&mut self) -> Result<Option<FileBatch>> {
        while let Some((batch, positions)) = self.scan.next().await? {
            let (batch, positions) = self.without_dead(batch, positions)?;
            if positions.is_empty() {
                continue;
            }
            let rows = self.assemble(&batch, &positions);
            let rows = rows.map_err(|e| e.context(&self.name))?;
            return Ok(Some(FileBatch { rows, positions }));
        }
        Ok(None)
    }

    /// The rows as a stream.
    pub fn into_stream(self) -> impl Stream<Item = Result<FileBatch>> + Send {
        futures::stream::try_unfold(self, |mut stream| async move {
            Ok(stream.next_batch().await?.map(|batch| (batch, stream)))
        })
    }

    /// The rows of all batches as one.
    ///
    /// # Errors
    /// As [`Self::next_batch`].
    pub async fn collect(mut self) -> Result<FileBatch> {
        let (mut batches, mut positions) = (Vec::new(), Vec::new());
        while let Some(batch) = self.next_batch().await? {
            batches.push(batch.rows);
            positions.extend(batch.positions);
        }
        let rows = arrow::compute::concat_batches(&self.projection, &batches)
            .map_err(|e| error::arrow_internal("batches of one file differ", e))?;
        Ok(FileBatch { rows, positions })
    }

    fn without_dead(
        &self,
        batch: RecordBatch,
        positions: Vec<u32>,
    ) -> Result<(RecordBatch, Vec<u32>)> {
        let (Some(first), Some(last)) = (positions.first(), positions.last()) else {
            return Ok((batch, positions));
        };
        let (first, end) = (u64::from(*first), u64::from(*last) + 1);
        let mut dead = self.dead.between(first, end).peekable();
        if dead.peek().is_none() {
            return Ok((batch, positions));
        }
        let mut live = BooleanBufferBuilder::new(positions.len());
        let mut kept = Vec::with_capacity(positions.len());
        let mut rest = positions.as_slice();
        for dead in dead {
            let before = rest.partition_point(|position| u64::from(*position) < dead);
            let (alive, behind) = rest.split_at(before);
            live.append_n(alive.len(), true);
            kept.extend_from_slice(alive);
            rest = behind;
            // Positions that were picked need not have it.
            if let Some((own, behind)) = rest.split_first()
                && u64::from(*own) == dead
            {
                live.append(false);
                rest = behind;
            }
        }
        live.append_n(rest.len(), true);
        kept.extend_from_slice(rest);
        let live = BooleanArray::new(live.finish(), None);
        let batch = arrow::compute::filter_record_batch(&batch, &live)
            .map_err(|e| error::arrow_internal("failed to filter out deleted rows", e))?;
        Ok((batch, kept))
    }

    fn assemble(&self, batch: &RecordBatch, positions: &[u32]) -> Result<RecordBatch> {
        let rows = batch.num_rows();
        let mut columns = self
            .origins
            .iter()
            .zip(self.projection.fields())
            .map(|((origin, physical), field)| match origin {
                Origin::File(place) => {
                    let column = batch
                        .columns()
                        .get(*place)
                        .ok_or_else(|| Error::internal("a column was not read"))?;
                    if changes_values(column, physical) {
                        let message = format!(
                            "column {}: its current type would round or truncate a value of an earlier version",
                            field.name()
                        );
                        return Err(Error::corrupt(message).with_hint(
                            "read that version with `read --version`, and the changes after it",
                        ));
                    }
                    relabel(&conform(column, physical)?, field.data_type())
                }
                Origin::Constant(value) => repeat(value, rows),
            })
            .collect::<Result<Vec<_>>>()?;
        if let Some((column, later)) = &self.floors
            && let Some(floors) = columns.get_mut(*column)
        {
            *floors = later.put_over(floors, positions)?;
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(Arc::clone(&self.projection), columns, &options)
            .map_err(|e| error::arrow_read("rows", e))
    }
}

fn origin(
    schema: &TableSchema,
    add: &AddFile,
    stored: &HashMap<&str, usize>,
    name: &str,
    wanted: &DataType,
    columns: &mut Vec<usize>,
) -> Result<(Origin, DataType)> {
    let physical_type = match schema.field(name) {
        None => wanted.clone(),
        Some((physical, logical)) if same_type(logical.data_type(), wanted) => {
            physical.data_type().clone()
        }
        Some((_, logical)) => {
            let message = format!(
                "requested as {wanted}, but the table has {}",
                logical.data_type()
            );
            return Err(Error::internal(message));
        }
    };
    let physical_name = schema.physical_name(name);
    if schema.is_partition_column(name) {
        let text = add
            .partition_values
            .get(physical_name)
            .and_then(Option::as_deref);
        return Ok((Origin::Constant(parse_value(wanted, text)?), physical_type));
    }
    Ok(match stored.get(physical_name) {
        Some(&place) => {
            columns.push(place);
            (Origin::File(columns.len() - 1), physical_type)
        }
        None => (
            Origin::Constant(arrow::array::new_null_array(wanted, 1)),
            physical_type,
        ),
    })
}
