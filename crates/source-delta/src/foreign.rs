//! Reads other engines' Delta tables with delta_kernel.

use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::error::ArrowError;
use delta_kernel::engine::arrow_conversion::TryIntoArrow;
use delta_kernel::engine::arrow_data::EngineDataArrowExt;
use delta_kernel::expressions::{Expression, Predicate, Scalar};
use delta_kernel::schema::{DataType as DeltaType, StructType};
use delta_kernel::table_changes::TableChanges;
use delta_kernel::{Engine, KernelError, KernelResult, Snapshot};
use futures::{StreamExt, stream};
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use tidegate_change::types::timestamp_utc;
use tidegate_change::{Code, Error, Result, TableVersion, Warning};
use tidegate_delta::cdc::{CHANGE_TYPE, change_type};
use tidegate_delta::feed::{COMMIT_TIMESTAMP, COMMIT_VERSION};
use tidegate_delta::names;
use tidegate_engine::stores::Address;
use tidegate_engine::{RemoteStores, Sink};
use tidegate_query::Rows;
use tidegate_stream::host::blocking;
use tidegate_stream::spec::local_path;
use url::Url;

use crate::columns::ColumnChanges;
use crate::engine::SourceEngine;
use crate::origin::{KeyScan, sets_metadata};
use crate::{column_ids, variant};

/// The table as the kernel sees it. Its store is rooted at the table, so that absolute paths in the log cannot
/// reach other files of the store. The scheme makes the kernel sort listings.
const ROOT: &str = "file:///";

#[derive(Clone)]
pub(crate) struct Foreign {
    pub(crate) engine: Arc<SourceEngine>,
    snapshot: Arc<Snapshot>,
}

pub(crate) fn failed(error: KernelError) -> Error {
    let (code, message) = match error {
        KernelError::Backtraced { source, .. } => return failed(*source),
        KernelError::EmptyLog => (Code::TableNotFound, "no Delta table found"),
        KernelError::ChangeDataFeedUnsupported(_) => {
            (Code::NotRecorded, "the change data feed is not enabled")
        }
        KernelError::FileNotFound(_)
        | KernelError::MissingVersion(_)
        | KernelError::StartVersionNotFound { .. } => {
            (Code::Expired, "a log entry or data file has been deleted")
        }
        KernelError::Unsupported(_) => (Code::Unsupported, "the table uses an unsupported feature"),
        KernelError::MaxCatalogVersion(_) => {
            let message = "the table has the feature catalogManaged, so only its catalog knows its latest version";
            return Error::new(Code::Unsupported, message)
                .with_hint("read it with Spark through the catalog, and write its changes with the Spark connector");
        }
        _ if is_missing(&error) => {
            return Error::new(Code::Expired, "a data file has been vacuumed");
        }
        _ => (Code::Io, "failed to read the Delta table"),
    };
    Error::new(code, message).with_source(error)
}

/// Whether an error was caused by a file that does not exist.
fn is_missing(error: &(dyn std::error::Error + 'static)) -> bool {
    matches!(
        error.downcast_ref::<object_store::Error>(),
        Some(object_store::Error::NotFound { .. })
    ) || error.source().is_some_and(is_missing)
}

impl Foreign {
    /// A sink confines the location to its sources.
    pub(crate) async fn open(
        location: &str,
        stores: &RemoteStores,
        sink: Option<&Sink>,
    ) -> Result<Self> {
        let store: Arc<dyn ObjectStore> = if Address::is_one(location) {
            let address = match sink {
                Some(sink) => sink.source_address(location)?,
                None => Address::parse(location)?,
            };
            // The kernel's threads must not own connections that commits use.
            let bucket = stores.open_pool(&address, location)?;
            Arc::new(object_store::prefix::PrefixStore::new(
                bucket,
                address.path().clone(),
            ))
        } else {
            let path = local_path(location);
            let directory = match sink {
                Some(sink) => sink.source_path(path)?,
                None => path.canonicalize().map_err(|e| Error::io(location, e))?,
            };
            Arc::new(LocalFileSystem::new_with_prefix(directory).map_err(|e| failed(e.into()))?)
        };
        Self::load(Arc::new(SourceEngine::new(store))).await
    }

    /// Loads the log from scratch, which also detects a recreated table.
    pub(crate) async fn latest(self) -> Result<Self> {
        Self::load(self.engine).await
    }

    async fn load(engine: Arc<SourceEngine>) -> Result<Self> {
        blocking(move || {
            let snapshot = Snapshot::builder_for(ROOT)
                .build(engine.as_ref())
                .map_err(failed)?;
            Ok(Self { engine, snapshot })
        })
        .await
    }

    pub(crate) fn id(&self) -> String {
        self.snapshot
            .table_configuration()
            .metadata()
            .id()
            .to_owned()
    }

    pub(crate) async fn id_at(&self, version: u64) -> Result<String> {
        self.with(move |own| {
            Ok(Self {
                snapshot: own.at(version)?,
                ..own
            }
            .id())
        })
        .await
    }

    pub(crate) fn version(&self) -> u64 {
        self.snapshot.version()
    }

    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> KernelResult<T> + Send + 'static,
    ) -> Result<T> {
        let own = self.clone();
        blocking(move || work(own).map_err(failed)).await
    }

    fn root(&self) -> Url {
        self.snapshot.table_root().clone()
    }

    pub(crate) async fn time_ms(&self, version: u64) -> Result<i64> {
        self.with(move |own| own.at(version)?.get_timestamp(own.engine.as_ref()))
            .await
    }

    pub(crate) fn at(&self, version: u64) -> KernelResult<Arc<Snapshot>> {
        Snapshot::builder_for(self.root())
            .at_version(version)
            .build(self.engine.as_ref())
    }

    pub(crate) async fn column_changes(&self, version: u64) -> Result<ColumnChanges> {
        self.with(move |own| {
            if own.last_unaltered(version - 1, version)? == version {
                return Ok(ColumnChanges::default());
            }
            let (before, after) = (own.at(version - 1)?, own.at(version)?);
            Ok(column_ids::compare(&before, &after))
        })
        .await
    }

    pub(crate) fn take_warnings(&self) -> Vec<Warning> {
        self.engine.take_warnings()
    }

    pub(crate) async fn rows_at(&self, version: u64, scan: KeyScan) -> Result<Rows> {
        let mut earlier = self.clone();
        if version != self.version() {
            earlier.snapshot = self.with(move |own| own.at(version)).await?;
        }
        earlier.snapshot(Some(scan)).await
    }

    pub(crate) async fn snapshot(&self, scan: Option<KeyScan>) -> Result<Rows> {
        let (version, time_ms) = (self.version(), self.time_ms(self.version()).await?);
        let mut declared = self.snapshot.schema();
        let predicate = scan
            .as_ref()
            .and_then(|scan| within_bounds(scan, &declared));
        if let Some(scan) = scan.filter(|scan| scan.is_keys_only) {
            declared = declared.project(&scan.keys).map_err(failed)?;
        }
        let builder = Arc::clone(&self.snapshot).scan_builder();
        let builder = builder
            .with_schema(Arc::clone(&declared))
            .with_predicate(predicate);
        let engine = Arc::clone(&self.engine);
        produce(feed_schema(&declared)?, &declared, move |send| {
            for data in builder.build()?.execute(engine)? {
                send(&as_changes(
                    data?.try_into_record_batch()?,
                    change_type::INSERT,
                    version,
                    time_ms,
                ))?;
            }
            Ok(())
        })
    }

    /// The commit file of a version, unless it has expired.
    pub(crate) async fn commit(&self, version: u64) -> Result<Option<bytes::Bytes>> {
        self.with(move |own| {
            let file = own.root().join(&names::commit(TableVersion(version)))?;
            let mut read = own
                .engine
                .storage_handler()
                .read_files(vec![(file, None)])?;
            match read.next().transpose() {
                Err(KernelError::FileNotFound(_)) => Ok(None),
                commit => commit,
            }
        })
        .await
    }

    /// The last of these versions that has the metadata and protocol of the first.
    fn last_unaltered(&self, first: u64, last: u64) -> KernelResult<u64> {
        let mut files = Vec::new();
        for version in first + 1..=last {
            let commit = names::commit(TableVersion(version));
            files.push((self.root().join(&commit)?, None));
        }
        let commits = self.engine.storage_handler().read_files(files)?;
        for (previous, commit) in (first..).zip(commits) {
            if sets_metadata(&commit?) {
                return Ok(previous);
            }
        }
        Ok(last)
    }

    /// The kernel reads no range across a schema change, even one that is undone, so the range ends before it.
    pub(crate) async fn changes(
        &self,
        first: u64,
        last: u64,
        scratch: &Path,
    ) -> Result<(Rows, u64)> {
        // The kernel fails on a removed file with a wider type. It needs no earlier version, which may have expired.
        if first > 0
            && self
                .column_changes(first)
                .await
                .is_ok_and(|changes| changes.has_narrowing)
        {
            return Box::pin(self.derived(first, first, scratch.to_owned())).await;
        }
        let open = move |own: Self| {
            let last = own.last_unaltered(first, last)?;
            match TableChanges::try_new(own.root(), own.engine.as_ref(), first, Some(last)) {
                Err(KernelError::EmptyLog) => Err(KernelError::MissingVersion(first)),
                changes => Ok((changes?, last)),
            }
        };
        let (changes, last) = match self.with(open).await {
            Err(error) if error.code() == Code::NotRecorded => {
                return Box::pin(self.derived(first, last, scratch.to_owned())).await;
            }
            opened => opened?,
        };
        let declared = changes.schema().clone();
        let engine = Arc::clone(&self.engine);
        let rows = produce(arrow_schema(&declared)?, &declared, move |send| {
            for data in changes.into_scan_builder().build()?.execute(engine)? {
                send(data?.try_into_record_batch()?.columns())?;
            }
            Ok(())
        })?;
        Ok((rows, last))
    }
}

/// A table's columns, followed by those of a change feed.
pub(crate) fn feed_schema(declared: &StructType) -> Result<Schema> {
    let mut fields = arrow_schema(declared)?.fields().to_vec();
    let feed = [
        (CHANGE_TYPE, DataType::Utf8),
        (COMMIT_VERSION, DataType::Int64),
        (COMMIT_TIMESTAMP, timestamp_utc()),
    ];
    fields.extend(feed.map(|(name, data_type)| Arc::new(Field::new(name, data_type, false))));
    Ok(Schema::new(fields))
}

/// The columns of [`feed_schema`] for rows that a version inserted or deleted.
pub(crate) fn as_changes(
    rows: RecordBatch,
    change: &str,
    version: u64,
    time_ms: i64,
) -> Vec<ArrayRef> {
    let (_, mut columns, count) = rows.into_parts();
    let types = StringArray::from_iter_values(std::iter::repeat_n(change, count));
    let times = TimestampMicrosecondArray::from_value(time_ms.saturating_mul(1000), count);
    columns.push(Arc::new(types));
    columns.push(Arc::new(Int64Array::from_value(
        version.cast_signed(),
        count,
    )));
    columns.push(Arc::new(times.with_data_type(timestamp_utc())));
    columns
}

/// Lets the scan skip files by their statistics.
fn within_bounds(scan: &KeyScan, schema: &StructType) -> Option<Arc<Predicate>> {
    let (name, (least, greatest)) = scan.keys.first().zip(scan.bounds)?;
    let data_type = &schema.field(name)?.data_type;
    let literal = |value: i64| match data_type {
        own if *own == DeltaType::LONG => Some(Expression::literal(Scalar::Long(value))),
        own if *own == DeltaType::INTEGER => {
            Some(Expression::literal(Scalar::Integer(value.try_into().ok()?)))
        }
        _ => None,
    };
    let column = || Expression::column([name.as_str()]);
    let range = Predicate::and(
        column().ge(literal(least)?),
        column().le(literal(greatest)?),
    );
    Some(Arc::new(range))
}

pub(crate) fn arrow_schema(schema: &StructType) -> Result<Schema> {
    schema
        .try_into_arrow()
        .map_err(|e: ArrowError| failed(e.into()))
}

/// Runs a blocking scan on its own thread, with backpressure. `declared` has the Delta types of its first columns.
pub(crate) fn produce<F>(scanned: Schema, declared: &StructType, scan: F) -> Result<Rows>
where
    F: FnOnce(&dyn Fn(&[ArrayRef]) -> KernelResult<()>) -> KernelResult<()> + Send + 'static,
{
    let types: Vec<_> = declared.fields().map(|own| own.data_type.clone()).collect();
    let mut fields = scanned.fields().to_vec();
    for (field, declared) in fields.iter_mut().zip(&types) {
        *field = variant::text_field(field, declared).map_err(|e| failed(e.into()))?;
    }
    let schema = Arc::new(Schema::new(fields));
    let (sender, mut receiver) = tokio::sync::mpsc::channel(2);
    let target = Arc::clone(&schema);
    let send = move |columns: &[ArrayRef]| {
        // Files differ in the names and metadata of nested fields.
        let cast = columns
            .iter()
            .zip(scanned.fields())
            .map(|(column, field)| arrow::compute::cast(column, field.data_type()));
        let mut columns: Vec<_> = cast.collect::<Result<_, _>>()?;
        for (column, declared) in columns.iter_mut().zip(&types) {
            *column = variant::as_text(column, declared)?;
        }
        let batch = RecordBatch::try_new(Arc::clone(&target), columns)?;
        sender
            .blocking_send(Ok(batch))
            .map_err(|_| KernelError::Cancelled)
    };
    let end = stream::once(blocking(move || scan(&send).map_err(failed)));
    let error = end.filter_map(|ended| std::future::ready(ended.err().map(Err)));
    let batches = stream::poll_fn(move |context| receiver.poll_recv(context));
    Ok(Rows::new(schema, batches.chain(error)))
}
