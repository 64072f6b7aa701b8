//! A version of a table as rows.

use std::fmt;
use std::sync::{Arc, LazyLock};

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Field, Schema, SchemaRef};
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::position::POSITION_TYPE;
use tidegate_change::{Code, Error, Result, hidden};
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_expression::Compiled;

use crate::rows::read_ahead;
use crate::{QueryMemory, Rows, Scan, ScanUnit, columns, order};

/// Asking for it reads several files of the control group.
static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// What is read of a version.
#[derive(Clone, Debug, Default)]
pub struct ReadOptions {
    /// Names of the columns, in that order; None = all.
    pub columns: Option<Vec<String>>,
    /// Spark SQL over the table's columns; rows where it is not true are left out.
    pub filter: Option<String>,
    /// The columns to order by, as `TableSpec::order_columns` names them; None = as the files come.
    pub order_by: Option<Vec<String>>,
    /// Rows at most; reading stops there.
    pub limit: Option<u64>,
    /// The memory for ordering.
    pub memory: QueryMemory,
}

/// The rows of a table version. Hidden columns never show, deleted rows are left out.
///
/// # Errors
/// `UNKNOWN_COLUMN` and `INVALID_EXPRESSION` for the options; failures of reading come with the rows.
pub fn read(root: &TableRoot, snapshot: &TableSnapshot, options: &ReadOptions) -> Result<Rows> {
    read_share(root, snapshot, options, None)
}

/// Decides which rows of a batch are kept. The batch has the shown columns and those to order by.
pub type RowFilter = Arc<dyn Fn(&RecordBatch) -> Result<BooleanArray> + Send + Sync>;

/// Some rows of a version, for one of several readers.
pub struct Share {
    /// The rows to scan.
    pub units: Vec<ScanUnit>,
    /// Those of them that belong to the share.
    pub keeps: RowFilter,
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Share")
            .field("units", &self.units)
            .finish_non_exhaustive()
    }
}

/// Like [`read`], for a share of the rows if one is given.
///
/// # Errors
/// As [`read`].
pub fn read_share(
    root: &TableRoot,
    snapshot: &TableSnapshot,
    options: &ReadOptions,
    share: Option<Share>,
) -> Result<Rows> {
    let scan = Scan::new(root.clone(), Arc::new(snapshot.clone()));
    read_scan(&scan, options, share)
}

/// Like [`read_share`], for a version that is open already.
///
/// # Errors
/// As [`read`].
pub fn read_scan(scan: &Scan, options: &ReadOptions, share: Option<Share>) -> Result<Rows> {
    let table = scan.snapshot.schema().arrow();
    let shown = match &options.columns {
        Some(names) => columns::positions(table, names)?,
        None => (0..table.fields().len()).collect(),
    };
    let filter = options
        .filter
        .as_ref()
        .map(|sql| tidegate_expression::row_condition(sql, table))
        .transpose()?;
    if table.fields().is_empty() {
        // The first batch has yet to define the columns, the key included.
        return Ok(Rows::empty(Arc::clone(table)));
    }
    let table = &with_position(table);
    let order_by = match &options.order_by {
        Some(names) if names.is_empty() => {
            let message = "the table has no primary key to order by";
            return Err(Error::new(Code::InvalidArgument, message));
        }
        Some(names) => columns::positions(table, names)?,
        None => Vec::new(),
    };

    // The shown columns come first, so that the others can be cut off at the end.
    let mut needed = shown.clone();
    let filtered = filter
        .iter()
        .flat_map(Compiled::columns)
        .filter_map(|n| table.index_of(n).ok());
    for position in order_by.iter().copied().chain(filtered) {
        if !needed.contains(&position) {
            needed.push(position);
        }
    }
    let internal = |e| Error::internal("columns of a table").with_source(e);
    let projection: SchemaRef = Arc::new(table.project(&needed).map_err(internal)?);
    let visible: SchemaRef = Arc::new(table.project(&shown).map_err(internal)?);
    if projection.fields().is_empty() || options.limit == Some(0) {
        return Ok(Rows::empty(visible));
    }

    let at_once = match (&options.order_by, &filter, options.limit) {
        (None, None, Some(_)) => 1,
        _ => *CORES,
    };
    let mut rows = scanned(scan.clone(), &projection, (filter, share), at_once);
    rows = match &options.order_by {
        Some(_) => {
            let keys: Vec<usize> = order_by
                .iter()
                .filter_map(|key| needed.iter().position(|position| position == key))
                .collect();
            order::by_columns(rows, &keys, options.limit, &options.memory)?
        }
        None => rows.limited(options.limit),
    };
    Ok(cut(rows, visible))
}

/// The table's columns and the hidden one that orders the rows of append tables (R-K7).
fn with_position(table: &SchemaRef) -> Schema {
    let position = Field::new(hidden::POSITION, POSITION_TYPE, true);
    let mut fields: Vec<Arc<Field>> = table.fields().iter().cloned().collect();
    fields.push(Arc::new(position));
    Schema::new(fields)
}

/// The live rows of the share that pass the filter, in the order of the files. Up to `at_once` units are read ahead.
fn scanned(
    scan: Scan,
    projection: &SchemaRef,
    (filter, share): (Option<Compiled>, Option<Share>),
    at_once: usize,
) -> Rows {
    let columns = Arc::clone(projection);
    let planned = async move {
        let (units, mut filters) = match share {
            Some(share) => (share.units, vec![share.keeps]),
            None => (
                scan.plan(filter.as_ref().map(Compiled::physical))
                    .await?
                    .units,
                Vec::new(),
            ),
        };
        if let Some(filter) = filter {
            filters.push(Arc::new(move |rows| filter.predicate(rows)));
        }
        let units = stream::iter(units).map(move |unit| {
            let filters = filters.clone();
            let rows = scan
                .read(&unit, &columns)
                .map(move |batch| filters.iter().try_fold(batch?.rows, filtered));
            std::future::ready(read_ahead(rows.boxed()))
        });
        Ok::<_, Error>(units.buffered(at_once).flatten().boxed())
    };
    Rows::new(Arc::clone(projection), stream::once(planned).try_flatten())
}

fn filtered(rows: RecordBatch, keeps: &RowFilter) -> Result<RecordBatch> {
    filter_record_batch(&rows, &keeps(&rows)?)
        .map_err(|e| Error::internal("failed to filter rows").with_source(e))
}

fn cut(rows: Rows, visible: SchemaRef) -> Rows {
    if rows.schema().fields().len() == visible.fields().len() {
        return rows;
    }
    let kept: Vec<usize> = (0..visible.fields().len()).collect();
    let stream = rows.into_stream().and_then(move |batch| {
        let cut = batch.project(&kept);
        std::future::ready(cut.map_err(|e| Error::internal("rows lost a column").with_source(e)))
    });
    Rows::new(visible, stream)
}

#[cfg(test)]
#[path = "read_tests.rs"]
mod tests;
