//! Which compute nodes can run a stored pipeline.
//!
//! A node that lacked a secret would stop the pipeline, and one with another directory at the same path would silently read
//! other files. The leader therefore moves a pipeline only to a compute node that reaches its source, and that has every
//! *resource* that the leader has itself: each secret that the file references, and the very same local directories.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use futures::FutureExt;
use serde_json::Value;
use tidegate_change::{Code, Digest, Error, Result, SecretPlace};
use tidegate_cluster::metadata::{NodeId, PipelineRecord, State};
use tidegate_engine::runtime::within;
use tidegate_rpc::internal::suitability_service_client::SuitabilityServiceClient;
use tidegate_rpc::internal::suitability_service_server::SuitabilityService;
use tidegate_rpc::internal::{CheckPipelineRequest, CheckPipelineResponse};
use tidegate_rpc::status::{error_of, status_of};
use tidegate_server::extension::NodeHandle;
use tidegate_server::grpc_methods;
use tidegate_stream::host::Host;
use tidegate_stream::spec::local_path;
use tokio::task::JoinSet;
use tonic::{Request, Response, Status};

use crate::commands::manage::check_source;
use crate::spec::{PipelineSpec, source_of};

/// How long a pipeline waits for a node's answer. Behind a firewall, a connection to the source may hang for minutes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an answer is used. A check connects to the source, so it is not repeated often.
const ANSWER_LIFETIME: Duration = Duration::from_secs(300);

/// The answer of one process about one file.
struct NodeAnswer {
    definition: Option<Digest>,
    incarnation: u64,
    asked_at: Duration,
    /// None until it has arrived.
    is_suitable: Option<bool>,
}

/// What the leader knows, by pipeline and compute node.
#[derive(Default)]
pub(super) struct SuitabilityChecks {
    answers: BTreeMap<(String, NodeId), NodeAnswer>,
    running: JoinSet<((String, NodeId), Duration, bool)>,
}

fn incarnation(state: &State, node: NodeId) -> Option<u64> {
    Some(state.placement.workers.get(&node)?.incarnation)
}

impl SuitabilityChecks {
    /// Collects the answers that have arrived, and forgets outdated ones. Returns whether there is a new one.
    pub(super) fn update(&mut self, state: &State, now: Duration) -> bool {
        let mut has_news = false;
        while let Some(ended) = self.running.try_join_next() {
            match ended {
                Ok((key, asked_at, is_suitable)) => {
                    let answer = self.answers.get_mut(&key);
                    if let Some(answer) = answer.filter(|answer| answer.asked_at == asked_at) {
                        answer.is_suitable = Some(is_suitable);
                        has_news = true;
                    }
                }
                Err(error) => tracing::warn!(%error, "failed to check where a pipeline can run"),
            }
        }
        self.answers.retain(|(name, node), answer| {
            let record = state.pipelines.get(name);
            let is_in_use = answer.is_suitable == Some(true)
                && record.is_some_and(|record| {
                    record.assigned == Some(*node) && record.failure.is_none()
                });
            incarnation(state, *node) == Some(answer.incarnation)
                && record.is_some()
                && (is_in_use || now < answer.asked_at + ANSWER_LIFETIME)
        });
        has_news
    }

    fn answer(&self, name: &str, definition: Option<Digest>, node: NodeId) -> Option<&NodeAnswer> {
        let answer = self.answers.get(&(name.to_owned(), node));
        answer.filter(|answer| answer.definition == definition)
    }

    /// The compute nodes that are known to be unable to run a pipeline.
    pub(super) fn unsuitable(
        &self,
        state: &State,
        name: &str,
        record: &PipelineRecord,
    ) -> BTreeSet<NodeId> {
        let definition = record.digest();
        let has_refused = |node: &NodeId| {
            let answer = self.answer(name, definition, *node);
            answer.is_some_and(|answer| answer.is_suitable == Some(false))
        };
        state.compute.iter().copied().filter(has_refused).collect()
    }

    /// Whether a compute node is known to be able to run a pipeline. If it is not, this asks all nodes that were not asked.
    pub(super) fn confirm(
        &mut self,
        leader: &NodeHandle,
        host: &Host,
        name: &str,
        wanted: NodeId,
    ) -> bool {
        let state = host.sink.local_state();
        let definition = state.pipelines.get(name).and_then(|record| record.digest());
        if self
            .answer(name, definition, wanted)
            .is_some_and(|answer| answer.is_suitable == Some(true))
        {
            return true;
        }

        for node in state.available_compute() {
            let Some(incarnation) =
                incarnation(&state, node).filter(|_| self.answer(name, definition, node).is_none())
            else {
                continue;
            };
            let asked_at = host.elapsed();
            let key = (name.to_owned(), node);
            let answer = NodeAnswer {
                definition,
                incarnation,
                asked_at,
                is_suitable: None,
            };
            self.answers.insert(key.clone(), answer);
            let (leader, host) = (leader.clone(), host.clone());
            self.running.spawn(async move {
                let checked = within(CHECK_TIMEOUT, compare(&leader, &host, &key.0, node).boxed()).await;
                let checked = checked.unwrap_or_else(|| Err(Error::new(Code::TimedOut, "the check timed out")));
                if let Err(error) = &checked {
                    tracing::warn!(pipeline = key.0, %node, %error, "a compute node cannot run a pipeline");
                }
                (key, asked_at, checked.is_ok())
            });
        }
        false
    }
}

/// Fails unless a compute node reaches the source, and has the resources of this node.
async fn compare(leader: &NodeHandle, host: &Host, name: &str, node: NodeId) -> Result<()> {
    let mut client = SuitabilityServiceClient::new(leader.channel_to(node)?);
    let request = CheckPipelineRequest {
        name: name.to_owned(),
    };
    let response = client.check_pipeline(request).await;
    let found = response
        .map_err(|status| error_of(&status))?
        .into_inner()
        .resources;

    let (record, spec) = stored_pipeline(host, name).await?;
    let needed = resources(host, &record, &spec).await?;
    match needed
        .into_iter()
        .find(|resource| !found.contains(resource))
    {
        Some(missing) => Err(Error::new(Code::NotFound, format!("it lacks {missing}"))),
        None => Ok(()),
    }
}

async fn stored_pipeline(
    host: &Host,
    name: &str,
) -> Result<(std::sync::Arc<PipelineRecord>, PipelineSpec)> {
    let state = host.sink.state().await?;
    let record = state.pipelines.get(name).cloned();
    let record = record.ok_or_else(|| Error::new(Code::NotFound, "the pipeline was dropped"))?;
    let spec = PipelineSpec::from_yaml(record.definition.as_deref().unwrap_or_default())?;
    Ok((record, spec))
}

/// The secrets of a pipeline and of its tables that this node can read, and the local paths that it finds.
async fn resources(
    host: &Host,
    record: &PipelineRecord,
    spec: &PipelineSpec,
) -> Result<Vec<String>> {
    let file: Value = serde_json::from_str(&spec.json)
        .map_err(|e| Error::corrupt("the pipeline's file is invalid").with_source(e))?;
    let mut secrets = secrets_in(&file);
    let state = host.sink.local_state();
    for table in super::placer::targets(record) {
        if state
            .table_named(&table)
            .is_some_and(|(_, stored)| stored.head.is_some())
        {
            secrets.extend(host.sink.latest(&table).await?.1.mask_secret);
        }
    }
    let readable = secrets.iter().filter(|secret| secret.read().is_ok());
    let mut resources: Vec<_> = readable
        .map(|secret| format!("the secret {secret}"))
        .collect();

    // Nodes that mount one directory see the same inode, created at the same time. A pattern stands for its directory.
    let locations = spec.source.locations().iter();
    for location in
        locations.filter(|location| !location.contains("://") || location.starts_with("file://"))
    {
        let mut ancestors = local_path(location).ancestors();
        let found = ancestors.find_map(|path| Some((path, path.metadata().ok()?)));
        if let Some((path, found)) = found {
            let created = found
                .created()
                .ok()
                .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
            let created = created.unwrap_or_default().as_nanos();
            resources.push(format!(
                "the leader's {} (inode {}, {created})",
                path.display(),
                found.ino()
            ));
        }
    }
    Ok(resources)
}

fn secrets_in(value: &Value) -> Vec<SecretPlace> {
    match value {
        Value::String(text) => SecretPlace::parse(text).into_iter().collect(),
        Value::Array(items) => items.iter().flat_map(secrets_in).collect(),
        Value::Object(fields) => fields.values().flat_map(secrets_in).collect(),
        _ => Vec::new(),
    }
}

/// Answers the leader on a compute node.
#[derive(Debug)]
pub(super) struct SuitabilityApi(pub(super) Host);

impl SuitabilityApi {
    async fn check_pipeline(
        &self,
        request: Request<CheckPipelineRequest>,
    ) -> Result<Response<CheckPipelineResponse>, Status> {
        let host = &self.0;
        let checked = async {
            let (record, spec) = stored_pipeline(host, &request.get_ref().name).await?;
            check_source(host, &spec)?;
            source_of(&spec).reach(host, &spec).await?;
            resources(host, &record, &spec).await
        };
        let resources = checked.boxed().await.map_err(|error| status_of(&error))?;
        Ok(Response::new(CheckPipelineResponse { resources }))
    }
}

impl SuitabilityService for SuitabilityApi {
    grpc_methods! {
        SuitabilityApi:
        fn check_pipeline(CheckPipelineRequest) -> CheckPipelineResponse;
    }
}
