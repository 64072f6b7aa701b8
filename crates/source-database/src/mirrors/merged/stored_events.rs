//! Turns the stored rows of a merged table into events, so that they get other columns without a read of their source.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray, UInt32Array,
    new_null_array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{is_not_null, take};
use arrow::datatypes::{Field, Schema};
use futures::TryStreamExt;
use tidegate_apply::load_masks;
use tidegate_capture::{CopyPlan, Layout, Staged, StagedWriter};
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE, TableMode};
use tidegate_change::{Error, Result, capture, types};
use tidegate_query::{ReadOptions, Rows};
use tidegate_stream::host::Host;
use tidegate_stream::staging::failed;

use crate::rows::{events, renamed, union};

/// Where the values of an event's field come from.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    /// A stored column.
    Column(String),
    /// One value for all rows.
    Value(ArrayRef),
    /// The row id of these stored key columns.
    RowId(Vec<String>),
}

/// How to turn stored rows into events.
pub(super) struct StoredEvents {
    layout: Layout,
    plan: CopyPlan,
    /// By field. Any other field of the layout is NULL.
    pub(super) origins: BTreeMap<String, Origin>,
}

/// The condition for the rows of some sources.
pub(super) fn of_sources<'a>(sources: impl IntoIterator<Item = &'a str>) -> String {
    let literals = sources
        .into_iter()
        .map(tidegate_change::quoting::printable_literal);
    format!(
        "{SOURCE_TABLE} IN ({})",
        Vec::from_iter(literals).join(", ")
    )
}

/// Reads some columns, or all, of a table's latest rows that meet a condition.
pub(super) async fn read(
    host: &Host,
    table: &str,
    columns: Option<Vec<String>>,
    filter: String,
) -> Result<Rows> {
    let (snapshot, _) = host.sink.latest(table).await?;
    let options = ReadOptions {
        columns,
        filter: Some(filter),
        ..ReadOptions::default()
    };
    tidegate_query::read(
        &host.sink.tables().reader().root(table)?,
        &snapshot,
        &options,
    )
}

/// The first batch that has a row.
pub(super) async fn first_batch(rows: Rows) -> Result<Option<RecordBatch>> {
    let mut batches = rows.into_stream();
    while let Some(batch) = batches.try_next().await? {
        if batch.num_rows() > 0 {
            return Ok(Some(batch));
        }
    }
    Ok(None)
}

impl StoredEvents {
    /// Events with the fields of `layout` and the sequence of `plan`, which keep each row's values and metadata.
    pub(super) fn new(stored: &ResolvedSpec, layout: Layout, plan: CopyPlan) -> Result<Self> {
        let kept = stored.layout()?.columns;
        let origin = |name: &str| {
            let name = &stored.find_column(name)?.column.name;
            kept.iter()
                .any(|column| column.name == *name)
                .then(|| Origin::Column(name.clone()))
        };
        let fields = layout.fields.iter().filter_map(|field| {
            Some((
                field.name().clone(),
                origin(renamed(&stored.spec, field.name()))?,
            ))
        });
        let metadata = capture::METADATA
            .into_iter()
            .filter_map(|(field, control)| {
                Some((
                    control.to_owned(),
                    origin(stored.spec.source.metadata_columns.get(field)?)?,
                ))
            });
        let mut origins = BTreeMap::from_iter(fields.chain(metadata));
        // As an insert or update, a row that is erased before the events are committed would return.
        if stored.spec.mode != TableMode::Append {
            origins.remove(capture::OPERATION);
        }
        Ok(Self {
            layout,
            plan,
            origins,
        })
    }

    /// Writes the events of the rows that meet a condition; none without such rows.
    pub(super) async fn write(
        &self,
        host: &Host,
        stored: &ResolvedSpec,
        filter: String,
    ) -> Result<Option<Staged>> {
        let mut fields = events::schema(&self.layout).fields().to_vec();
        if stored.spec.mode == TableMode::Append {
            // Such a table has no key, so its events have no previous key either.
            let start = self.layout.fields.len();
            fields.drain(start..start + self.layout.key_positions.len());
        }
        let schema = Arc::new(Schema::new(fields));
        let masks = load_masks(stored)?;
        let mut output = StagedWriter::new(&self.plan.directory);
        let mut batches = read(host, &stored.spec.name, None, filter)
            .await?
            .into_stream();
        let mut written = 0;
        while let Some(mut rows) = batches.try_next().await? {
            if rows.num_rows() == 0 {
                continue;
            }
            // A stored hash must not be hashed again.
            if let Some(masks) = &masks {
                rows = masks.mark(&rows)?;
            }
            let columns = schema
                .fields()
                .iter()
                .map(|field| self.column(field, &rows, written));
            let columns = columns.collect::<Result<_>>()?;
            output.write(&RecordBatch::try_new(Arc::clone(&schema), columns).map_err(failed)?)?;
            written += rows.num_rows();
        }
        output.finish()
    }

    fn column(&self, field: &Field, rows: &RecordBatch, written: usize) -> Result<ArrayRef> {
        let count = rows.num_rows();
        let control = self.control(field.name(), count, written);
        let values = match self.origins.get(field.name()) {
            None => return Ok(control.unwrap_or_else(|| new_null_array(field.data_type(), count))),
            Some(Origin::Column(name)) => rows.column_by_name(name).cloned(),
            Some(Origin::Value(value)) => {
                Some(take(value, &UInt32Array::from_value(0, count), None).map_err(failed)?)
            }
            Some(Origin::RowId(keys)) => union::row_ids(keys, rows, keys)?,
        };
        let values = values.ok_or_else(|| Error::internal("stored rows lack a column"))?;
        let values = union::cast(&values, field)?;
        match control {
            // A metadata column is NULL in the rows that are older than it.
            Some(control) => {
                zip(&is_not_null(&values).map_err(failed)?, &values, &control).map_err(failed)
            }
            None => Ok(values),
        }
    }

    /// The values of a control column that every event needs.
    fn control(&self, name: &str, count: usize, written: usize) -> Option<ArrayRef> {
        let stamp = self.plan.stamp();
        let [epoch, lsn, ordinal] = capture::SEQUENCE.map(|(_, column)| column);
        Some(match name {
            capture::OPERATION => {
                let letter = capture::letter(SourceOperation::Copy);
                Arc::new(StringArray::from_iter_values(repeat_n(letter, count)))
            }
            capture::COMMIT_TIME => {
                let times = TimestampMicrosecondArray::from_value(stamp.time_micros, count);
                Arc::new(times.with_data_type(types::timestamp_utc()))
            }
            _ if name == epoch => Arc::new(Int64Array::from_value(self.plan.epoch, count)),
            _ if name == lsn => Arc::new(Int64Array::from_value(stamp.lsn.0, count)),
            _ if name == ordinal => Arc::new(Int64Array::from_iter_values(
                (stamp.ordinal..).skip(written).take(count),
            )),
            _ => return None,
        })
    }
}
