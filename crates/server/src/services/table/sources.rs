//! The calls about the sources of numbered batches, and their replays.

use tidegate_change::{BatchId, Code, Error, Result, Warning, WarningCode};
use tidegate_engine::TableEngine;
use tidegate_rpc::status::status_of;
use tidegate_rpc::v1;
use tonic::{Request, Response, Status};

use super::TableApi;
use crate::services::page;
use crate::transport::deadline;

impl TableApi {
    pub(super) async fn list_table_sources(
        &self,
        request: Request<v1::ListTableSourcesRequest>,
    ) -> Result<Response<v1::ListTableSourcesResponse>, Status> {
        let work = list(&self.serving.embedded, request.get_ref());
        let page = deadline::bounded(request.metadata(), work).await;
        page.map(Response::new).map_err(|e| status_of(&e))
    }

    pub(super) async fn forget_table_sources(
        &self,
        request: Request<v1::ForgetTableSourcesRequest>,
    ) -> Result<Response<v1::ForgetTableSourcesResponse>, Status> {
        let (metadata, _, asked) = request.into_parts();
        let sources = self
            .change(&metadata, |embedded| async move {
                embedded.forget_sources(&asked.table, &asked.sources).await
            })
            .await?;
        Ok(Response::new(v1::ForgetTableSourcesResponse { sources }))
    }

    pub(super) async fn report_replay_mismatch(
        &self,
        request: Request<v1::ReportReplayMismatchRequest>,
    ) -> Result<Response<v1::ReportReplayMismatchResponse>, Status> {
        let (metadata, _, asked) = request.into_parts();
        self.change(&metadata, |embedded| async move {
            warn_of_replay(&embedded, asked).await
        })
        .await?;
        Ok(Response::new(v1::ReportReplayMismatchResponse {}))
    }
}

async fn list(
    embedded: &TableEngine,
    request: &v1::ListTableSourcesRequest,
) -> Result<v1::ListTableSourcesResponse> {
    let first: String = page::place(&request.page_token)?.unwrap_or_default();
    let reader = embedded.current_reader().await?;
    let mut sources = reader.sources(&request.table).await?;
    sources.retain(|source| source.source >= first);
    let size = page::size(request.page_size);
    let next = sources.get(size).map(|source| page::token(&source.source));
    sources.truncate(size);
    Ok(v1::ListTableSourcesResponse {
        sources,
        next_page_token: next.transpose()?.unwrap_or_default(),
    })
}

async fn warn_of_replay(
    embedded: &TableEngine,
    request: v1::ReportReplayMismatchRequest,
) -> Result<()> {
    let table = &request.table;
    let batch = BatchId(request.batch_id);
    let Some(result) = embedded.coordinator.result_of(table, &batch).await? else {
        let message = format!("table {table}: batch {batch} is not committed");
        return Err(Error::new(Code::NotFound, message));
    };
    let message = format!(
        "batch {batch} has {} rows in version {}, but a replay with {} rows was skipped; write any missing rows again",
        request.committed_rows, result.version, request.replayed_rows
    );
    let warning = Warning::new(WarningCode::ReplayMismatch, message);
    embedded.warn(table, &warning).await
}
