//! The backend of `--endpoint`, and of a data directory that another command serves.

pub(super) mod responses;
mod submit;

use async_trait::async_trait;
use futures::future::BoxFuture;
use serde_json::Value;
use tidegate_change::{BatchResult, Code, Error, Result, TableSpec, TableVersion};
use tidegate_client::flight::{ExportRequest, Ticket};
use tidegate_client::v1;
use tidegate_client::{Client, Snapshot, json_from, version_from};
use tidegate_query::{Rows, StreamedChanges};
use tidegate_server::{
    HistoryLine, Optimized, OwnerChoice, RecoveredTable, Restored, TableCheck, TableDescription,
    TableListing, VacuumReport,
};
use v1::TableSource;

use super::local::absolute_if_directory;
use super::{ApplyRequest, Backend, BatchLine, BatchStatus};
use crate::context::Context;

/// Entries requested per page.
const PAGE_SIZE: u32 = 500;

/// The tables of a cluster.
pub(crate) struct Remote<'a> {
    pub(crate) context: &'a Context,
    pub(crate) client: &'a Client,
}

#[async_trait(?Send)]
impl Backend for Remote<'_> {
    async fn create_table(&self, _spec: TableSpec, text: &str) -> Result<TableVersion> {
        Ok(self.client.create_table(text).await?.1)
    }

    async fn alter_table(&self, table: &str, _spec: TableSpec, text: &str) -> Result<TableVersion> {
        self.client.alter_table(table, text).await
    }

    async fn adopt_table(
        &self,
        location: &str,
        name: Option<&str>,
    ) -> Result<(String, TableVersion)> {
        let location = match self.context.cluster() {
            Some(_) => location.to_owned(),
            None => absolute_if_directory(location)?,
        };
        self.client.adopt_table(&location, name).await
    }

    async fn release_table(&self, table: &str) -> Result<TableVersion> {
        self.client.release_table(table).await
    }

    async fn acknowledge(
        &self,
        request: &v1::AcknowledgeTableWarningsRequest,
    ) -> Result<v1::AcknowledgeTableWarningsResponse> {
        self.client.acknowledge_table(request).await
    }

    async fn sources(&self, table: &str) -> Result<Vec<TableSource>> {
        self.client.table_sources(table).await
    }

    async fn forget_sources(&self, table: &str, sources: &[String]) -> Result<Vec<String>> {
        self.client.forget_table_sources(table, sources).await
    }

    async fn list_tables(&self) -> Result<Vec<TableListing>> {
        let (mut tables, mut token) = (Vec::new(), String::new());
        loop {
            let page = self.client.list_tables(PAGE_SIZE, &token).await?;
            for table in page.tables {
                tables.push(TableListing {
                    name: table.name,
                    location: table.location,
                    version: version_from(table.version)?,
                });
            }
            token = page.next_page_token;
            if token.is_empty() {
                return Ok(tables);
            }
        }
    }

    fn describe_table<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<TableDescription>> {
        Box::pin(async move { responses::description(self.client.describe_table(table).await?) })
    }

    async fn history(&self, table: &str, limit: Option<usize>) -> Result<Vec<HistoryLine>> {
        let limit = limit.unwrap_or(usize::MAX);
        let (mut lines, mut token) = (Vec::new(), String::new());
        while lines.len() < limit {
            let rest = u32::try_from(limit - lines.len()).unwrap_or(PAGE_SIZE);
            let size = rest.min(PAGE_SIZE);
            let page = self.client.list_table_history(table, size, &token).await?;
            for version in page.versions {
                lines.push(responses::version_line(version)?);
            }
            token = page.next_page_token;
            if token.is_empty() {
                break;
            }
        }
        Ok(lines)
    }

    async fn apply(&self, request: &ApplyRequest) -> Result<BatchStatus> {
        let client = request.snapshot.clone().map(|own| {
            let (version, position) = (own.version, own.position);
            self.client
                .with_scoped_snapshot(Snapshot { version, position }, own.scope)
        });
        let submitted = submit::run(
            self.context,
            client.as_ref().unwrap_or(self.client),
            request,
        )
        .await;
        match (submitted, &request.options.batch_id) {
            // The files of a committed batch may have been archived since.
            (Err(error), Some(id)) if error.code() == Code::NotFound => {
                match self.batch(&request.table, id).await {
                    Ok(BatchStatus::Done(result)) => {
                        Ok(BatchStatus::Done(Box::new(result.into_repeated())))
                    }
                    _ => Err(error),
                }
            }
            (submitted, _) => submitted,
        }
    }

    async fn list_batches(&self, table: &str, limit: usize) -> Result<Vec<BatchLine>> {
        let (mut lines, mut token) = (Vec::new(), String::new());
        while lines.len() < limit {
            let page = self
                .client
                .list_batches(Some(table), PAGE_SIZE, &token)
                .await?;
            for batch in page.batches {
                lines.push(BatchLine::of(table, batch)?);
            }
            token = page.next_page_token;
            if token.is_empty() {
                break;
            }
        }
        lines.truncate(limit);
        Ok(lines)
    }

    async fn batch(&self, table: &str, batch_id: &str) -> Result<BatchStatus> {
        BatchStatus::of(self.client.batch(table, batch_id).await?)
    }

    fn rows(&self, ticket: Ticket) -> BoxFuture<'_, Result<StreamedChanges>> {
        Box::pin(async move {
            let stream = self.client.fetch_rows(&ticket).await?;
            Ok(StreamedChanges {
                rows: Rows::new(stream.schema, stream.batches),
                until: stream.until,
            })
        })
    }

    async fn export(&self, request: ExportRequest) -> Result<Rows> {
        let stream = self.client.fetch_export(request).await?;
        Ok(Rows::new(stream.schema, stream.batches))
    }

    async fn explain(&self, table: &str, key: &Value) -> Result<Value> {
        json_from(
            "explanation",
            &self.client.explain_key(table, &key.to_string()).await?,
        )
    }

    async fn replay_rejects(&self, table: &str, dry_run: bool) -> Result<Option<BatchResult>> {
        self.client.replay_rejects(table, dry_run).await
    }

    async fn optimize(&self, table: &str, full: bool) -> Result<Optimized> {
        responses::optimized_of(self.client.optimize(table, full).await?, table.to_owned())
    }

    async fn restore(&self, table: &str, version: TableVersion) -> Result<Restored> {
        let response = self.client.restore(table, version).await?;
        Ok(Restored {
            table: table.to_owned(),
            version: version_from(response.version)?,
            restored_version: version,
            files_added: response.files_added_count,
            files_removed: response.files_removed_count,
            spec_changed: response.spec_changed,
        })
    }

    async fn recover_lake(&self, choice: Option<OwnerChoice>) -> Result<Vec<RecoveredTable>> {
        let request = v1::RecoverLakeRequest {
            take_over: choice == Some(OwnerChoice::TakeOver),
            as_copy: choice == Some(OwnerChoice::AsCopy),
        };
        let tables = self.client.recover_lake(request).await?.into_iter();
        tables
            .map(|entry| {
                Ok(RecoveredTable {
                    version: entry.version.map(version_from).transpose()?,
                    location: entry.location,
                    status: entry.status,
                    table: entry.table,
                    error: entry.error,
                })
            })
            .collect()
    }

    async fn vacuum(&self, table: &str, dry_run: bool) -> Result<VacuumReport> {
        responses::report_of(self.client.vacuum(table, dry_run).await?, table.to_owned())
    }

    async fn erase(&self, table: &str, erasure: &v1::ErasureJob, dry_run: bool) -> Result<Value> {
        if dry_run {
            return json_from(
                "report",
                &self.client.erase_with(table, erasure, dry_run).await?,
            );
        }
        // Only its job has the receipt of an erasure that fails.
        let id = self
            .client
            .submit_job(table, erasure.clone().into(), None)
            .await?
            .job_id;
        let job = match self.client.wait_for_job_or_outage(&id).await {
            Err(error) if error.code() == Code::ErasureIncomplete => self.client.job(&id).await?,
            job => job?,
        };
        match job.result {
            Some(v1::job::Result::Erase(done)) => json_from("report", &done.report),
            _ => Err(Error::internal("an erasure has no receipt")),
        }
    }

    async fn verify_erasures(&self, table: &str) -> Result<tidegate_server::ErasureSearch> {
        let report = self.client.verify_erasures(table).await?;
        serde_json::from_str(&report)
            .map_err(|e| Error::internal("failed to parse a search's report").with_source(e))
    }

    async fn verify(&self, table: &str, with_index: bool) -> Result<TableCheck> {
        responses::check_of(self.client.verify(table, with_index).await?)
    }
}
