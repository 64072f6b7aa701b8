//! `PipelineService`

use std::sync::Arc;

use tidegate_change::{Code, Error, LastingWarning, Result, Warning, WarningCode};
use tidegate_cluster::metadata::{PipelineRecord, State};
use tidegate_rpc::status::status_of;
use tidegate_rpc::v1;
use tidegate_rpc::v1::pipeline_service_server::PipelineService;
use tidegate_rpc::warning::convert_warnings;
use tidegate_server::access::Caller;
use tidegate_server::extension::NodeHandle;
use tidegate_server::grpc_methods;
use tidegate_stream::host::Host;
use tidegate_stream::run::{Failure, RunOptions};
use tidegate_stream::status::history;
use tonic::{Request, Response, Status};

use crate::commands::clean::clean;
use crate::commands::discover::{discover_with_plan, sample_with_plan};
use crate::commands::run::run;
use crate::commands::seek::seek;
use crate::commands::{manage, record, selection, verification, warnings};
use crate::derived::Dependents;
use crate::saved;
use crate::saved::add_storage;
use crate::saved::retention::RetentionProbe;
use crate::saved::versions::{Saved, failing, source_position};
use crate::saved::{definition, local, parse_head};
use crate::spec::PipelineSpec;

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct PipelineApi {
    pub(super) node: NodeHandle,
    pub(super) host: Host,
    pub(super) retention: RetentionProbe,
    pub(super) diagnostics: super::diagnostics::DiagnosticsApi,
}

fn reply<T>(result: Result<T>) -> Reply<T> {
    result.map(Response::new).map_err(|error| status_of(&error))
}

fn parse(text: &str, sources: &[String]) -> Result<PipelineSpec, Status> {
    PipelineSpec::from_yaml(text)
        .and_then(|spec| spec.with_sources(sources))
        .map_err(|error| status_of(&error))
}

/// The client's name, for the pipeline's history.
fn client<T>(request: &Request<T>) -> Option<String> {
    let caller = request.extensions().get::<Caller>();
    caller.map(|caller| caller.name().to_owned())
}

impl PipelineApi {
    fn listed(&self, state: &State) -> Result<Vec<v1::Pipeline>> {
        let now_ms = self.host.now_ms();
        saved::listed(&self.host, state)
            .map(|(name, record)| Ok(saved::status_of(&self.host, name, record)?.summary(now_ms)))
            .collect()
    }

    async fn record(&self, name: &str) -> Result<Arc<PipelineRecord>> {
        record(&self.host, name).await
    }

    async fn status(&self, name: &str) -> Result<v1::Pipeline> {
        let record = self.record(name).await?;
        Ok(saved::status_of(&self.host, name, &record)?.detailed(self.host.now_ms()))
    }

    async fn versions(
        &self,
        name: &str,
        min_position: Option<i64>,
    ) -> Result<v1::PipelineVersions> {
        let record = self.record(name).await?;
        let failure = record
            .failure
            .as_deref()
            .map(|own| failing(&Failure::from(own)));
        let saved = Saved {
            name,
            head: parse_head(&record.checkpoint)?,
            parts: record.parts.saved(),
            idle: failure.or_else(|| record.is_paused.then(|| "it is paused".to_owned())),
        };
        let versions = saved.versions(|| Ok(self.host.sink.tables().reader()), min_position);
        if min_position.is_some() && !versions.as_ref().is_ok_and(|versions| versions.ready) {
            self.host.sink.tables().end_paced_wait(name).await?;
        }
        versions
    }

    async fn set_paused(
        &self,
        name: &str,
        is_paused: bool,
        by: Option<String>,
    ) -> Result<v1::Pipeline> {
        manage::set_paused(&self.host, name, is_paused, by.as_deref()).await?;
        let mut status = self.status(name).await?;
        self.retention.measure_now(&mut status).await;
        if !is_paused && self.record(name).await?.definition.is_none() {
            let message = format!(
                "no node stores this mirror, so it is still stopped; {}",
                manage::HOW_TO_START
            );
            let warning = Warning::new(WarningCode::MirrorNotStored, message);
            status
                .warnings
                .push(LastingWarning::at(warning, self.host.now_ms()).into());
        }
        Ok(status)
    }
}

impl PipelineApi {
    async fn create_pipeline(
        &self,
        request: Request<v1::CreatePipelineRequest>,
    ) -> Reply<v1::Pipeline> {
        let (by, request) = (client(&request), request.into_inner());
        let spec = parse(&request.spec, &[])?;
        reply(manage::create(&self.host, &request.spec, request.replace, by.as_deref()).await)?;
        reply(self.status(spec.name()).await)
    }

    async fn list_pipelines(
        &self,
        _: Request<v1::ListPipelinesRequest>,
    ) -> Reply<v1::ListPipelinesResponse> {
        let pipelines = self
            .host
            .sink
            .state()
            .await
            .and_then(|state| self.listed(&state));
        reply(pipelines.map(|pipelines| v1::ListPipelinesResponse { pipelines }))
    }

    async fn get_pipeline(&self, request: Request<v1::GetPipelineRequest>) -> Reply<v1::Pipeline> {
        let mut pipeline = reply(self.status(&request.get_ref().name).await)?;
        self.retention.complete(pipeline.get_mut()).await;
        Box::pin(crate::derived::states::add_views(
            &self.host,
            pipeline.get_mut(),
        ))
        .await;
        add_storage(&self.host.sink.tables().storage_meter(), pipeline.get_mut()).await;
        for table in &mut pipeline.get_mut().tables {
            let latest = self.host.sink.latest(&table.table).await;
            let reader = self.host.sink.tables().reader();
            let problems = reader
                .problems(&table.table, latest.map(|(snapshot, _)| snapshot))
                .await;
            warnings::add_table_warnings(&request.get_ref().name, table, problems);
        }
        Ok(pipeline)
    }

    async fn list_pipeline_events(
        &self,
        request: Request<v1::ListPipelineEventsRequest>,
    ) -> Reply<v1::ListPipelineEventsResponse> {
        let record = self.record(&request.get_ref().name).await;
        reply(record.map(|record| v1::ListPipelineEventsResponse {
            events: history::messages(&record.history),
        }))
    }

    async fn get_pipeline_definition(
        &self,
        request: Request<v1::GetPipelineDefinitionRequest>,
    ) -> Reply<v1::GetPipelineDefinitionResponse> {
        let name = &request.get_ref().name;
        let record = self.record(name).await;
        let file = record.and_then(|record| definition::of_record(&self.host, name, &record));
        reply(file.map(|file| v1::GetPipelineDefinitionResponse {
            spec: file.to_string(),
        }))
    }

    async fn get_pipeline_versions(
        &self,
        request: Request<v1::GetPipelineVersionsRequest>,
    ) -> Reply<v1::PipelineVersions> {
        let request = request.get_ref();
        reply(self.versions(&request.name, request.min_position).await)
    }

    async fn get_source_position(
        &self,
        request: Request<v1::GetSourcePositionRequest>,
    ) -> Reply<v1::GetSourcePositionResponse> {
        let name = &request.get_ref().name;
        let position = async {
            let record = self.record(name).await?;
            let spec = local::spec_of(&self.host, name, &record)?;
            let position = Box::pin(source_position(&spec, &record.checkpoint)).await?;
            Ok(v1::GetSourcePositionResponse { position })
        };
        reply(position.await)
    }

    async fn acknowledge_pipeline_warnings(
        &self,
        request: Request<v1::AcknowledgePipelineWarningsRequest>,
    ) -> Reply<v1::AcknowledgePipelineWarningsResponse> {
        let request = request.get_ref();
        let removed = warnings::acknowledge(&self.host, &request.name, &request.codes).await;
        reply(
            removed.map(|removed| v1::AcknowledgePipelineWarningsResponse {
                warnings: convert_warnings(removed),
            }),
        )
    }

    async fn pause_pipeline(
        &self,
        request: Request<v1::PausePipelineRequest>,
    ) -> Reply<v1::Pipeline> {
        reply(
            self.set_paused(&request.get_ref().name, true, client(&request))
                .await,
        )
    }

    async fn resume_pipeline(
        &self,
        request: Request<v1::ResumePipelineRequest>,
    ) -> Reply<v1::Pipeline> {
        reply(
            self.set_paused(&request.get_ref().name, false, client(&request))
                .await,
        )
    }

    async fn seek_pipeline(
        &self,
        request: Request<v1::SeekPipelineRequest>,
    ) -> Reply<v1::SeekPipelineResponse> {
        let by = client(&request);
        let (node, host, request) = (self.node.clone(), self.host.clone(), request.into_inner());
        let work = async move { Box::pin(seek(&host, &request, by.as_deref())).await };
        // In its own task, so that a caller who disconnects does not leave the pipeline paused.
        let moves = tokio::spawn(async move { node.run(work).await }).await;
        let moves =
            moves.unwrap_or_else(|e| Err(Error::internal("a seek panicked").with_source(e)));
        reply(moves.map(|moves| v1::SeekPipelineResponse { moves }))
    }

    async fn clean_pipeline(
        &self,
        request: Request<v1::CleanPipelineRequest>,
    ) -> Reply<v1::CleanPipelineResponse> {
        let host = self.host.clone();
        let request = request.into_inner();
        reply(
            self.node
                .run(async move { Box::pin(clean(&host, &request)).await })
                .await,
        )
    }

    async fn get_table_dependents(
        &self,
        request: Request<v1::GetTableDependentsRequest>,
    ) -> Reply<v1::TableDependents> {
        let caller = Caller::of(request.extensions()).map_err(|error| status_of(&error))?;
        let host = self.host.clone();
        let loaded = self
            .node
            .run(async move { Dependents::load(&host).await })
            .await;
        reply(loaded.map(|dependents| dependents.of_table(&request.get_ref().table, &caller)))
    }

    async fn select_pipeline_tables(
        &self,
        request: Request<v1::SelectPipelineTablesRequest>,
    ) -> Reply<v1::Pipeline> {
        let by = client(&request);
        let request = request.get_ref();
        reply(Box::pin(selection::select(&self.host, request, by.as_deref())).await)?;
        reply(self.status(&request.name).await)
    }

    async fn request_pipeline_verification(
        &self,
        request: Request<v1::RequestPipelineVerificationRequest>,
    ) -> Reply<v1::RequestPipelineVerificationResponse> {
        let host = self.host.clone();
        let v1::RequestPipelineVerificationRequest { name, table } = request.into_inner();
        let work =
            async move { Box::pin(verification::request(&host, &name, table.as_deref())).await };
        reply(
            self.node
                .run(work)
                .await
                .map(|()| v1::RequestPipelineVerificationResponse {}),
        )
    }

    async fn drop_pipeline(
        &self,
        request: Request<v1::DropPipelineRequest>,
    ) -> Reply<v1::DropPipelineResponse> {
        reply(
            manage::remove(&self.host, &request.get_ref().name, request.get_ref().force)
                .await
                .map(|()| v1::DropPipelineResponse {}),
        )
    }

    async fn run_pipeline(
        &self,
        request: Request<v1::RunPipelineRequest>,
    ) -> Reply<v1::RunPipelineResponse> {
        let spec = parse(&request.get_ref().spec, &request.get_ref().sources)?;
        let options = RunOptions {
            once: true,
            ..RunOptions::default()
        };
        let stop = options.stop.clone();
        tokio::select! {
            report = self.node.run(run(&self.host, &spec, options)) => self.diagnostics.reply(report.map(Into::into)),
            () = self.node.stopped() => {
                stop.cancel();
                reply(Err(Error::new(Code::Unavailable, "the node is shutting down")))
            }
        }
    }

    async fn discover_pipeline(
        &self,
        request: Request<v1::DiscoverPipelineRequest>,
    ) -> Reply<v1::DiscoverPipelineResponse> {
        let spec = parse(&request.get_ref().spec, &request.get_ref().sources)?;
        let discovered = if request.get_ref().sample {
            Box::pin(sample_with_plan(&self.host, &spec)).await
        } else {
            Box::pin(discover_with_plan(&self.host, &spec)).await
        };
        self.diagnostics.reply(discovered)
    }
}

impl PipelineService for PipelineApi {
    grpc_methods! {
        PipelineApi:
        fn create_pipeline(v1::CreatePipelineRequest) -> v1::Pipeline;
        fn list_pipelines(v1::ListPipelinesRequest) -> v1::ListPipelinesResponse;
        fn get_pipeline(v1::GetPipelineRequest) -> v1::Pipeline;
        fn list_pipeline_events(v1::ListPipelineEventsRequest) -> v1::ListPipelineEventsResponse;
        fn get_pipeline_definition(v1::GetPipelineDefinitionRequest) -> v1::GetPipelineDefinitionResponse;
        fn get_pipeline_versions(v1::GetPipelineVersionsRequest) -> v1::PipelineVersions;
        fn get_source_position(v1::GetSourcePositionRequest) -> v1::GetSourcePositionResponse;
        fn acknowledge_pipeline_warnings(v1::AcknowledgePipelineWarningsRequest) -> v1::AcknowledgePipelineWarningsResponse;
        fn pause_pipeline(v1::PausePipelineRequest) -> v1::Pipeline;
        fn resume_pipeline(v1::ResumePipelineRequest) -> v1::Pipeline;
        fn seek_pipeline(v1::SeekPipelineRequest) -> v1::SeekPipelineResponse;
        fn clean_pipeline(v1::CleanPipelineRequest) -> v1::CleanPipelineResponse;
        fn get_table_dependents(v1::GetTableDependentsRequest) -> v1::TableDependents;
        fn select_pipeline_tables(v1::SelectPipelineTablesRequest) -> v1::Pipeline;
        fn request_pipeline_verification(v1::RequestPipelineVerificationRequest) -> v1::RequestPipelineVerificationResponse;
        fn drop_pipeline(v1::DropPipelineRequest) -> v1::DropPipelineResponse;
        fn run_pipeline(v1::RunPipelineRequest) -> v1::RunPipelineResponse;
        fn discover_pipeline(v1::DiscoverPipelineRequest) -> v1::DiscoverPipelineResponse;
    }
}
