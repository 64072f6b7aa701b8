//! The files of a table that may hold keys: those of a version, and all others in its directory.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::{
    FileBatch, FileStream, ReadOptions, RowSelection, RowsFile, read_file, read_rows,
};
use tidegate_delta::schema::conform;
use tidegate_delta::{SidePath, TableSnapshot, names, path};

use crate::merge::key_changes::journal::Journal;
use crate::read::privacy::ledger::records::former_names;
use crate::table::{TableView, progress};

pub(super) fn failed(error: ArrowError) -> Error {
    Error::internal("failed to process the rows of an erasure").with_source(error)
}

pub(super) fn key_schema(table: &TableView) -> SchemaRef {
    let keys = table.layout.key_columns();
    let fields = keys.map(|key| Field::new(&key.name, key.data_type.clone(), true));
    Arc::new(Schema::new(Vec::from_iter(fields)))
}

/// Stored values in a column's current type. One that it cannot hold is NULL, because no request can name it.
pub(super) fn converted(values: &ArrayRef, data_type: &DataType) -> ArrayRef {
    conform(values, data_type)
        .or_else(|_| cast(values, data_type))
        .unwrap_or_else(|_| new_null_array(data_type, values.len()))
}

/// The keys of stored rows.
pub(super) fn key_rows(table: &TableView, rows: &RecordBatch) -> Result<RecordBatch> {
    RecordBatch::try_new(key_schema(table), table.keys_of(rows)?).map_err(failed)
}

/// A file that may hold keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum File {
    Data(Arc<AddFile>),
    /// A change file, or a data file that the version does not name.
    Earlier(Arc<AddFile>),
    /// Tombstones, history records or key changes, with the file's size.
    State(String, u64),
    Rejects(String),
}

impl File {
    /// The files of a version other than its data files.
    pub(super) fn hidden(table: &TableView) -> Result<Vec<Self>> {
        let states = table
            .states
            .files
            .iter()
            .map(|file| Self::State(file.path.clone(), file.bytes));
        let journal = Journal::of(&table.snapshot)?
            .files
            .into_iter()
            .map(|file| Self::State(file.path, file.bytes));
        let rejects = progress::rejects_files(&table.snapshot)?
            .into_iter()
            .map(|file| Self::Rejects(file.path));
        Ok(states.chain(journal).chain(rejects).collect())
    }

    /// The files of a version, without the data files that `prune` excludes by their statistics.
    pub(super) fn candidates(
        table: &TableView,
        prune: impl FnOnce(Vec<Arc<AddFile>>) -> Vec<Arc<AddFile>>,
    ) -> Result<Vec<Self>> {
        // Another engine's statistics need not cover deleted rows.
        let (bounded, others): (Vec<_>, Vec<_>) = table
            .snapshot
            .files
            .iter()
            .cloned()
            .partition(|file| file.is_own() || file.deleted_count() == 0);
        let data = prune(bounded).into_iter().chain(others).map(Self::Data);
        Ok(data.chain(Self::hidden(table)?).collect())
    }

    /// The files of a version that may hold some keys; all of them if the keys are unknown.
    pub(crate) fn for_keys(table: &TableView, keys: Option<&RecordBatch>) -> Result<Vec<Self>> {
        Self::candidates(table, |files| match keys {
            Some(keys) => {
                let is_candidate = tidegate_query::may_hold_keys(&files, &table.schema, keys);
                let files = files.into_iter().zip(is_candidate);
                files
                    .filter_map(|(file, is_candidate)| is_candidate.then_some(file))
                    .collect()
            }
            None => files,
        })
    }

    /// The file at a path of the table's directory; None if it cannot have rows.
    pub(super) fn at(snapshot: &TableSnapshot, path: &str, size: u64) -> Option<Self> {
        if !path.ends_with(".parquet") || path.starts_with(names::LOG_DIRECTORY) {
            return None;
        }
        let encoded = path::encode(path);
        match (SidePath::of(path), snapshot.files.get(&encoded)) {
            (Some(SidePath::State), _) => Some(Self::State(path.to_owned(), size)),
            (Some(SidePath::Rejects), _) => Some(Self::Rejects(path.to_owned())),
            _ if names::is_private(path) => None,
            (_, Some(add)) => Some(Self::Data(Arc::clone(add))),
            (_, None) => Some(Self::Earlier(Arc::new(AddFile {
                path: encoded,
                size: size.cast_signed(),
                partition_values: partition_of(path),
                ..AddFile::default()
            }))),
        }
    }

    pub(crate) fn path(&self) -> &str {
        match self {
            Self::Data(add) | Self::Earlier(add) => &add.path,
            Self::State(path, _) | Self::Rejects(path) => path,
        }
    }

    pub(super) fn name(&self) -> &str {
        file_name(self.path())
    }

    /// Zero for a rejects file, whose size is not recorded.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Data(add) | Self::Earlier(add) => add.size.unsigned_abs(),
            Self::State(_, bytes) => *bytes,
            Self::Rejects(_) => 0,
        }
    }
}

/// A path without its directories, which may name a key.
pub(super) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The partition of a file that the version does not name, as far as its directories tell.
fn partition_of(path: &str) -> BTreeMap<String, Option<String>> {
    let values = path
        .split('/')
        .filter_map(|directory| directory.split_once('='))
        .map(|(name, value)| {
            let value = path::decode(value)
                .ok()
                .filter(|value| value != path::NULL_PARTITION);
            (path::decode(name).unwrap_or_default(), value)
        });
    values.collect()
}

/// The sizes of all files in a table's directory, by path.
pub(super) struct Listing(pub(super) BTreeMap<String, u64>);

impl Listing {
    pub(super) async fn of(table: &TableView) -> Result<Self> {
        let root = &table.root;
        let failed =
            |e| tidegate_delta::error::failed(format!("failed to list {}", root.path()), e);
        let mut objects = root.store().list(Some(root.path()));
        let mut sizes = BTreeMap::new();
        while let Some(object) = objects.try_next().await.map_err(failed)? {
            let path = object.location.as_ref().strip_prefix(root.path().as_ref());
            sizes.insert(
                path.unwrap_or_default().trim_start_matches('/').to_owned(),
                object.size,
            );
        }
        Ok(Self(sizes))
    }

    /// The files with rows that the version does not name.
    pub(super) fn earlier_files(&self, table: &TableView) -> Result<Vec<File>> {
        let hidden = File::hidden(table)?;
        let hidden: HashSet<&str> = hidden.iter().map(File::path).collect();
        let files = self
            .0
            .iter()
            .filter_map(|(path, size)| File::at(&table.snapshot, path, *size));
        Ok(files
            .filter(|file| !matches!(file, File::Data(_)) && !hidden.contains(file.path()))
            .collect())
    }
}

/// Reads columns of a data file, including its deleted rows. An earlier file may have them under former names,
/// or with other types.
pub(super) struct DataReader<'a> {
    table: &'a TableView,
    /// The file, if the version does not name it.
    earlier: Option<&'a AddFile>,
    /// Replaces `batches` if the file has other types.
    stored: Option<Box<RowsFile>>,
    /// The columns, and then their former names.
    projection: SchemaRef,
    batches: FileStream,
    columns: SchemaRef,
    /// For each former name that is read after the columns, the position of its column.
    renamed: Vec<usize>,
}

impl<'a> DataReader<'a> {
    pub(super) async fn open(
        table: &'a TableView,
        file: &'a AddFile,
        columns: &SchemaRef,
        is_current: bool,
    ) -> Result<Self> {
        let mut fields = columns.fields().to_vec();
        let mut renamed = Vec::new();
        for (position, field) in columns.fields().iter().enumerate().filter(|_| !is_current) {
            for name in former_names(&table.layout, field.name()) {
                if table.schema.arrow().index_of(&name).is_err()
                    && fields.iter().all(|known| *known.name() != name)
                {
                    fields.push(Arc::new(Field::new(name, field.data_type().clone(), true)));
                    renamed.push(position);
                }
            }
        }
        let options = ReadOptions {
            apply_deletion_vector: false,
            ..ReadOptions::live(Arc::new(Schema::new(fields)))
        };
        Ok(Self {
            batches: read_file(&table.root, &table.schema, file, &options).await?,
            columns: Arc::clone(columns),
            renamed,
            table,
            earlier: (!is_current).then_some(file),
            stored: None,
            projection: Arc::clone(&options.projection),
        })
    }

    async fn next_projected(&mut self) -> Result<Option<FileBatch>> {
        let Some(file) = self.earlier else {
            return self.batches.next_batch().await;
        };
        let table = self.table;
        let fields = self.projection.fields().clone();
        let names = Vec::from_iter(
            fields
                .iter()
                .map(|field| table.schema.physical_name(field.name())),
        );
        let stored = match &mut self.stored {
            Some(stored) => stored,
            slot => {
                match self.batches.next_batch().await {
                    Err(error) if error.code() == Code::Corrupt => {}
                    batch => return batch,
                }
                let path = file.relative_path()?;
                slot.insert(Box::new(
                    read_rows(&table.root, &path, Some(&names), RowSelection::All).await?,
                ))
            }
        };
        let Some((rows, positions)) = stored.next_batch().await? else {
            return Ok(None);
        };
        let mut columns = Vec::new();
        for (field, name) in fields.iter().zip(names) {
            let values = rows.column_by_name(name).cloned().unwrap_or_else(|| {
                let partition = file.partition_values.get(name).and_then(Option::as_deref);
                Arc::new(StringArray::from(vec![partition; rows.num_rows()]))
            });
            columns.push(converted(&values, field.data_type()));
        }
        let rows = RecordBatch::try_new(Arc::clone(&self.projection), columns).map_err(failed)?;
        Ok(Some(FileBatch { rows, positions }))
    }

    pub(super) async fn next(&mut self) -> Result<Option<FileBatch>> {
        let Some(batch) = Box::pin(self.next_projected()).await? else {
            return Ok(None);
        };
        let mut columns = batch.rows.columns().to_vec();
        let former = columns.split_off(self.columns.fields().len());
        for (position, values) in self.renamed.iter().zip(former) {
            if columns[*position].null_count() == values.len() {
                columns[*position] = values;
            }
        }
        Ok(Some(FileBatch {
            rows: RecordBatch::try_new(Arc::clone(&self.columns), columns).map_err(failed)?,
            positions: batch.positions,
        }))
    }
}
