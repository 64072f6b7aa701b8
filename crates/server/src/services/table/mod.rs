//! `TableService`.

mod get_rows;
mod sources;

use std::sync::Arc;

use futures::StreamExt;
use tidegate_change::stop::AcceptanceTerm;
use tidegate_change::{Error, Result, TableSpec, TableVersion};
use tidegate_cluster::grpc_methods;
use tidegate_cluster::metadata::TableStatus;
use tidegate_engine::StopNotes;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::reader::tickets;
use tidegate_engine::{HistoryLine, TableDescription, TableEngine};
use tidegate_rpc::batch::version_message;
use tidegate_rpc::flight::{ChangesTicket, ReadTicket, RejectsTicket, Ticket};
use tidegate_rpc::status::{status_of, status_of_field};
use tidegate_rpc::time::{timestamp, timestamp_ms};
use tidegate_rpc::v1;
use tidegate_rpc::v1::table_service_server::TableService;
use tidegate_rpc::warning::convert_warnings;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::{Answers, page, rows};
use crate::extension::Mirrors;
use crate::serving::Serving;
use crate::transport::deadline;

/// Tables over gRPC.
#[derive(Clone, Debug)]
pub(crate) struct TableApi {
    serving: Serving,
    mirrors: Option<Arc<dyn Mirrors>>,
}

impl TableApi {
    pub(crate) fn new(serving: Serving, mirrors: Option<Arc<dyn Mirrors>>) -> Self {
        Self { serving, mirrors }
    }

    /// Changes something, to the end, even when the caller's time is over before.
    async fn change<T, F>(
        &self,
        metadata: &MetadataMap,
        change: impl FnOnce(Arc<TableEngine>) -> F,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        super::change(&self.serving, metadata, change).await
    }

    async fn rows(
        &self,
        metadata: &MetadataMap,
        ticket: Ticket,
    ) -> Result<tidegate_query::Rows, Status> {
        let work = async {
            let reader = self.serving.embedded.current_reader().await?;
            tickets::open(&reader, ticket).await
        };
        let opened = deadline::bounded(metadata, work).await;
        Ok(opened.map_err(|e| status_of(&e))?.rows)
    }
}

impl TableApi {
    async fn create_table(
        &self,
        request: Request<v1::CreateTableRequest>,
    ) -> Result<Response<v1::CreateTableResponse>, Status> {
        let spec = spec_of(&request.get_ref().spec)?;
        let table = spec.name.clone();
        let version = self
            .change(request.metadata(), |embedded| async move {
                embedded.create_table(spec).await
            })
            .await?;
        let version = version_message(version);
        Ok(Response::new(v1::CreateTableResponse { table, version }))
    }

    async fn alter_table(
        &self,
        request: Request<v1::AlterTableRequest>,
    ) -> Result<Response<v1::AlterTableResponse>, Status> {
        let asked = request.get_ref();
        spec_of(&asked.spec)?;
        let work = v1::submit_job_request::Work::Alter(v1::AlterJob {
            column: None,
            spec: asked.spec.clone(),
        });
        match super::complete(&self.serving, request.metadata(), &asked.table, work).await? {
            v1::job::Result::Alter(response) => Ok(Response::new(response)),
            _ => Err(super::other_result()),
        }
    }

    async fn raise_table_epoch(
        &self,
        request: Request<v1::RaiseTableEpochRequest>,
    ) -> Result<Response<v1::RaiseTableEpochResponse>, Status> {
        let v1::RaiseTableEpochRequest { table, epoch } = request.get_ref().clone();
        let version = self
            .change(request.metadata(), |embedded| async move {
                embedded.raise_epoch(&table, epoch).await
            })
            .await?;
        let version = version_message(version);
        Ok(Response::new(v1::RaiseTableEpochResponse { version }))
    }

    async fn drop_table(
        &self,
        request: Request<v1::DropTableRequest>,
    ) -> Result<Response<v1::DropTableResponse>, Status> {
        let asked = request.get_ref().clone();
        self.change(request.metadata(), |embedded| async move {
            embedded.drop_table(&asked.table, asked.keep_files).await
        })
        .await?;
        Ok(Response::new(v1::DropTableResponse {}))
    }

    async fn release_table(
        &self,
        request: Request<v1::ReleaseTableRequest>,
    ) -> Result<Response<v1::ReleaseTableResponse>, Status> {
        let table = request.get_ref().table.clone();
        let version = self
            .change(request.metadata(), |embedded| async move {
                embedded.release_table(&table).await
            })
            .await?;
        let version = version_message(version);
        Ok(Response::new(v1::ReleaseTableResponse { version }))
    }

    async fn acknowledge_table_warnings(
        &self,
        request: Request<v1::AcknowledgeTableWarningsRequest>,
    ) -> Result<Response<v1::AcknowledgeTableWarningsResponse>, Status> {
        let asked = request.get_ref().clone();
        let done = self
            .change(request.metadata(), |embedded| async move {
                let term = AcceptanceTerm::of_option(asked.always);
                let notes = StopNotes::new(&embedded, &asked.table);
                notes.acknowledge(&asked.codes, term).await
            })
            .await?;
        Ok(Response::new(v1::AcknowledgeTableWarningsResponse {
            warnings: convert_warnings(done.warnings),
            accepted_codes: done.accepted_codes,
            always_codes: done.always_codes,
        }))
    }

    async fn adopt_table(
        &self,
        request: Request<v1::AdoptTableRequest>,
    ) -> Result<Response<v1::AdoptTableResponse>, Status> {
        let asked = request.get_ref().clone();
        let (table, version) = self
            .change(request.metadata(), |embedded| async move {
                let name = Some(asked.name.as_str()).filter(|name| !name.is_empty());
                let table = embedded.adopt(&asked.location, name).await?;
                let reader = embedded.current_reader().await?;
                let version = reader.snapshot(&table, None).await?.version;
                Ok((table, version))
            })
            .await?;
        let version = version_message(version);
        Ok(Response::new(v1::AdoptTableResponse { table, version }))
    }

    async fn list_tables(
        &self,
        request: Request<v1::ListTablesRequest>,
    ) -> Result<Response<v1::ListTablesResponse>, Status> {
        let work = list_tables(&self.serving.embedded, &request);
        let page = deadline::bounded(request.metadata(), work).await;
        page.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn describe_table(
        &self,
        request: Request<v1::DescribeTableRequest>,
    ) -> Result<Response<v1::DescribeTableResponse>, Status> {
        let work = async {
            let table = &request.get_ref().table;
            let caller = Caller::of(request.extensions())?;
            let reader = self.serving.embedded.current_reader().await?;
            let workers = self.serving.embedded.options.workers.range_workers(table);
            let mut described = reader.describe_for(table, &workers, &caller).await?;
            described.lineage = self.serving.embedded.upstream(table, &caller).await?;
            let notes = StopNotes::new(&self.serving.embedded, table);
            described.add_pipeline_stops(notes.of_pipelines(&described.id)?);
            described.view = self.serving.embedded.view_survey().status(table).await?;
            self.serving
                .embedded
                .storage_meter()
                .complete(&mut described)
                .await;
            table_message(described)
        };
        let table = deadline::bounded(request.metadata(), work).await;
        let table = Some(table.map_err(|e| status_of(&e))?);
        Ok(Response::new(v1::DescribeTableResponse { table }))
    }

    async fn list_table_history(
        &self,
        request: Request<v1::ListTableHistoryRequest>,
    ) -> Result<Response<v1::ListTableHistoryResponse>, Status> {
        let work = list_history(&self.serving.embedded, request.get_ref());
        let page = deadline::bounded(request.metadata(), work).await;
        page.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn read_table(
        &self,
        request: Request<v1::ReadTableRequest>,
    ) -> Result<Response<Answers<v1::ReadTableResponse>>, Status> {
        let ticket = Ticket::Read(read_ticket(request.get_ref()));
        let rows = self.rows(request.metadata(), ticket).await?;
        let messages = rows::messages(rows, |rows| v1::ReadTableResponse { rows });
        Ok(Response::new(messages))
    }

    async fn read_changes(
        &self,
        request: Request<v1::ReadChangesRequest>,
    ) -> Result<Response<Answers<v1::ReadChangesResponse>>, Status> {
        let ticket = Ticket::Changes(changes_ticket(request.get_ref()));
        let rows = self.rows(request.metadata(), ticket).await?;
        let messages = rows::messages(rows, |changes| v1::ReadChangesResponse { changes });
        Ok(Response::new(messages))
    }

    async fn read_rejects(
        &self,
        request: Request<v1::ReadRejectsRequest>,
    ) -> Result<Response<Answers<v1::ReadRejectsResponse>>, Status> {
        let ticket = RejectsTicket {
            table: request.get_ref().table.clone(),
            limit: None,
        };
        let rows = self
            .rows(request.metadata(), Ticket::Rejects(ticket))
            .await?;
        let messages = rows::messages(rows, |rejects| v1::ReadRejectsResponse { rejects });
        Ok(Response::new(messages.boxed()))
    }
}

impl TableService for TableApi {
    type ReadTableStream = Answers<v1::ReadTableResponse>;
    type ReadChangesStream = Answers<v1::ReadChangesResponse>;
    type ReadRejectsStream = Answers<v1::ReadRejectsResponse>;

    grpc_methods! {
        TableApi:
        fn create_table(v1::CreateTableRequest) -> v1::CreateTableResponse;
        fn alter_table(v1::AlterTableRequest) -> v1::AlterTableResponse;
        fn raise_table_epoch(v1::RaiseTableEpochRequest) -> v1::RaiseTableEpochResponse;
        fn drop_table(v1::DropTableRequest) -> v1::DropTableResponse;
        fn release_table(v1::ReleaseTableRequest) -> v1::ReleaseTableResponse;
        fn acknowledge_table_warnings(v1::AcknowledgeTableWarningsRequest)
            -> v1::AcknowledgeTableWarningsResponse;
        fn list_table_sources(v1::ListTableSourcesRequest) -> v1::ListTableSourcesResponse;
        fn forget_table_sources(v1::ForgetTableSourcesRequest) -> v1::ForgetTableSourcesResponse;
        fn report_replay_mismatch(v1::ReportReplayMismatchRequest)
            -> v1::ReportReplayMismatchResponse;
        fn adopt_table(v1::AdoptTableRequest) -> v1::AdoptTableResponse;
        fn list_tables(v1::ListTablesRequest) -> v1::ListTablesResponse;
        fn describe_table(v1::DescribeTableRequest) -> v1::DescribeTableResponse;
        fn list_table_history(v1::ListTableHistoryRequest) -> v1::ListTableHistoryResponse;
        fn read_table(v1::ReadTableRequest) -> Answers<v1::ReadTableResponse>;
        fn get_rows(v1::GetRowsRequest) -> v1::GetRowsResponse;
        fn read_changes(v1::ReadChangesRequest) -> Answers<v1::ReadChangesResponse>;
        fn read_rejects(v1::ReadRejectsRequest) -> Answers<v1::ReadRejectsResponse>;
    }
}

fn spec_of(text: &str) -> Result<TableSpec, Status> {
    TableSpec::from_yaml(text).map_err(|error| status_of_field("spec", &error))
}

fn read_ticket(asked: &v1::ReadTableRequest) -> ReadTicket {
    use v1::read_table_request::At;
    let (version, timestamp_ms) = match &asked.at {
        Some(At::Version(version)) => (Some(*version), None),
        Some(At::Timestamp(time)) => (None, Some(timestamp_ms(time))),
        None => (None, None),
    };
    ReadTicket {
        table: asked.table.clone(),
        version,
        timestamp_ms,
        columns: Some(asked.columns.clone()).filter(|columns| !columns.is_empty()),
        filter: Some(asked.r#where.clone()).filter(|sql| !sql.is_empty()),
        order: asked.order,
        limit: asked.limit,
        min_version: Some(asked.min_version),
    }
}

fn changes_ticket(asked: &v1::ReadChangesRequest) -> ChangesTicket {
    use v1::read_changes_request::{End, Start};
    let (from_version, from_timestamp_ms) = match &asked.start {
        Some(Start::FromVersion(version)) => (Some(*version), None),
        Some(Start::FromTimestamp(time)) => (None, Some(timestamp_ms(time))),
        None => (None, None),
    };
    let (to_version, to_timestamp_ms) = match &asked.end {
        Some(End::ToVersion(version)) => (Some(*version), None),
        Some(End::ToTimestamp(time)) => (None, Some(timestamp_ms(time))),
        None => (None, None),
    };
    ChangesTicket {
        table: asked.table.clone(),
        from_version,
        from_timestamp_ms,
        to_version,
        to_timestamp_ms,
        allow_out_of_range: asked.allow_out_of_range,
    }
}

async fn list_tables(
    embedded: &TableEngine,
    request: &Request<v1::ListTablesRequest>,
) -> Result<v1::ListTablesResponse> {
    let (caller, asked) = (Caller::of(request.extensions())?, request.get_ref());
    let after: Option<String> = page::place(&asked.page_token)?;
    let size = page::size(asked.page_size);
    let reader = embedded.current_reader().await?;
    let mut names = reader
        .names_after(after.as_deref())
        .filter(|name| caller.allows(Permission::Inspect(name)));
    let listed: Vec<&str> = names.by_ref().take(size).collect();
    let next_page_token = match (names.next(), listed.last()) {
        (Some(_), Some(last)) => page::token(last)?,
        _ => String::new(),
    };
    let state = embedded.cluster().state().await?;
    let mut tables = Vec::with_capacity(listed.len());
    for name in listed {
        let listing = reader.listing(name).await?;
        let status = match state.table_named(name).map(|(_, table)| &table.status) {
            Some(TableStatus::Active) => "active".to_owned(),
            Some(TableStatus::Quarantined { reason }) => reason.clone(),
            Some(TableStatus::Dropping { .. }) | None => "dropped".to_owned(),
        };
        tables.push(v1::TableSummary {
            name: listing.name,
            location: listing.location,
            version: version_message(listing.version),
            status,
        });
    }
    Ok(v1::ListTablesResponse {
        tables,
        next_page_token,
    })
}

async fn list_history(
    embedded: &TableEngine,
    asked: &v1::ListTableHistoryRequest,
) -> Result<v1::ListTableHistoryResponse> {
    let below: Option<u64> = page::place(&asked.page_token)?;
    let size = page::size(asked.page_size);
    let log = embedded.current_reader().await?.log(&asked.table)?;
    let entries = log
        .history_below(below.map(TableVersion), Some(size + 1))
        .await?;
    let has_more = entries.len() > size;
    let lines = entries.into_iter().take(size).map(HistoryLine::of);
    let lines = lines.collect::<Result<Vec<_>>>()?;
    let next_page_token = match lines.last() {
        Some(last) if has_more => page::token(&last.version.0)?,
        _ => String::new(),
    };
    Ok(v1::ListTableHistoryResponse {
        versions: lines.into_iter().map(version_line).collect(),
        next_page_token,
    })
}

fn version_line(line: HistoryLine) -> v1::TableVersion {
    v1::TableVersion {
        version: version_message(line.version),
        committed_at: Some(timestamp(line.timestamp_ms)),
        operation: line.operation,
        batch_id: line.batch_id.map(|id| id.0),
        watermark: line.watermark.to_string(),
        inserted: line.inserted,
        updated: line.updated,
        deleted: line.deleted,
        files_added: line.files_added,
        files_removed: line.files_removed,
        bytes_written: line.bytes_written,
        refresh_ms: line.refresh.as_ref().map(|refresh| refresh.duration_ms),
        recompute_reason: line.refresh.and_then(|refresh| refresh.recompute_reason),
    }
}

fn table_message(table: TableDescription) -> Result<v1::Table> {
    let spec = serde_json::to_string(&table.spec)
        .map_err(|e| Error::internal("failed to serialize the spec").with_source(e))?;
    let condition = table.condition;
    Ok(v1::Table {
        view: table.view.map(Into::into),
        storage: table.storage.map(Into::into),
        lineage: Vec::from_iter(table.lineage.into_iter().map(|edge| v1::LineageEdge {
            table: edge.table,
            input: edge.input,
            read_version: version_message(edge.read_version),
            latest_version: edge.latest_version.map(version_message),
            behind_since_ms: edge.behind_since_ms,
        })),
        name: table.name,
        id: table.id,
        location: table.location,
        version: version_message(table.version),
        watermark: table.watermark.to_string(),
        rows_count: table.rows,
        files_count: table.files,
        bytes: table.bytes,
        spec,
        dead_fraction: condition.dead_fraction,
        files_by_level: condition.files_by_level,
        index_bytes: condition.index_bytes,
        index_bytes_per_key: condition.index_bytes_per_key,
        tombstones_count: condition.tombstones,
        tombstones_per_row: condition.tombstones_per_row,
        log_bytes: condition.log_bytes,
        offsets: table.offsets,
        iceberg: table.iceberg.map(|status| v1::IcebergStatus {
            metadata_location: status.metadata_location,
            version: status.version.map(version_message),
            format_version: status.format_version.map(u32::from),
            written_bytes: status.written_bytes,
            glue_table: status.glue_table,
            lag_versions_count: status.lag_versions,
            lag_seconds: status.lag_seconds,
            error: status.error,
        }),
        catalogs: Vec::from_iter(table.catalogs.into_iter().map(|status| v1::CatalogStatus {
            kind: status.kind,
            name: status.name,
            lag_versions_count: status.lag_versions,
            lag_seconds: status.lag_seconds,
            error: status.error,
        })),
        key_ranges: Vec::from_iter(table.key_ranges.into_iter().map(|range| v1::KeyRangeInfo {
            last_key: range.last_key.to_string(),
            keys_count: range.keys,
            index_bytes: range.index_bytes,
            index_runs_count: range.index_runs,
            owner: range.owner,
            owner_endpoint: range.owner_endpoint,
        })),
        warnings: convert_warnings(table.warnings),
        stops: table.stops.into_iter().map(Into::into).collect(),
    })
}
