//! The changes of a range of versions, and a table as inserts.
//!
//! - [`FeedBounds::resolve`]: which versions a reader's bounds ask for, or why none (R-F1 to R-F4, R-F7).
//! - [`changes`]: the rows of those versions. Before the first row, every version of the range is known
//!   to be there and to have a feed (R-F5, R-F6). Change files win; else rows are inferred from added
//!   and removed files and from deletion vectors (R-C8); tables of mode `inferred` have their
//!   pre- and post-images paired here (R-C9).
//! - [`inserts`]: the table at a version, for streams that start with it (R-F9).

mod epoch;
mod pair;
mod plan;
mod range;
mod record;
mod renames;
mod rows;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use futures::Stream;
use tidegate_change::{Error, Result, TableVersion, hidden, types};

pub use range::{FeedBounds, VersionRange};
pub use record::{record_changes, write_inferred_changes};

use crate::cdc::CHANGE_TYPE;
use crate::diff::{ChangeColumns, ChangeReader, ChangedRows, RowChange};
use crate::log::{DeltaLog, TableSnapshot};
use crate::schema::TableSchema;
use crate::table::TableRoot;

use epoch::Epochs;
use rows::VersionChanges;

/// Column of the commit's version.
pub const COMMIT_VERSION: &str = "_commit_version";
/// Column of the commit's time.
pub const COMMIT_TIMESTAMP: &str = "_commit_timestamp";

/// Deleted rows that pairing holds where the caller does not say.
const PAIRED_ROWS_MAX: u64 = 256 << 10;

/// The columns of a feed: the table's, and those that say what happened when.
#[must_use]
pub fn feed_schema(table: &TableSchema) -> SchemaRef {
    let mut fields: Vec<Arc<Field>> = table.arrow().fields().iter().cloned().collect();
    fields.push(Arc::new(Field::new(CHANGE_TYPE, DataType::Utf8, false)));
    fields.push(Arc::new(Field::new(COMMIT_VERSION, DataType::Int64, false)));
    fields.push(Arc::new(Field::new(
        COMMIT_TIMESTAMP,
        types::timestamp_utc(),
        false,
    )));
    Arc::new(Schema::new(fields))
}

/// What every version of a feed is read with.
#[derive(Clone, Debug)]
pub(crate) struct FeedReader {
    root: TableRoot,
    /// The latest columns, as the files of the current version name them.
    schema: TableSchema,
    /// The same for the files that the version removes.
    removed_schema: TableSchema,
    output: SchemaRef,
    /// Whether the last column of the output is [`hidden::ORDER`].
    has_order: bool,
    paired_rows_max: u64,
}

/// The rows of a feed, version by version, batch by batch.
#[derive(Debug)]
pub struct FeedStream {
    reader: FeedReader,
    log: DeltaLog,
    epochs: Epochs,
    next: TableVersion,
    last: TableVersion,
    current: Option<VersionChanges>,
    /// The rows of a table with the version and time of which they count as inserts, until they are opened.
    inserts: Option<(TableVersion, i64, Vec<ChangedRows>)>,
}

/// The changes of versions `from..=to`, in the schema of the latest version (R-F11).
///
/// # Errors
/// `EXPIRED` when a version is gone, `NOT_RECORDED` naming the first version without feed,
/// `UNSUPPORTED` when a column changed in a way that the latest schema cannot hold.
pub async fn changes(
    log: &DeltaLog,
    latest: &TableSnapshot,
    range: VersionRange,
) -> Result<FeedStream> {
    let epochs = Epochs::of_range(log, latest, range).await?;
    Ok(FeedStream {
        reader: FeedReader::new(log, latest),
        log: log.clone(),
        epochs,
        next: range.first,
        last: range.last,
        current: None,
        inserts: None,
    })
}

/// The table at a version as inserts of that version.
///
/// # Errors
/// `CORRUPT` when the snapshot's commit has no time.
pub fn inserts(log: &DeltaLog, snapshot: &TableSnapshot) -> Result<FeedStream> {
    let version = snapshot.version;
    let time = snapshot.in_commit_timestamp_ms;
    let time = time.ok_or_else(|| Error::corrupt(format!("version {version}: no commit time")))?;
    let units = snapshot
        .files
        .iter()
        .map(|add| ChangedRows::whole_file(Arc::clone(add), RowChange::Insert))
        .collect();
    Ok(FeedStream {
        reader: FeedReader::new(log, snapshot),
        log: log.clone(),
        epochs: Epochs::default(),
        next: version.next(),
        last: version,
        current: None,
        inserts: Some((version, time, units)),
    })
}

fn with_order(columns: &Schema) -> SchemaRef {
    let order = Arc::new(Field::new(hidden::ORDER, DataType::Int64, true));
    let fields = columns.fields().iter().cloned().chain([order]);
    Arc::new(Schema::new(Vec::from_iter(fields)))
}

impl FeedReader {
    fn new(log: &DeltaLog, latest: &TableSnapshot) -> Self {
        let schema = latest.schema().clone();
        Self {
            root: log.root().clone(),
            output: feed_schema(&schema),
            removed_schema: schema.clone(),
            schema,
            has_order: false,
            paired_rows_max: PAIRED_ROWS_MAX,
        }
    }

    /// Reads the table's columns of these rows.
    fn read(&self, rows: Vec<ChangedRows>) -> ChangeReader {
        self.read_columns(Arc::clone(self.schema.arrow()), rows)
    }

    /// The same, followed by their stored order if the feed has that.
    fn read_with_order(&self, rows: Vec<ChangedRows>) -> ChangeReader {
        if !self.has_order {
            return self.read(rows);
        }
        self.read_columns(with_order(self.schema.arrow()), rows)
    }

    fn read_columns(&self, projection: SchemaRef, rows: Vec<ChangedRows>) -> ChangeReader {
        let columns = ChangeColumns {
            projection,
            inserted: self.schema.clone(),
            deleted: self.removed_schema.clone(),
        };
        ChangeReader::new(self.root.clone(), columns, rows)
    }
}

impl FeedStream {
    /// The columns of the rows.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.reader.output
    }

    /// The same feed with at most so many deleted rows in memory while images are paired; a commit of more
    /// is read several times.
    #[must_use]
    pub fn with_paired_rows_max(mut self, rows: u64) -> Self {
        self.reader.paired_rows_max = rows;
        self
    }

    /// The same feed with [`hidden::ORDER`] as its last column. That is NULL where no data file provides it.
    #[must_use]
    pub fn with_order(mut self) -> Self {
        self.reader.output = with_order(&self.reader.output);
        self.reader.has_order = true;
        self
    }

    /// The next rows; None behind the last version. Batches are never empty and never cross versions.
    ///
    /// # Errors
    /// `EXPIRED` when a file is gone, `CORRUPT` when one is damaged.
    pub async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        if let Some((version, time_ms, units)) = self.inserts.take() {
            let rows = self.reader.read_with_order(units);
            self.current = Some(VersionChanges::plain(version, time_ms, rows));
        }
        loop {
            if let Some(current) = &mut self.current {
                if let Some(batch) = current.next_batch(&self.reader).await? {
                    return Ok(Some(batch));
                }
                self.current = None;
            }
            if self.next > self.last {
                return Ok(None);
            }
            let commit = self.log.read_commit(self.next).await?;
            let epoch = self.epochs.at(self.next);
            if let Some((schema, removed)) = self.epochs.schemas_at(self.next) {
                (self.reader.schema, self.reader.removed_schema) = (schema, removed);
            }
            self.current = Some(VersionChanges::of_commit(&self.reader, &commit, epoch).await?);
            self.next = self.next.next();
        }
    }

    /// The rows as a stream.
    pub fn into_stream(self) -> impl Stream<Item = Result<RecordBatch>> + Send {
        futures::stream::try_unfold(self, |mut stream| async move {
            Ok(stream.next_batch().await?.map(|batch| (batch, stream)))
        })
    }
}
