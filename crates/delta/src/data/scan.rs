//! Rows of one Parquet file with their positions, read in order.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::SchemaRef;
use futures::TryStreamExt;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, RowSelection as PageSelection,
};
use parquet::arrow::async_reader::{ParquetRecordBatchStream, ParquetRecordBatchStreamBuilder};
use parquet::basic::Type;
use parquet::file::metadata::PageIndexPolicy;
use tidegate_change::{Error, Result, leaf_types};

use super::object::ObjectReader;
use super::points::PointReader;
use super::reader::RowSelection;
use super::row_widths::{BatchLimit, ReadPart, RowWidths, has_oversized_chunk};
use crate::error;
use crate::table::TableRoot;

/// A selection with fewer runs than one per so many rows reads only their pages; a denser one reads all that it spans.
const DENSE_ONE_OF: usize = 32;

/// An open Parquet file.
pub(crate) struct OpenFile {
    pub(super) reader: ObjectReader,
    pub(super) metadata: ArrowReaderMetadata,
    name: String,
    is_indexed: bool,
}

/// Spark writes timestamps as INT96; the reader's own type for them ends in the year 2262.
fn with_whole_timestamps(
    read: ArrowReaderMetadata,
    options: ArrowReaderOptions,
) -> parquet::errors::Result<ArrowReaderMetadata> {
    let leaves = read.parquet_schema().columns();
    let is_int96 = |leaf: usize| {
        leaves
            .get(leaf)
            .is_some_and(|own| own.physical_type() == Type::INT96)
    };
    match leaf_types::readable(read.schema(), is_int96) {
        None => Ok(read),
        Some(schema) => {
            let options = options.with_schema(Arc::new(schema));
            ArrowReaderMetadata::try_new(Arc::clone(read.metadata()), options)
        }
    }
}

/// Rows with their positions.
pub(crate) struct Scan {
    file: OpenFile,
    columns: Vec<usize>,
    source: Source,
    /// The parts after that of `source`.
    parts: std::vec::IntoIter<ReadPart>,
}

enum Source {
    General(GeneralScan),
    Points(Box<PointScan>),
}

/// Rows at positions, of which the point reader reads some columns.
struct PointScan {
    reader: PointReader,
    schema: SchemaRef,
    /// For each column, whether `reader` reads it.
    is_point: Vec<bool>,
    /// The other columns, if there are any. Their batches then decide the positions that are read next.
    others: Option<GeneralScan>,
    positions: std::vec::IntoIter<u32>,
    batch_rows: usize,
}

/// Rows that the `parquet` crate decodes.
struct GeneralScan {
    stream: ParquetRecordBatchStream<ObjectReader>,
    wanted: Wanted,
}

/// Which of the rows that the stream yields are wanted, and where in the file they are.
enum Wanted {
    /// All that it yields: the next one's position.
    All(u32),
    /// The stream yields just these; the rest of them.
    Selected(std::vec::IntoIter<u32>),
    /// The stream yields all; the next one's position and the wanted rest.
    Filtered(u32, std::iter::Peekable<std::vec::IntoIter<u32>>),
}

impl OpenFile {
    /// Opens a file and reads its metadata; the offset index as well, unless all rows are read and none is large.
    pub(crate) async fn open(
        root: &TableRoot,
        relative: &str,
        size: Option<u64>,
        rows: &RowSelection,
    ) -> Result<Self> {
        let is_indexed = !matches!(rows, RowSelection::All);
        let location = root.location(relative)?;
        if let (RowSelection::Positions(_), Some(cache), Some(size)) =
            (rows, root.disk_cache(), size)
        {
            cache.begin_point_reads(location.as_ref(), size);
        }
        let mut reader = ObjectReader::new(Arc::clone(root.store()), location.clone(), size);
        let policy = if is_indexed {
            PageIndexPolicy::Optional
        } else {
            PageIndexPolicy::Skip
        };
        // Types follow from the file's own schema: other engines' hints name types of no use here.
        let options = ArrowReaderOptions::new()
            .with_skip_arrow_metadata(true)
            .with_column_index_policy(PageIndexPolicy::Skip)
            .with_offset_index_policy(policy);
        let metadata = match root.metadata().ends.get(&location) {
            Some(known) => known,
            None => {
                let broken = |e| error::parquet(format!("file {relative}"), e);
                let read = ArrowReaderMetadata::load_async(&mut reader, options.clone()).await;
                let read = with_whole_timestamps(read.map_err(broken)?, options).map_err(broken)?;
                if is_indexed {
                    let bytes = read.metadata().memory_size();
                    root.metadata().ends.put(location, read.clone(), bytes);
                }
                read
            }
        };
        if !is_indexed && has_oversized_chunk(metadata.metadata()) {
            return Box::pin(Self::open(root, relative, size, &RowSelection::Range(0..0))).await;
        }
        let name = format!("file {relative}");
        Ok(Self {
            reader,
            metadata,
            name,
            is_indexed,
        })
    }

    pub(crate) fn schema(&self) -> &SchemaRef {
        self.metadata.schema()
    }

    /// Whether the file tells where its pages are.
    pub(crate) fn has_pages(&self) -> bool {
        let index = self.metadata.metadata().page_index();
        index.is_some_and(|index| index.has_offset_indexes())
    }

    pub(crate) fn rows(&self) -> usize {
        usize::try_from(self.metadata.metadata().file_metadata().num_rows()).unwrap_or_default()
    }

    /// Reads the root columns at these places of some rows.
    pub(crate) fn scan(
        self,
        mut columns: Vec<usize>,
        rows: RowSelection,
        limit: BatchLimit,
    ) -> Result<Scan> {
        columns.sort_unstable();
        columns.dedup();
        check_selection(&self.name, &rows, self.rows())?;

        let stored = self.metadata.parquet_schema();
        let is_read = |leaf: &usize| {
            columns
                .binary_search(&stored.get_column_root_idx(*leaf))
                .is_ok()
        };
        let widths = RowWidths {
            footer: self.metadata.metadata(),
            leaves: (0..stored.num_columns()).filter(is_read).collect(),
        };
        let mut parts = widths.parts(rows, limit).into_iter();
        let first = parts
            .next()
            .ok_or_else(|| Error::internal("a read has no part"))?;
        Ok(Scan {
            source: self.source(columns.clone(), first)?,
            file: self,
            columns,
            parts,
        })
    }

    fn source(&self, mut columns: Vec<usize>, part: ReadPart) -> Result<Source> {
        let RowSelection::Positions(mut positions) = part.rows else {
            return self.general(columns, part).map(Source::General);
        };
        let (reader, read) = PointReader::new(self.reader.clone(), &self.metadata, &columns);
        let schema = self.schema().project(&columns);
        let schema = schema.map_err(|e| error::arrow_internal("failed to project a file", e))?;
        let is_read = |column: &usize| read.binary_search(column).is_ok();
        let is_point = columns.iter().map(is_read).collect();
        columns.retain(|column| !is_read(column));
        let mut others = None;
        if !columns.is_empty() {
            let rows = RowSelection::Positions(std::mem::take(&mut positions));
            let general = self.general(columns, ReadPart { rows, ..part })?;
            if read.is_empty() {
                return Ok(Source::General(general));
            }
            others = Some(general);
        }
        Ok(Source::Points(Box::new(PointScan {
            reader,
            schema: Arc::new(schema),
            is_point,
            others,
            positions: positions.into_iter(),
            batch_rows: part.batch_rows,
        })))
    }

    fn general(&self, columns: Vec<usize>, part: ReadPart) -> Result<GeneralScan> {
        let ReadPart {
            rows,
            batch_rows,
            is_wide,
        } = part;
        let (total, name) = (self.rows(), &self.name);
        let mask = ProjectionMask::roots(self.metadata.parquet_schema(), columns);
        let (reader, metadata) = (self.reader.clone(), self.metadata.clone());
        let mut builder = ParquetRecordBatchStreamBuilder::new_with_metadata(reader, metadata)
            .with_projection(mask)
            .with_batch_size(batch_rows);
        let at = |p: u32| usize::try_from(p).unwrap_or(usize::MAX);
        let wanted = match rows {
            RowSelection::All => Wanted::All(0),
            RowSelection::Range(range) => {
                let selected = std::iter::once(at(range.start)..at(range.end));
                let selection = PageSelection::from_consecutive_ranges(selected, total);
                builder = builder.with_row_selection(selection);
                Wanted::All(range.start)
            }
            RowSelection::Positions(positions) => {
                let runs = || positions.chunk_by(|a, b| a + 1 == *b);
                let is_sparse = runs().count().saturating_mul(DENSE_ONE_OF) < total;
                if (is_sparse || is_wide) && self.is_indexed {
                    let ranges = runs().map(|run| at(run[0])..at(run[0]) + run.len());
                    let selection = PageSelection::from_consecutive_ranges(ranges, total);
                    // A batch reserves memory for all the rows that it may have, column by column.
                    let batch_rows = batch_rows.min(positions.len()).max(1);
                    builder = builder
                        .with_row_selection(selection)
                        .with_batch_size(batch_rows);
                    Wanted::Selected(positions.into_iter())
                } else {
                    let first = positions.first().copied().unwrap_or(0);
                    builder = builder.with_offset(at(first));
                    Wanted::Filtered(first, positions.into_iter().peekable())
                }
            }
        };
        let stream = builder.build().map_err(|e| error::parquet(name, e))?;
        Ok(GeneralScan { stream, wanted })
    }
}

fn check_selection(name: &str, rows: &RowSelection, total: usize) -> Result<()> {
    let at = |position: u32| usize::try_from(position).unwrap_or(usize::MAX);
    let is_valid = match rows {
        RowSelection::All => true,
        RowSelection::Range(range) => range.start <= range.end && at(range.end) <= total,
        RowSelection::Positions(positions) => {
            positions.is_sorted_by(|a, b| a < b)
                && positions.last().is_none_or(|last| at(*last) < total)
        }
    };
    if is_valid {
        return Ok(());
    }
    Err(Error::internal(format!(
        "{name}: row positions are not ascending or behind its {total} rows"
    )))
}

impl Scan {
    /// The next rows with their positions; None behind the last.
    pub(crate) async fn next(&mut self) -> Result<Option<(RecordBatch, Vec<u32>)>> {
        loop {
            let rows = match &mut self.source {
                Source::General(scan) => scan.next(&self.file.name).await?,
                Source::Points(scan) => Box::pin(scan.next(&self.file.name)).await?,
            };
            if rows.is_some() {
                return Ok(rows);
            }
            let Some(part) = self.parts.next() else {
                return Ok(None);
            };
            self.source = self.file.source(self.columns.clone(), part)?;
        }
    }
}

impl PointScan {
    async fn next(&mut self, name: &str) -> Result<Option<(RecordBatch, Vec<u32>)>> {
        let (others, positions) = match &mut self.others {
            Some(others) => match others.next(name).await? {
                Some((batch, positions)) => (batch.into_parts().1, positions),
                None => return Ok(None),
            },
            None if self.positions.len() == 0 => return Ok(None),
            None => (
                Vec::new(),
                self.positions
                    .by_ref()
                    .take(self.batch_rows.max(1))
                    .collect(),
            ),
        };
        let points = self.reader.read(&positions).await;
        let mut points = points.map_err(|e| error::parquet(name, e))?.into_iter();
        let mut others = others.into_iter();
        let column = |is_point: &bool| {
            if *is_point {
                points.next()
            } else {
                others.next()
            }
        };
        let columns: Vec<ArrayRef> = self.is_point.iter().filter_map(column).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(positions.len()));
        let rows = RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options);
        Ok(Some((
            rows.map_err(|e| error::arrow_read(name, e))?,
            positions,
        )))
    }
}

impl GeneralScan {
    async fn next(&mut self, name: &str) -> Result<Option<(RecordBatch, Vec<u32>)>> {
        loop {
            if let Wanted::Filtered(_, rest) = &mut self.wanted
                && rest.peek().is_none()
            {
                return Ok(None);
            }
            let next = self
                .stream
                .try_next()
                .await
                .map_err(|e| error::parquet(name, e))?;
            let Some(batch) = next else { return Ok(None) };
            let count = u32::try_from(batch.num_rows()).unwrap_or(u32::MAX);
            match &mut self.wanted {
                Wanted::All(next) => {
                    let first = *next;
                    *next = first.saturating_add(count);
                    return Ok(Some((batch, (first..*next).collect())));
                }
                Wanted::Selected(rest) => {
                    let positions = rest.take(batch.num_rows()).collect();
                    return Ok(Some((batch, positions)));
                }
                Wanted::Filtered(next, rest) => {
                    let first = *next;
                    *next = first.saturating_add(count);
                    let mut positions = Vec::new();
                    while let Some(position) = rest.next_if(|position| *position < *next) {
                        positions.push(position);
                    }
                    if positions.is_empty() {
                        continue;
                    }
                    let indices = positions.iter().map(|position| position - first);
                    let indices = arrow::array::UInt32Array::from_iter_values(indices);
                    let rows = arrow::compute::take_record_batch(&batch, &indices)
                        .map_err(|e| error::arrow_internal("rows cannot be gathered", e))?;
                    return Ok(Some((rows, positions)));
                }
            }
        }
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan")
            .field("name", &self.file.name)
            .finish_non_exhaustive()
    }
}
