//! `PipelineService`, and the same status for metrics and the console.

use async_trait::async_trait;
use tidegate_change::{Code, Error, LastingWarnings, Result};
use tidegate_cluster::metadata::{PipelineChange, State};
use tidegate_rpc::status::status_of;
use tidegate_rpc::v1;
use tidegate_rpc::v1::pipeline_service_server::PipelineService;
use tidegate_rpc::warning::convert_warnings;
use tidegate_server::extension::{NodeHandle, PipelineMonitor, PipelineTableView, PipelineView};
use tonic::{Request, Response, Status};

use crate::host::Host;
use crate::report::Failure;
use crate::run::{RunOptions, run};
use crate::spec::PipelineSpec;
use crate::{discover, manage, status, warnings};

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct PipelineApi {
    pub(super) node: NodeHandle,
    pub(super) host: Host,
}

fn reply<T>(result: Result<T>) -> Reply<T> {
    result.map(Response::new).map_err(|error| status_of(&error))
}

fn parse(text: &str, sources: &[String]) -> Result<PipelineSpec, Status> {
    PipelineSpec::from_yaml(text)
        .and_then(|spec| spec.with_sources(sources))
        .map_err(|error| status_of(&error))
}

impl PipelineApi {
    fn stored(&self, state: &State) -> Result<Vec<v1::Pipeline>> {
        let stored = state
            .pipelines
            .iter()
            .filter(|(_, record)| record.definition.is_some());
        stored
            .map(|(name, record)| status::of_record(name, record, self.host.now_ms()))
            .collect()
    }

    async fn status(&self, name: &str) -> Result<v1::Pipeline> {
        match self.host.sink.state().await?.pipelines.get(name) {
            Some(record) => status::of_record(name, record, self.host.now_ms()),
            None => Err(Error::new(
                Code::NotFound,
                format!("pipeline {name}: does not exist"),
            )),
        }
    }

    async fn set_paused(&self, name: &str, is_paused: bool) -> Result<v1::Pipeline> {
        self.host
            .sink
            .change(name, PipelineChange::SetPaused(is_paused))
            .await?;
        self.status(name).await
    }
}

#[async_trait]
impl PipelineService for PipelineApi {
    async fn create_pipeline(
        &self,
        request: Request<v1::CreatePipelineRequest>,
    ) -> Reply<v1::Pipeline> {
        let request = request.into_inner();
        let spec = parse(&request.spec, &[])?;
        reply(manage::create(&self.host, &request.spec, request.replace).await)?;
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
            .and_then(|state| self.stored(&state));
        reply(pipelines.map(|pipelines| v1::ListPipelinesResponse { pipelines }))
    }

    async fn get_pipeline(&self, request: Request<v1::GetPipelineRequest>) -> Reply<v1::Pipeline> {
        let mut pipeline = reply(self.status(&request.get_ref().name).await)?;
        for table in &mut pipeline.get_mut().tables {
            let latest = self.host.sink.latest(&table.table).await;
            let stored = latest.and_then(|(snapshot, _)| snapshot.domain(LastingWarnings::DOMAIN));
            warnings::add_table_warnings(table, stored);
        }
        Ok(pipeline)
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
        reply(self.set_paused(&request.get_ref().name, true).await)
    }

    async fn resume_pipeline(
        &self,
        request: Request<v1::ResumePipelineRequest>,
    ) -> Reply<v1::Pipeline> {
        reply(self.set_paused(&request.get_ref().name, false).await)
    }

    async fn seek_pipeline(
        &self,
        request: Request<v1::SeekPipelineRequest>,
    ) -> Reply<v1::SeekPipelineResponse> {
        let (node, host, request) = (self.node.clone(), self.host.clone(), request.into_inner());
        let work = async move { Box::pin(crate::seek(&host, &request)).await };
        // In its own task, so that a caller who disconnects does not leave the pipeline paused.
        let moves = tokio::spawn(async move { node.run(work).await }).await;
        let moves =
            moves.unwrap_or_else(|e| Err(Error::internal("a seek panicked").with_source(e)));
        reply(moves.map(|moves| v1::SeekPipelineResponse { moves }))
    }

    async fn drop_pipeline(
        &self,
        request: Request<v1::DropPipelineRequest>,
    ) -> Reply<v1::DropPipelineResponse> {
        reply(
            manage::remove(&self.host, &request.get_ref().name)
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
            report = self.node.run(run(&self.host, &spec, options)) => reply(report.map(Into::into)),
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
        reply(
            discover(&self.host, &spec)
                .await
                .map(|routes| v1::DiscoverPipelineResponse { routes }),
        )
    }
}

#[async_trait]
impl PipelineMonitor for PipelineApi {
    async fn pipelines(&self) -> Result<Vec<PipelineView>> {
        let text = |error: v1::BatchError| Failure::from(error).to_string();
        let table = |table: v1::PipelineTable| PipelineTableView {
            table: table.table,
            lag_events: table.lag_events,
            lag_seconds: table.lag_seconds,
            error: table.error.map(text),
        };
        let view = |pipeline: v1::Pipeline| PipelineView {
            name: pipeline.name,
            source: pipeline.source,
            state: pipeline.state,
            owner: pipeline.owner_node_id,
            error: pipeline.error.map(text),
            warnings: convert_warnings(pipeline.warnings),
            tables: pipeline.tables.into_iter().map(table).collect(),
        };
        Ok(self
            .stored(&self.host.sink.local_state())?
            .into_iter()
            .map(view)
            .collect())
    }
}
