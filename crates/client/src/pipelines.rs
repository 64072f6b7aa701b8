//! Pipelines.

use std::time::Duration;

use tidegate_change::Result;
use tidegate_rpc::v1;

use crate::client::Client;
use crate::pause::{pause, within};
use crate::repeat::Repeat;
use crate::services::pipeline_service;

/// The time between two requests while waiting for a mirror.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Client {
    /// Stores and starts a pipeline.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or `INVALID_ARGUMENT` if the name is taken and `replace` is false.
    pub async fn create_pipeline(&self, spec: &str, replace: bool) -> Result<v1::Pipeline> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::CreatePipelineRequest {
                spec: spec.to_owned(),
                replace,
            };
            let mut service = pipeline_service(channel);
            service.create_pipeline(self.request(message)).await
        });
        Ok(response.await?.into_inner())
    }

    /// Lists the stored pipelines by name.
    ///
    /// # Errors
    /// `UNAVAILABLE` if no node responds.
    pub async fn list_pipelines(&self) -> Result<Vec<v1::Pipeline>> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::ListPipelinesRequest {};
            let mut service = pipeline_service(channel);
            service.list_pipelines(self.request(message)).await
        });
        Ok(response.await?.into_inner().pipelines)
    }

    /// Returns the status of a pipeline.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn get_pipeline(&self, name: &str) -> Result<v1::Pipeline> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::GetPipelineRequest {
                name: name.to_owned(),
            };
            let mut service = pipeline_service(channel);
            service.get_pipeline(self.request(message)).await
        });
        Ok(response.await?.into_inner())
    }

    /// Returns the recent events of a pipeline, oldest first.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn list_pipeline_events(&self, name: &str) -> Result<Vec<v1::PipelineEvent>> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::ListPipelineEventsRequest {
                name: name.to_owned(),
            };
            let mut service = pipeline_service(channel);
            service.list_pipeline_events(self.request(message)).await
        });
        Ok(response.await?.into_inner().events)
    }

    /// Returns the stored pipeline file as JSON, without secrets.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn get_pipeline_definition(&self, name: &str) -> Result<String> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::GetPipelineDefinitionRequest {
                name: name.to_owned(),
            };
            let mut service = pipeline_service(channel);
            service.get_pipeline_definition(self.request(message)).await
        });
        Ok(response.await?.into_inner().spec)
    }

    /// Returns each table's version after the last complete batch. They are not `ready` before `min_position`.
    ///
    /// # Errors
    /// `NOT_FOUND`, or `UNSUPPORTED` for a position in a source that has no log.
    pub async fn get_pipeline_versions(
        &self,
        name: &str,
        min_position: Option<i64>,
    ) -> Result<v1::PipelineVersions> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::GetPipelineVersionsRequest {
                name: name.to_owned(),
                min_position,
            };
            let mut service = pipeline_service(channel);
            service.get_pipeline_versions(self.request(message)).await
        });
        Ok(response.await?.into_inner())
    }

    /// Returns the end of the log in a mirror's database.
    ///
    /// # Errors
    /// `NOT_FOUND`, `UNSUPPORTED` if the source is not a database, or an error of the database.
    pub async fn get_source_position(&self, name: &str) -> Result<i64> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::GetSourcePositionRequest {
                name: name.to_owned(),
            };
            let mut service = pipeline_service(channel);
            service.get_source_position(self.request(message)).await
        });
        Ok(response.await?.into_inner().position)
    }

    /// Waits until a mirror has every transaction that committed before this call, and returns its versions.
    ///
    /// # Errors
    /// `TIMED_OUT`, and those of [`Self::get_source_position`].
    pub async fn wait_for_pipeline(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<v1::PipelineVersions> {
        let position = Some(self.get_source_position(name).await?);
        let mut versions = self.get_pipeline_versions(name, position).await?;
        let polling = async {
            while !versions.ready {
                pause(POLL_INTERVAL).await;
                versions = self.get_pipeline_versions(name, position).await?;
            }
            Ok(())
        };
        let outcome = within(Some(timeout), polling).await;
        outcome.unwrap_or_else(|| Err(versions.error(name, Some(timeout))))?;
        Ok(versions)
    }

    /// Pauses a pipeline.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn pause_pipeline(&self, name: &str) -> Result<v1::Pipeline> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::PausePipelineRequest {
                name: name.to_owned(),
            };
            let mut service = pipeline_service(channel);
            service.pause_pipeline(self.request(message)).await
        });
        Ok(response.await?.into_inner())
    }

    /// Resumes a pipeline.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn resume_pipeline(&self, name: &str) -> Result<v1::Pipeline> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::ResumePipelineRequest {
                name: name.to_owned(),
            };
            let mut service = pipeline_service(channel);
            service.resume_pipeline(self.request(message)).await
        });
        Ok(response.await?.into_inner())
    }

    /// Moves the positions of a pipeline's tables, and returns the moves.
    ///
    /// # Errors
    /// `NOT_FOUND`, `INVALID_ARGUMENT`, or an error of the source or a table.
    pub async fn seek_pipeline(
        &self,
        request: &v1::SeekPipelineRequest,
    ) -> Result<Vec<v1::PipelineMove>> {
        let response = self.call(Repeat::WhenNotDone, |channel| async move {
            let mut service = pipeline_service(channel);
            service.seek_pipeline(self.request(request.clone())).await
        });
        Ok(response.await?.into_inner().moves)
    }

    /// Acknowledges the warnings of a pipeline and its tables, and drops its retired tables. Failures of single tables
    /// are in the response.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn clean_pipeline(
        &self,
        request: &v1::CleanPipelineRequest,
    ) -> Result<v1::CleanPipelineResponse> {
        let response = self.call(Repeat::WhenNotDone, |channel| async move {
            let mut service = pipeline_service(channel);
            service.clean_pipeline(self.request(request.clone())).await
        });
        Ok(response.await?.into_inner())
    }

    /// Removes a pipeline, keeping its tables. `force` drops a mirror whose database is unreachable.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn drop_pipeline(&self, name: &str, force: bool) -> Result<()> {
        let response = self.call(Repeat::WhenNotDone, |channel| async move {
            let message = v1::DropPipelineRequest {
                name: name.to_owned(),
                force,
            };
            let mut service = pipeline_service(channel);
            service.drop_pipeline(self.request(message)).await
        });
        response.await.map(drop)
    }

    /// Processes the input that is new. Failures of single tables are in the response.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or an error of the source.
    pub async fn run_pipeline(
        &self,
        spec: &str,
        sources: &[String],
    ) -> Result<v1::RunPipelineResponse> {
        let response = self.call(Repeat::WhenNotDone, |channel| async move {
            let message = v1::RunPipelineRequest {
                spec: spec.to_owned(),
                sources: sources.to_vec(),
            };
            let mut service = pipeline_service(channel);
            service.run_pipeline(self.request(message)).await
        });
        Ok(response.await?.into_inner())
    }

    /// Lists the tables of a source and their targets.
    ///
    /// # Errors
    /// `INVALID_SPEC`, or an error of the source.
    pub async fn discover_pipeline(
        &self,
        spec: &str,
        sources: &[String],
    ) -> Result<Vec<v1::PipelineRoute>> {
        Ok(self.plan_pipeline(spec, sources).await?.routes)
    }

    /// As [`Self::discover_pipeline`], with the changes that running the file would make to the stored tables.
    ///
    /// # Errors
    /// As for [`Self::discover_pipeline`].
    pub async fn plan_pipeline(
        &self,
        spec: &str,
        sources: &[String],
    ) -> Result<v1::DiscoverPipelineResponse> {
        self.inspect_source(&v1::DiscoverPipelineRequest {
            spec: spec.to_owned(),
            sources: sources.to_vec(),
            sample: false,
        })
        .await
    }

    /// As [`Self::plan_pipeline`], but from the latest records of a Kafka source.
    ///
    /// # Errors
    /// As for [`Self::discover_pipeline`].
    pub async fn sample_pipeline(&self, spec: &str) -> Result<v1::DiscoverPipelineResponse> {
        self.inspect_source(&v1::DiscoverPipelineRequest {
            spec: spec.to_owned(),
            sources: Vec::new(),
            sample: true,
        })
        .await
    }

    async fn inspect_source(
        &self,
        message: &v1::DiscoverPipelineRequest,
    ) -> Result<v1::DiscoverPipelineResponse> {
        let response = self.call(Repeat::WhenNotDone, |channel| async move {
            let mut service = pipeline_service(channel);
            service
                .discover_pipeline(self.request(message.clone()))
                .await
        });
        Ok(response.await?.into_inner())
    }
}
