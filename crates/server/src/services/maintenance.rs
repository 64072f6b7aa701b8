//! `MaintenanceService`.

use tidegate_change::{Code, Error, TableVersion};
use tidegate_cluster::grpc_methods;
use tidegate_engine::OwnerChoice;
use tidegate_rpc::batch::{result_message, version_message};
use tidegate_rpc::v1;
use tidegate_rpc::v1::job::Result as Done;
use tidegate_rpc::v1::maintenance_service_server::MaintenanceService;
use tidegate_rpc::v1::submit_job_request::Work;
use tonic::{Request, Response, Status};

use super::{change, complete, other_result};
use crate::jobs::messages::vacuum_message;
use crate::serving::Serving;

/// Upkeep over gRPC.
#[derive(Clone, Debug)]
pub(crate) struct MaintenanceApi {
    serving: Serving,
}

impl MaintenanceApi {
    pub(crate) fn new(serving: Serving) -> Self {
        Self { serving }
    }
}

impl MaintenanceApi {
    async fn optimize(
        &self,
        request: Request<v1::OptimizeRequest>,
    ) -> Result<Response<v1::OptimizeResponse>, Status> {
        let asked = request.get_ref();
        let work = Work::Optimize(v1::OptimizeJob { full: asked.full });
        match complete(&self.serving, request.metadata(), &asked.table, work).await? {
            Done::Optimize(done) => Ok(Response::new(done)),
            _ => Err(other_result()),
        }
    }

    async fn explain_key(
        &self,
        request: Request<v1::ExplainKeyRequest>,
    ) -> Result<Response<v1::ExplainKeyResponse>, Status> {
        let v1::ExplainKeyRequest { table, key } = request.get_ref().clone();
        let found = change(&self.serving, request.metadata(), |embedded| async move {
            let key = serde_json::from_str(&key).map_err(|e| {
                Error::new(Code::InvalidArgument, "the key is not valid JSON").with_source(e)
            })?;
            embedded.current_reader().await?.explain(&table, &key).await
        });
        Ok(Response::new(v1::ExplainKeyResponse {
            explanation: found.await?.to_string(),
        }))
    }

    async fn replay_rejects(
        &self,
        request: Request<v1::ReplayRejectsRequest>,
    ) -> Result<Response<v1::ReplayRejectsResponse>, Status> {
        let v1::ReplayRejectsRequest { table, dry_run } = request.get_ref().clone();
        let replayed = change(&self.serving, request.metadata(), |embedded| async move {
            embedded.replay_rejects(&table, dry_run).await
        });
        let response = replayed.await?.map(|result| v1::ReplayRejectsResponse {
            result: Some(result_message(&result)),
            batch_id: result.batch_id.0,
        });
        Ok(Response::new(response.unwrap_or_default()))
    }

    async fn restore(
        &self,
        request: Request<v1::RestoreRequest>,
    ) -> Result<Response<v1::RestoreResponse>, Status> {
        let asked = request.get_ref().clone();
        let restored = change(&self.serving, request.metadata(), |embedded| async move {
            let version = asked
                .version
                .and_then(|version| u64::try_from(version).ok());
            let version = version.ok_or_else(|| {
                Error::new(Code::InvalidVersion, "expected a version of 0 or more")
            })?;
            embedded.restore(&asked.table, TableVersion(version)).await
        })
        .await?;
        Ok(Response::new(v1::RestoreResponse {
            version: version_message(restored.version),
            restored_version: version_message(restored.restored_version),
            files_added_count: restored.files_added,
            files_removed_count: restored.files_removed,
            spec_changed: restored.spec_changed,
        }))
    }

    async fn recover_lake(
        &self,
        request: Request<v1::RecoverLakeRequest>,
    ) -> Result<Response<v1::RecoverLakeResponse>, Status> {
        let choice =
            OwnerChoice::from_flags(request.get_ref().take_over, request.get_ref().as_copy);
        let report = change(&self.serving, request.metadata(), |embedded| async move {
            embedded.recover_lake(choice?).await
        });
        let tables = report.await?.into_iter().map(|entry| v1::RecoveredTable {
            location: entry.location,
            status: entry.status,
            table: entry.table,
            version: entry.version.map(version_message),
            error: entry.error,
        });
        Ok(Response::new(v1::RecoverLakeResponse {
            tables: tables.collect(),
        }))
    }

    async fn vacuum(
        &self,
        request: Request<v1::VacuumRequest>,
    ) -> Result<Response<v1::VacuumResponse>, Status> {
        let v1::VacuumRequest { table, dry_run } = request.get_ref().clone();
        // A dry run changes nothing, and its list of files is too long to store.
        if dry_run {
            let report = change(&self.serving, request.metadata(), |embedded| async move {
                embedded.vacuum(&table, true).await
            });
            return Ok(Response::new(vacuum_message(report.await?)));
        }
        match complete(
            &self.serving,
            request.metadata(),
            &table,
            Work::Vacuum(v1::VacuumJob {}),
        )
        .await?
        {
            Done::Vacuum(report) => Ok(Response::new(report)),
            _ => Err(other_result()),
        }
    }

    async fn erase_with(
        &self,
        request: Request<v1::EraseWithRequest>,
    ) -> Result<Response<v1::EraseResponse>, Status> {
        let (
            metadata,
            extensions,
            v1::EraseWithRequest {
                table,
                job,
                dry_run,
            },
        ) = request.into_parts();
        let caller = tidegate_engine::access::Caller::of(&extensions)
            .map_err(|e| tidegate_rpc::status::status_of(&e))?;
        let mut job = job.unwrap_or_default();
        let erasure = job.erasure.get_or_insert_default();
        erasure.requested_by = caller.signature(&erasure.requested_by);
        if dry_run {
            let eraser = self.serving.eraser.clone();
            let cost = change(&self.serving, &metadata, |_| async move {
                eraser.erase(&table, &job, true).await
            });
            return Ok(Response::new(v1::EraseResponse {
                report: cost.await?.to_string(),
            }));
        }
        match complete(&self.serving, &metadata, &table, job.into()).await? {
            Done::Erase(receipt) => Ok(Response::new(receipt)),
            _ => Err(other_result()),
        }
    }

    async fn verify_erasures(
        &self,
        request: Request<v1::VerifyErasuresRequest>,
    ) -> Result<Response<v1::VerifyErasuresResponse>, Status> {
        let table = request.get_ref().table.clone();
        let found = change(&self.serving, request.metadata(), |embedded| async move {
            embedded
                .current_reader()
                .await?
                .verify_erasures(&table)
                .await
        });
        Ok(Response::new(v1::VerifyErasuresResponse {
            report: serde_json::json!(found.await?).to_string(),
        }))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<Response<v1::VerifyResponse>, Status> {
        let asked = request.get_ref();
        let work = Work::Verify(v1::VerifyJob { index: asked.index });
        match complete(&self.serving, request.metadata(), &asked.table, work).await? {
            Done::Verify(check) => Ok(Response::new(check)),
            _ => Err(other_result()),
        }
    }
}

impl MaintenanceService for MaintenanceApi {
    grpc_methods! {
        MaintenanceApi:
        fn optimize(v1::OptimizeRequest) -> v1::OptimizeResponse;
        fn explain_key(v1::ExplainKeyRequest) -> v1::ExplainKeyResponse;
        fn replay_rejects(v1::ReplayRejectsRequest) -> v1::ReplayRejectsResponse;
        fn restore(v1::RestoreRequest) -> v1::RestoreResponse;
        fn recover_lake(v1::RecoverLakeRequest) -> v1::RecoverLakeResponse;
        fn vacuum(v1::VacuumRequest) -> v1::VacuumResponse;
        fn erase_with(v1::EraseWithRequest) -> v1::EraseResponse;
        fn verify_erasures(v1::VerifyErasuresRequest) -> v1::VerifyErasuresResponse;
        fn verify(v1::VerifyRequest) -> v1::VerifyResponse;
    }
}
