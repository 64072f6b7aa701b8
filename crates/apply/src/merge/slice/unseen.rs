//! Scans the keys of the live rows that no slice of the batch has seen.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{FileStream, ReadOptions, read_rest};
use tidegate_delta::dv;

use crate::merge::slice::SliceMeans;
use crate::merge::writing::dead_rows::DeadRows;
use crate::resources::limits::row_bytes;
use crate::table::TableView;

/// Bytes that merging takes for a key, in addition to its stored row.
const KEY_BYTES: u64 = 128;

/// Yields keys in groups whose whole rows fit in memory.
pub(crate) struct UnseenKeys<'a> {
    means: &'a SliceMeans,
    options: ReadOptions,
    files: Vec<Arc<AddFile>>,
    /// The file being read, with the estimated bytes of each of its rows.
    open: Option<(FileStream, u64)>,
}

impl<'a> UnseenKeys<'a> {
    /// Reads the key columns of these files, and some more.
    pub(crate) fn new(
        means: &'a SliceMeans,
        files: Vec<Arc<AddFile>>,
        extra: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let table = &means.table;
        let keys = table.layout.key_columns().map(|key| key.name.as_str());
        Self {
            means,
            options: ReadOptions::live(projection(table, keys.chain(extra))),
            files,
            open: None,
        }
    }

    /// The next group; None after the last.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn next(&mut self, seen: &DeadRows) -> Result<Option<RecordBatch>> {
        let bytes_max = self.means.limits.stored_bytes(1) as u64;
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_max {
            if let Some((stream, row_bytes)) = &mut self.open
                && let Some(batch) = stream.next_batch().await?
            {
                bytes += *row_bytes * batch.positions.len() as u64;
                batches.push(batch.rows);
                continue;
            }
            self.open = None;
            let Some(file) = self.files.pop() else { break };
            self.open_file(&file, seen, bytes_max).await?;
        }
        let rows = concat_batches(&self.options.projection, &batches)
            .map_err(|e| Error::internal("failed to concatenate keys").with_source(e))?;
        Ok((rows.num_rows() > 0).then_some(rows))
    }

    async fn open_file(&mut self, file: &AddFile, seen: &DeadRows, bytes_max: u64) -> Result<()> {
        let (table, rows) = (&self.means.table, file.num_records()?);
        let mut skipped = seen.of(&file.path)?.positions;
        if skipped.len() + file.deleted_count() >= rows {
            return Ok(());
        }
        skipped.merge(&dv::of_file(&table.root, file).await?);
        let row_bytes = KEY_BYTES + row_bytes(file.size, rows);
        let mut options = self.options.clone();
        let fit = usize::try_from(bytes_max / row_bytes).unwrap_or(usize::MAX);
        options.batch_rows = fit.clamp(1, options.batch_rows);
        let stream = read_rest(
            &table.root,
            &table.schema,
            file,
            &options,
            &Arc::new(skipped),
        )
        .await?;
        self.open = Some((stream, row_bytes));
        Ok(())
    }
}

/// The columns of data files with these names, each once.
pub(crate) fn projection<'a>(
    table: &TableView,
    names: impl IntoIterator<Item = &'a str>,
) -> SchemaRef {
    let mut taken = HashSet::new();
    let fields = names
        .into_iter()
        .filter(|name| taken.insert(*name))
        .filter_map(|name| table.file_schema.fields().find(name));
    Arc::new(Schema::new(
        fields
            .map(|(_, field)| Arc::clone(field))
            .collect::<Fields>(),
    ))
}
