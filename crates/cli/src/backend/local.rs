//! The backend of embedded mode. Only operations that write take the directory lock.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use serde_json::Value;
use tidegate_change::{BatchResult, Code, Error, Result, TableSpec, TableVersion};
use tidegate_client::SubmitOptions;
use tidegate_client::flight::{ExportRequest, Ticket};
use tidegate_client::v1;
use tidegate_query::{LoggedBatch, Rows, StreamedChanges};
use tidegate_server::access::Caller;
use tidegate_server::{
    ApplyOptions, FileFormat, HistoryLine, Limits, Optimized, OwnerChoice, ProducerSequence,
    RecoveredTable, Restored, SourceArgument, StorageMeter, TableCheck, TableDescription,
    TableListing, VacuumReport, VerifyOptions, open_ticket,
};
use v1::BatchState;
use v1::TableSource;

use super::{ApplyRequest, Backend, BatchLine, BatchStatus};
use crate::context::Context;
use crate::edition;
use crate::progress::BatchBars;

/// The tables of a local data directory.
pub(crate) struct Local<'a> {
    pub(crate) context: &'a Context,
}

#[async_trait(?Send)]
impl Backend for Local<'_> {
    async fn create_table(&self, spec: TableSpec, _text: &str) -> Result<TableVersion> {
        self.context.writer().await?.create_table(spec).await
    }

    async fn alter_table(&self, table: &str, spec: TableSpec, _text: &str) -> Result<TableVersion> {
        self.context.writer().await?.alter_table(table, spec).await
    }

    async fn adopt_table(
        &self,
        location: &str,
        name: Option<&str>,
    ) -> Result<(String, TableVersion)> {
        let embedded = self.context.writer().await?;
        let table = embedded
            .adopt(&absolute_if_directory(location)?, name)
            .await?;
        let version = embedded.reader().snapshot(&table, None).await?.version;
        Ok((table, version))
    }

    async fn release_table(&self, table: &str) -> Result<TableVersion> {
        self.context.writer().await?.release_table(table).await
    }

    async fn acknowledge(
        &self,
        request: &v1::AcknowledgeTableWarningsRequest,
    ) -> Result<v1::AcknowledgeTableWarningsResponse> {
        let tables = self.context.writer().await?;
        let term = tidegate_change::stop::AcceptanceTerm::of_option(request.always);
        let notes = tidegate_server::StopNotes::new(&tables, &request.table);
        let done = notes.acknowledge(&request.codes, term).await?;
        Ok(v1::AcknowledgeTableWarningsResponse {
            warnings: tidegate_client::convert_warnings(done.warnings),
            accepted_codes: done.accepted_codes,
            always_codes: done.always_codes,
        })
    }

    async fn sources(&self, table: &str) -> Result<Vec<TableSource>> {
        self.context.reader()?.sources(table).await
    }

    async fn forget_sources(&self, table: &str, sources: &[String]) -> Result<Vec<String>> {
        let writer = self.context.writer().await?;
        writer.forget_sources(table, sources).await
    }

    async fn list_tables(&self) -> Result<Vec<TableListing>> {
        self.context.reader()?.list().await
    }

    fn describe_table<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<TableDescription>> {
        Box::pin(async move {
            let reader = self.context.reader()?;
            let feeds = |pipeline: &str, table: &str| {
                edition::local_feed_position(&self.context.local, pipeline, table)
            };
            let caller = Caller::unrestricted();
            let mut described = reader.describe_for(table, &[], &caller).await?;
            described.lineage = reader.upstream(table, &caller, &feeds).await?;
            let meter = StorageMeter::new(
                reader.clone(),
                &self.context.local,
                self.context.clock.now_ms(),
            );
            meter.complete(&mut described).await;
            let mut survey = edition::view_survey(self.context, reader);
            described.view = survey.status(table).await?;
            Ok(described)
        })
    }

    async fn history(&self, table: &str, limit: Option<usize>) -> Result<Vec<HistoryLine>> {
        self.context.reader()?.history(table, limit).await
    }

    async fn apply(&self, request: &ApplyRequest) -> Result<BatchStatus> {
        if request.no_wait || request.timeout.is_some() {
            self.context.require_cluster("--no-wait and --timeout")?;
        }
        let sources: Vec<_> = request
            .sources
            .iter()
            .map(|text| SourceArgument::parse(text))
            .collect();
        let mut options = apply_options(request.options.clone())?;
        options.snapshot.clone_from(&request.snapshot);
        let embedded = self.context.writer().await?;
        let bars = BatchBars::start(self.context, &request.table);
        options.observer = bars.observer();
        let result = embedded.apply(&request.table, &sources, &options).await;
        bars.finish();
        let mut result = result?;
        if !options.dry_run && !result.repeated {
            // The batch is committed, so this check must not fail it.
            match edition::modification_warning(embedded, &request.table).await {
                Ok(warning) => result.warnings.extend(warning),
                Err(error) => self.context.say(&format!(
                    "warning: failed to check whether the table is a view: {error}"
                )),
            }
        }
        Ok(BatchStatus::Done(Box::new(result)))
    }

    async fn list_batches(&self, table: &str, limit: usize) -> Result<Vec<BatchLine>> {
        let reader = self.context.reader()?;
        reader.check(table).await?;
        let batches = tidegate_query::batches(reader.log(table)?, None).take(limit);
        let lines = batches.map_ok(|LoggedBatch { result, .. }| {
            BatchLine::new(&result.batch_id.0, BatchState::Succeeded, Some(&result))
        });
        lines.try_collect().await
    }

    async fn batch(&self, table: &str, batch_id: &str) -> Result<BatchStatus> {
        match self.context.reader()?.batch(table, batch_id).await? {
            Some(result) => Ok(BatchStatus::Done(Box::new(result))),
            None => Err(Error::new(
                Code::NotFound,
                format!("table {table}: batch {batch_id} not found"),
            )),
        }
    }

    fn rows(&self, ticket: Ticket) -> BoxFuture<'_, Result<StreamedChanges>> {
        Box::pin(async move {
            let opened = open_ticket(&self.context.reader()?, ticket).await?;
            Ok(StreamedChanges {
                rows: opened.rows,
                until: opened.until.flatten(),
            })
        })
    }

    async fn export(&self, request: ExportRequest) -> Result<Rows> {
        let options = self.context.open_options();
        // Finished files may wait there, so only this user can open it.
        let private = tempfile::Builder::new()
            .prefix("tidegate-export-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir();
        let private = private.map_err(|e| {
            Error::new(Code::Io, "failed to create a directory in TMPDIR").with_source(e)
        })?;
        let limits = Limits {
            memory_bytes: options.memory().queries + options.memory_bytes,
            spill_directory: Some(private.path().to_owned()),
            threads: None,
        };
        let reader = self.context.reader()?;
        let files = reader.export_files(request, &options, limits).await?;
        let schema = Arc::clone(files.schema());
        let files = files.into_stream().inspect(move |_| {
            let _kept = &private;
        });
        Ok(Rows::new(schema, files))
    }

    async fn explain(&self, table: &str, key: &Value) -> Result<Value> {
        self.context.reader()?.explain(table, key).await
    }

    async fn replay_rejects(&self, table: &str, dry_run: bool) -> Result<Option<BatchResult>> {
        self.context
            .writer()
            .await?
            .replay_rejects(table, dry_run)
            .await
    }

    async fn optimize(&self, table: &str, full: bool) -> Result<Optimized> {
        self.context.writer().await?.optimize(table, full).await
    }

    async fn restore(&self, table: &str, version: TableVersion) -> Result<Restored> {
        self.context.writer().await?.restore(table, version).await
    }

    async fn recover_lake(&self, choice: Option<OwnerChoice>) -> Result<Vec<RecoveredTable>> {
        self.context.writer().await?.recover_lake(choice).await
    }

    async fn vacuum(&self, table: &str, dry_run: bool) -> Result<VacuumReport> {
        self.context.writer().await?.vacuum(table, dry_run).await
    }

    async fn erase(&self, table: &str, erasure: &v1::ErasureJob, dry_run: bool) -> Result<Value> {
        edition::erase(self.context, table, erasure, dry_run).await
    }

    async fn verify_erasures(&self, table: &str) -> Result<tidegate_server::ErasureSearch> {
        self.context.reader()?.verify_erasures(table).await
    }

    async fn verify(&self, table: &str, with_index: bool) -> Result<TableCheck> {
        let options = VerifyOptions {
            with_index,
            memory_bytes: self.context.open_options().memory_bytes,
            // Another process may hold the data directory, and clears its spill files.
            spill: std::env::temp_dir(),
        };
        self.context.reader()?.verify(table, &options).await
    }
}

fn apply_options(options: SubmitOptions) -> Result<ApplyOptions> {
    Ok(ApplyOptions {
        snapshot: None,
        logical_time_ms: options.logical_time_ms,
        batch_id: options.batch_id,
        sequence: options.sequence.map(|sequence| ProducerSequence {
            source: sequence.source,
            producer_epoch: sequence.producer_epoch,
            number: sequence.number,
        }),
        format: options
            .format
            .as_deref()
            .map(FileFormat::from_word)
            .transpose()?,
        force: options.force,
        new_files: options.new_files,
        dry_run: options.dry_run,
        ..ApplyOptions::default()
    })
}

/// Resolves an existing directory against the working directory instead of the lake.
pub(super) fn absolute_if_directory(location: &str) -> Result<String> {
    if !Path::new(location).is_dir() {
        return Ok(location.to_owned());
    }
    let whole = std::path::absolute(location).map_err(|e| Error::io(location, e))?;
    Ok(whole.display().to_string())
}
