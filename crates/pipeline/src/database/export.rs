//! Reads a pipeline's source tables for a comparison, without owning the pipeline.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::ipc::reader::StreamReader;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_capture::{Address, CopyPlan, Staged};
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_postgres::{Connection, Slot, TableCopy, mark};
use tidegate_query::Rows;

use super::target::renamed;
use crate::host::sleep;
use crate::spec::{PipelineSpec, Source};
use crate::staging::failed;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CATCH_UP_SECONDS_MAX: u64 = 10 * 60;

/// The source database of a pipeline.
#[derive(Debug)]
pub struct Database {
    pipeline: String,
    address: Address,
    connection: Connection,
    /// The OID of each target table's source.
    sources: BTreeMap<String, u32>,
}

/// One snapshot of a source table, in temporary files.
#[derive(Debug)]
pub struct Export {
    /// The source's columns, under the target's names.
    pub schema: SchemaRef,
    /// Whether the source has a key.
    pub has_key: bool,
    files: Arc<Vec<Staged>>,
}

impl Database {
    /// Connects, and finds the tables that the pipeline selects.
    ///
    /// # Errors
    /// `UNSUPPORTED` for another source than PostgreSQL, or an error of the connection.
    pub async fn open(spec: &PipelineSpec) -> Result<Self> {
        let Source::Database(source) = &spec.source else {
            let message = format!("pipeline {}: its source is not a database", spec.name());
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("`tidegate verify TABLE --against DUMP` compares a table with a dump"));
        };
        let address = source.address()?;
        let mut connection = Connection::open(&address).await?;
        let (tables, _) = super::postgres::select(&mut connection, spec, &Slot::default()).await?;
        let mut sources = BTreeMap::new();
        for table in tables.iter().filter(|table| table.is_logged()) {
            let targets = spec.targets(&table.shape.source()).into_iter();
            sources.extend(targets.map(|target| (target.name, table.shape.oid)));
        }
        Ok(Self {
            pipeline: spec.name().to_owned(),
            address,
            connection,
            sources,
        })
    }

    /// The names of the target tables.
    #[must_use]
    pub fn tables(&self) -> Vec<String> {
        self.sources.keys().cloned().collect()
    }

    /// Reads the source of a target table.
    ///
    /// # Errors
    /// `NOT_FOUND` if it was dropped, `IO`, or an error of the connection.
    pub async fn export(&mut self, target: &TableSpec, directory: &Path) -> Result<Export> {
        let oids = Vec::from_iter(self.sources.get(&target.name).copied());
        let mut found =
            tidegate_postgres::describe(&mut self.connection, &Slot::default(), &oids).await?;
        let table = found.pop().ok_or_else(|| {
            let message = format!("table {}: its source no longer exists", target.name);
            Error::new(Code::NotFound, message)
        })?;
        let (mut fields, has_key) = (table.shape.layout().fields, table.shape.has_key());
        // The row id is not a column of the source.
        fields.truncate(fields.len() - usize::from(!has_key));
        let fields = fields
            .iter()
            .map(|own| own.clone().with_name(renamed(target, own.name())));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let plan = CopyPlan {
            is_exact: true,
            rows_max: usize::MAX,
            directory: directory.to_owned(),
            ..CopyPlan::default()
        };
        let (mut copy, mut files) = (
            TableCopy::open(&self.address, table, plan).await?,
            Vec::new(),
        );
        loop {
            let chunk = copy.next_chunk().await?;
            files.extend(chunk.file);
            if chunk.is_last {
                break;
            }
        }
        copy.close().await;
        Ok(Export {
            schema,
            has_key,
            files: Arc::new(files),
        })
    }

    /// Waits until the running pipeline has committed everything that the database has now.
    ///
    /// # Errors
    /// `TIMED_OUT`, or an error of the connection.
    pub async fn await_pipeline(&mut self) -> Result<()> {
        let end = mark(&mut self.connection).await?;
        for _ in 0..u128::from(CATCH_UP_SECONDS_MAX) * 1000 / POLL_INTERVAL.as_millis() {
            if Slot::confirmed(&mut self.connection, &self.pipeline).await? >= Some(end) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        let name = &self.pipeline;
        let message =
            format!("pipeline {name}: it did not catch up within {CATCH_UP_SECONDS_MAX} s");
        Err(Error::new(Code::TimedOut, message)
            .with_hint(format!("see `tidegate pipeline status {name}`")))
    }
}

impl Export {
    /// The rows. They can be read more than once.
    #[must_use]
    pub fn rows(&self) -> Rows {
        let (files, schema) = (Arc::clone(&self.files), Arc::clone(&self.schema));
        let readers = stream::iter(0..files.len()).map(move |index| {
            let file = File::open(&files[index].path).map_err(failed)?;
            let columns = (0..schema.fields().len()).collect();
            let reader = StreamReader::try_new_buffered(file, Some(columns)).map_err(failed)?;
            let schema = Arc::clone(&schema);
            let batches = reader.map(move |batch| {
                let renamed = |batch: RecordBatch| {
                    RecordBatch::try_new(Arc::clone(&schema), batch.columns().to_vec())
                };
                batch.and_then(renamed).map_err(failed)
            });
            Ok::<_, Error>(stream::iter(batches))
        });
        Rows::new(Arc::clone(&self.schema), readers.try_flatten())
    }
}
