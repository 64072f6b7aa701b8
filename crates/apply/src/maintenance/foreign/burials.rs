//! Rows that others deleted: each leaves a tombstone at its own sequence.

use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::{concat_batches, filter_record_batch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use tidegate_change::{Error, Result, hidden};
use tidegate_delta::data::ReadOptions;
use tidegate_merge::foreign::bury;

use super::arrivals::{positions, read_old};
use super::{Pass, rewritten};
use crate::merge::writing::slice_output::Output;

/// Rows that are read of a file at once, and tombstones that are written as one file.
const ROWS_AT_ONCE: usize = 64 << 10;

impl Pass<'_> {
    /// Leaves tombstones for the rows that died and that no row of their key took the place of.
    pub(super) async fn bury(&mut self) -> Result<()> {
        let columns = self.buried_columns();
        let mut dead = Vec::new();
        for (path, death) in self.deaths.iter() {
            let rest = match self.matched.get(path) {
                Some(matched) => death.dead.difference(matched),
                None => death.dead.clone(),
            };
            if !rest.is_empty() {
                dead.push((Arc::clone(&death.file), rest));
            }
        }
        if !dead.is_empty() && !self.takes_deletes() {
            return Err(rewritten(
                "rows were deleted, which a table without tombstones cannot record",
            ));
        }
        let mut held: Vec<RecordBatch> = Vec::new();
        for (file, rest) in dead {
            self.counts.deleted += rest.len();
            for rows in positions(&rest).chunks(ROWS_AT_ONCE) {
                let options = ReadOptions::at(Arc::clone(&columns), rows.to_vec());
                held.push(read_old(self.table, &file, &options).await?);
                let waiting: usize = held.iter().map(RecordBatch::num_rows).sum();
                if waiting >= ROWS_AT_ONCE {
                    self.write_tombstones(&columns, std::mem::take(&mut held))
                        .await?;
                }
            }
        }
        self.write_tombstones(&columns, held).await
    }

    /// Key columns and hidden ones.
    fn buried_columns(&self) -> SchemaRef {
        let layout = &self.table.layout;
        let hidden = [
            hidden::SEQUENCE,
            hidden::FLOOR,
            hidden::LEAVES,
            hidden::SCHEMA,
            hidden::DELETES,
        ];
        let is_wanted =
            |name: &str| hidden.contains(&name) || layout.key_columns().any(|key| key.name == name);
        let fields = self.table.file_schema.fields().iter();
        let fields: Vec<Arc<Field>> = fields.filter(|f| is_wanted(f.name())).cloned().collect();
        Arc::new(Schema::new(fields))
    }

    /// The rows with keys as events have them, which is how tombstones are told.
    fn with_event_keys(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let table = self.table;
        let keys = table.layout.key_columns().zip(table.keys_of(rows)?);
        let mut columns = rows.columns().to_vec();
        for (key, values) in keys {
            let place = rows.schema_ref().index_of(&key.name).ok();
            if let Some(column) = place.and_then(|place| columns.get_mut(place)) {
                *column = values;
            }
        }
        RecordBatch::try_new(rows.schema(), columns)
            .map_err(|e| Error::internal("dead rows do not fit their keys").with_source(e))
    }

    async fn write_tombstones(
        &mut self,
        columns: &SchemaRef,
        held: Vec<RecordBatch>,
    ) -> Result<()> {
        if held.is_empty() {
            return Ok(());
        }
        let table = self.table;
        let rows = concat_batches(columns, &held)
            .map_err(|e| Error::internal("dead rows cannot be joined").with_source(e))?;
        let rows = self.with_event_keys(&rows)?;
        let buried = bury(&table.layout, &rows, table.now_ms)?;
        let is_gone = BooleanArray::from(!buried.is_remembered.values());
        let gone = filter_record_batch(&rows, &is_gone)
            .map_err(|e| Error::internal("failed to select removed keys").with_source(e))?;
        let mut output = Output {
            gone: vec![table.index_keys_of(&gone, self.hashes(&gone)?)?],
            ..Output::default()
        };
        let remembered = self.hashes(&buried.tombstones)?;
        output
            .write_tombstones(table, &buried.tombstones, &remembered)
            .await?;
        self.keep(output).await
    }
}
