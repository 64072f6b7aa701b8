//! The rows of one version's changes.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Int64Array, RecordBatch, RecordBatchOptions, StringArray, TimestampMicrosecondArray,
};
use arrow::datatypes::{DataType, Field, Schema};
use tidegate_change::{Code, Error, Result, TableVersion, hidden};

use super::FeedReader;
use super::epoch::Epoch;
use super::pair::Pairing;
use super::plan::{self, Plan};
use crate::actions::{AddFile, CdcFile};
use crate::cdc::{CHANGE_TYPE, change_type};
use crate::diff::{ChangeReader, ChangedRows, RowChange};
use crate::error;
use crate::log::TableCommit;

/// The changes of one version, as far as they are not read yet.
#[derive(Debug)]
pub(super) struct VersionChanges {
    pub(super) stamp: Stamp,
    source: Source,
}

/// When a change was committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    version: TableVersion,
    time_ms: i64,
}

#[derive(Debug)]
enum Source {
    /// Change files.
    Written(ChangeReader),
    /// Rows of files, each with what it met.
    Plain(ChangeReader),
    /// Rows of files, paired by identity.
    Paired(Box<Pairing>),
}

impl VersionChanges {
    /// Rows that need no pairing.
    pub(super) fn plain(version: TableVersion, time_ms: i64, rows: ChangeReader) -> Self {
        let source = Source::Plain(rows);
        Self {
            stamp: Stamp { version, time_ms },
            source,
        }
    }

    /// The changes of a commit.
    pub(super) async fn of_commit(
        reader: &FeedReader,
        commit: &TableCommit,
        epoch: Epoch,
    ) -> Result<Self> {
        let version = commit.version;
        let time = commit
            .info()
            .and_then(|info| info.in_commit_timestamp.or(info.timestamp));
        let lacks = || Error::corrupt(format!("version {version}: its commit has no time"));
        let stamp = Stamp {
            version,
            time_ms: time.ok_or_else(lacks)?,
        };
        let plan = Plan::of(&reader.root, commit)
            .await
            .map_err(|e| expired(version, e))?;
        let source = match plan {
            Plan::Written(files) => Source::Written(read_change_files(reader, files)),
            Plan::Inferred(mut units) => {
                let has = |kind| units.iter().any(|unit: &ChangedRows| unit.kind == kind);
                let is_mixed = has(RowChange::Insert) && has(RowChange::Delete);
                if is_mixed && !epoch.identity.is_empty() {
                    plan::count_rows(&reader.root, &mut units)
                        .await
                        .map_err(|e| expired(version, e))?;
                    Source::Paired(Box::new(Pairing::new(
                        epoch.identity,
                        units,
                        reader.paired_rows_max,
                    )))
                } else {
                    Source::Plain(reader.read_with_order(units))
                }
            }
        };
        Ok(Self { stamp, source })
    }

    pub(super) async fn next_batch(&mut self, reader: &FeedReader) -> Result<Option<RecordBatch>> {
        let version = self.stamp.version;
        self.read(reader).await.map_err(|e| expired(version, e))
    }

    async fn read(&mut self, reader: &FeedReader) -> Result<Option<RecordBatch>> {
        match &mut self.source {
            Source::Written(files) => match files.next_batch().await? {
                None => Ok(None),
                Some((rows, _)) => self.stamp.written(reader, &rows).map(Some),
            },
            Source::Plain(units) => match units.next_batch().await? {
                None => Ok(None),
                Some((rows, kind)) => {
                    let name = match kind {
                        RowChange::Insert => change_type::INSERT,
                        RowChange::Delete => change_type::DELETE,
                    };
                    let types = vec![name; rows.num_rows()];
                    self.stamp.rows(reader, &rows, types).map(Some)
                }
            },
            Source::Paired(pairing) => pairing.next_batch(reader, self.stamp).await,
        }
    }
}

impl Stamp {
    /// Rows of the table's columns with their change types.
    pub(super) fn rows(
        self,
        reader: &FeedReader,
        rows: &RecordBatch,
        types: Vec<&'static str>,
    ) -> Result<RecordBatch> {
        let mut columns = rows.columns().to_vec();
        let has_order = reader.has_order && rows.column_by_name(hidden::ORDER).is_some();
        let order = columns.pop_if(|_| has_order);
        columns.push(Arc::new(StringArray::from(types)));
        self.finish(reader, columns, order, rows.num_rows())
    }

    /// Rows of a change file: the table's columns and the change type.
    fn written(self, reader: &FeedReader, rows: &RecordBatch) -> Result<RecordBatch> {
        self.finish(reader, rows.columns().to_vec(), None, rows.num_rows())
    }

    fn finish(
        self,
        reader: &FeedReader,
        mut columns: Vec<ArrayRef>,
        order: Option<ArrayRef>,
        rows: usize,
    ) -> Result<RecordBatch> {
        let version = i64::try_from(self.version.0).unwrap_or(i64::MAX);
        let micros = self.time_ms.saturating_mul(1000);
        columns.push(Arc::new(Int64Array::from(vec![version; rows])));
        let times = TimestampMicrosecondArray::from(vec![micros; rows]);
        columns.push(Arc::new(times.with_timezone("UTC")));
        if reader.has_order {
            columns.push(order.unwrap_or_else(|| Arc::new(Int64Array::new_null(rows))));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(Arc::clone(&reader.output), columns, &options)
            .map_err(|e| error::arrow_read(format!("version {}", self.version), e))
    }
}

fn read_change_files(reader: &FeedReader, files: Vec<CdcFile>) -> ChangeReader {
    let mut fields: Vec<Arc<Field>> = reader.schema.arrow().fields().iter().cloned().collect();
    fields.push(Arc::new(Field::new(CHANGE_TYPE, DataType::Utf8, true)));
    let rows = files.into_iter().map(|file| {
        let add = AddFile {
            path: file.path,
            partition_values: file.partition_values,
            size: file.size,
            ..AddFile::default()
        };
        ChangedRows::whole_file(Arc::new(add), RowChange::Insert)
    });
    reader.read_columns(Arc::new(Schema::new(fields)), rows.collect())
}

/// A file that is gone was removed by retention: its version can no longer be told (R-F6).
fn expired(version: TableVersion, error: Error) -> Error {
    if error.code() != Code::NotFound {
        return error.context(format!("version {version}"));
    }
    let message = format!("version {version}: a file with its changes was deleted");
    Error::new(Code::Expired, message).with_source(error)
}
