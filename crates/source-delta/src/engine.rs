//! The kernel's default engine, with a reader of data files that keeps the whole range of INT96 timestamps and
//! converts Spark's legacy calendar.
//!
//! The default reader decodes INT96 as nanoseconds, which overflow outside the years 1677 to 2262.

use std::sync::{Arc, Mutex, PoisonError};

use delta_kernel::engine::arrow_utils::{
    RowIndexBuilder, fixup_parquet_read, ordering_needs_row_indexes, parquet_read_plan,
};
use delta_kernel::engine::reader_options;
use delta_kernel::schema::SchemaRef;
use delta_kernel::{
    Engine, EngineData, EvaluationHandler, FileDataReadResultIterator, FileMeta, JsonHandler,
    KernelResult, ParquetFooter, ParquetHandler, PredicateRef, StorageHandler,
};
use delta_kernel_default_engine::DefaultEngineBuilder;
use delta_kernel_default_engine::executor::TaskExecutor;
use delta_kernel_default_engine::executor::tokio::TokioBackgroundExecutor;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::{ParquetRecordBatchStreamBuilder, ProjectionMask};
use parquet::basic::Type;
use tidegate_change::{Warning, leaf_types};
use tidegate_decode::LegacyCalendar;
use url::Url;

type Batches = BoxStream<'static, KernelResult<Box<dyn EngineData>>>;

#[derive(Clone)]
pub(crate) struct SourceEngine {
    default: Arc<dyn Engine>,
    store: Arc<dyn ObjectStore>,
    executor: Arc<TokioBackgroundExecutor>,
    /// The first warning since the last was taken.
    warning: Arc<Mutex<Option<Warning>>>,
}

impl SourceEngine {
    pub(crate) fn new(store: Arc<dyn ObjectStore>) -> Self {
        let executor = Arc::new(TokioBackgroundExecutor::new());
        let default = DefaultEngineBuilder::new(Arc::clone(&store))
            .with_task_executor(Arc::clone(&executor))
            .build();
        Self {
            default: Arc::new(default),
            store,
            executor,
            warning: Arc::default(),
        }
    }

    pub(crate) fn take_warnings(&self) -> Vec<Warning> {
        Vec::from_iter(
            self.warning
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take(),
        )
    }
}

impl Engine for SourceEngine {
    fn evaluation_handler(&self) -> Arc<dyn EvaluationHandler> {
        self.default.evaluation_handler()
    }

    fn storage_handler(&self) -> Arc<dyn StorageHandler> {
        self.default.storage_handler()
    }

    fn json_handler(&self) -> Arc<dyn JsonHandler> {
        self.default.json_handler()
    }

    fn parquet_handler(&self) -> Arc<dyn ParquetHandler> {
        Arc::new(self.clone())
    }
}

impl ParquetHandler for SourceEngine {
    fn read_parquet_files(
        &self,
        files: &[FileMeta],
        schema: SchemaRef,
        predicate: Option<PredicateRef>,
    ) -> KernelResult<FileDataReadResultIterator> {
        let is_checkpoint = |file: &FileMeta| file.location.path().starts_with("/_delta_log/");
        if files.iter().all(is_checkpoint) {
            let default = self.default.parquet_handler();
            return default.read_parquet_files(files, schema, predicate);
        }
        let (own, executor) = (self.clone(), Arc::clone(&self.executor));
        let opened = stream::iter(files.to_vec())
            .then(move |file| read(own.clone(), file, Arc::clone(&schema)));
        let mut batches: Option<Batches> = Some(opened.try_flatten().boxed());
        Ok(Box::new(std::iter::from_fn(move || {
            let (batch, rest) = executor.block_on(batches.take()?.into_future());
            batches = batch.is_some().then_some(rest);
            batch
        })))
    }

    fn write_parquet_file(
        &self,
        location: Url,
        data: FileDataReadResultIterator,
    ) -> KernelResult<u64> {
        let default = self.default.parquet_handler();
        default.write_parquet_file(location, data)
    }

    fn read_parquet_footer(&self, file: &FileMeta) -> KernelResult<ParquetFooter> {
        self.default.parquet_handler().read_parquet_footer(file)
    }
}

async fn read(
    SourceEngine { store, warning, .. }: SourceEngine,
    file: FileMeta,
    schema: SchemaRef,
) -> KernelResult<Batches> {
    let path = Path::from_url_path(file.location.path())?;
    // The change feed does not pass on file sizes, and Azure cannot read a range from the end.
    let size = match file.size {
        0 => store.head(&path).await?.size,
        size => size,
    };
    #[expect(deprecated, reason = "the kernel's own engine reads with it")]
    let mut reader =
        parquet::arrow::async_reader::ParquetObjectReader::new(store, path).with_file_size(size);
    let mut footer = ArrowReaderMetadata::load_async(&mut reader, reader_options()).await?;
    if let Some(readable) = with_microseconds(&footer) {
        let options = reader_options().with_schema(Arc::new(readable));
        footer = ArrowReaderMetadata::try_new(Arc::clone(footer.metadata()), options)?;
    }
    let (ordering, mask) = parquet_read_plan(&schema, &footer)?;
    let mut positions = ordering_needs_row_indexes(&ordering)
        .then(|| RowIndexBuilder::new(footer.metadata().row_groups()).build())
        .transpose()?;
    let mask = mask.unwrap_or_else(ProjectionMask::all);
    let calendar = LegacyCalendar::of(footer.metadata().file_metadata(), &mask);
    let builder = ParquetRecordBatchStreamBuilder::new_with_metadata(reader, footer);
    let batches = builder
        .with_projection(mask)
        .build()?
        .map(move |batch| -> KernelResult<_> {
            let (batch, found) = match &calendar {
                Some(calendar) => calendar.convert(batch?)?,
                None => (batch?, None),
            };
            if let Some(found) = found {
                let mut first = warning.lock().unwrap_or_else(PoisonError::into_inner);
                first.get_or_insert_with(|| found.at(file.location.path().trim_start_matches('/')));
            }
            let (name, schema) = (Some(file.location.as_str()), Some(&schema));
            let data = fixup_parquet_read(batch, &ordering, positions.as_mut(), name, schema)?;
            let data: Box<dyn EngineData> = Box::new(data);
            Ok(data)
        });
    Ok(batches.boxed())
}

fn with_microseconds(footer: &ArrowReaderMetadata) -> Option<arrow::datatypes::Schema> {
    let leaves = footer.parquet_schema().columns();
    leaf_types::readable(footer.schema(), |leaf| {
        leaves
            .get(leaf)
            .is_some_and(|own| own.physical_type() == Type::INT96)
    })
}
