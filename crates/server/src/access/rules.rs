//! The access rule of every RPC and HTTP route. With authentication on, anything not listed here is denied.

use prost::Message;
use tidegate_change::{Code, Error, Result, TableSpec, yaml};
use tidegate_engine::access::Caller;
use tidegate_engine::access::Permission::{
    self, Admin, Inspect, Maintain, Monitor, Operate, Read, Write,
};

use self::Rule::{
    Authenticated, Change, Custom, Named, Node, Peer, Pipeline, Public, Requires, Upload,
};

/// What the paths of the catalog begin with.
pub(crate) const CATALOG_PREFIX: &str = "/iceberg/v1/";

/// Who may make a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    /// Anyone, without credentials.
    Public,
    /// Only nodes of the cluster.
    Peer,
    /// Any authenticated client. The handler checks each table that it touches with [`Caller`].
    Authenticated,
    /// Like `Authenticated`, for an HTTP request that changes something.
    Change,
    /// Like `Authenticated`, and counts towards the client's uploads.
    Upload,
    /// A fixed permission.
    Requires(Permission<'static>),
    /// A permission on the object named by field 1 of the message, or by the `table` parameter over HTTP.
    Named(fn(&str) -> Permission<'_>),
    /// A permission on the node whose id is field 1 of the message.
    Node(Permission<'static>),
    /// A permission on the pipeline named by the `pipeline` parameter over HTTP.
    Pipeline(Permission<'static>),
    /// A check of the whole message.
    Custom(fn(&Caller, &[u8]) -> Result<()>),
}

const INSPECT: Rule = Named(|table| Inspect(table));
const READ: Rule = Named(|table| Read(table));
const WRITE: Rule = Named(|table| Write(table));
const MAINTAIN: Rule = Named(|table| Maintain(table));
const OPERATE: Rule = Named(|_| Operate);
const ADMIN: Rule = Named(|_| Admin);

/// The rule of a gRPC method, given as `package.Service/Method`.
pub(super) fn grpc_rule(operation: &str) -> Option<Rule> {
    let (service, method) = operation.split_once('/')?;
    Some(match (service.rsplit_once('.')?, method) {
        (("tidegate.v1", service), method) => api_rule(service, method)?,
        (("tidegate.internal.v1", _), _) => Peer,
        (("grpc.health.v1", "Health"), "Check" | "Watch") => Public,
        (
            ("grpc.reflection.v1" | "grpc.reflection.v1alpha", "ServerReflection"),
            "ServerReflectionInfo",
        ) => Authenticated,
        (("arrow.flight.protocol", "FlightService"), method) => match method {
            "DoPut" | "DoExchange" => Upload,
            "DoGet" | "GetFlightInfo" | "PollFlightInfo" | "GetSchema" | "ListFlights"
            | "DoAction" | "ListActions" | "Handshake" => Authenticated,
            _ => return None,
        },
        _ => return None,
    })
}

fn api_rule(service: &str, method: &str) -> Option<Rule> {
    Some(match (service, method) {
        ("TableService", "ListTables") => Authenticated,
        ("TableService", "DescribeTable" | "ListTableHistory" | "ListTableSources") => INSPECT,
        ("TableService", "ReadTable" | "GetRows" | "ReadChanges" | "ReadRejects") => READ,
        ("TableService", "CreateTable") => Custom(create_table),
        ("TableService", "AlterTable" | "RaiseTableEpoch" | "ReportReplayMismatch") => WRITE,
        ("TableService", "ReleaseTable" | "AcknowledgeTableWarnings") => OPERATE,
        ("TableService", "DropTable" | "AdoptTable" | "ForgetTableSources") => ADMIN,

        ("BatchService", "ListBatches") => Authenticated,
        ("BatchService", "GetBatch" | "WatchBatch") => INSPECT,
        ("BatchService", "SubmitBatch") => WRITE,
        ("BatchService", "CancelBatch") => MAINTAIN,

        ("MaintenanceService", "Optimize" | "Vacuum" | "Verify" | "VerifyErasures") => MAINTAIN,
        ("JobService", "SubmitJob") => Custom(submit_job),
        ("JobService", "GetJob" | "ListJobs" | "CancelJob") => Authenticated,
        ("MaintenanceService", "ExplainKey") => READ,
        ("MaintenanceService", "ReplayRejects") => WRITE,
        ("MaintenanceService", "Restore" | "EraseWith") => ADMIN,
        ("MaintenanceService", "RecoverLake") => Requires(Admin),

        ("PipelineService", "GetTableDependents") => INSPECT,
        ("PipelineService", "AcknowledgePipelineWarnings") => OPERATE,
        ("PipelineService", "RequestPipelineVerification") => OPERATE,
        ("PipelineService", "ListPipelines" | "GetPipeline") => Requires(Monitor),
        ("PipelineService", "ListPipelineEvents" | "GetPipelineDefinition") => Requires(Monitor),
        ("PipelineService", "GetPipelineVersions" | "GetSourcePosition") => Requires(Monitor),
        ("PipelineService", "PausePipeline" | "ResumePipeline") => OPERATE,
        ("PipelineService", "CreatePipeline" | "RunPipeline" | "DiscoverPipeline") => {
            Custom(pipeline_file)
        }
        ("PipelineService", "DropPipeline" | "SeekPipeline") => ADMIN,
        ("PipelineService", "CleanPipeline" | "SelectPipelineTables") => ADMIN,

        ("DiagnosticsService", "SendTestAlert") => Custom(pipeline_file),
        ("DiagnosticsService", "GetError") => Requires(Admin),

        ("ClusterService", "GetClusterStatus") => Requires(Monitor),
        ("ClusterService", "UpgradeCluster") => Requires(Admin),
        ("ClusterService", "DrainNode") => Node(Operate),
        ("ClusterService", "AddNode" | "RemoveNode") => Node(Admin),
        _ => return None,
    })
}

/// The rule of an HTTP path.
pub(crate) fn http_rule(path: &str) -> Option<Rule> {
    Some(match path {
        "/healthz" | "/readyz" => Public,
        // The console's own files hold no data.
        "/" | "/favicon.ico" => Public,
        _ if path.starts_with("/assets/") => Public,
        "/metrics" | "/api/nodes" | "/api/pipelines" => Requires(Monitor),
        "/api/pipeline" => Pipeline(Monitor),
        "/api/pipeline/pause" | "/api/pipeline/resume" | "/api/pipeline/acknowledge" => {
            Pipeline(Operate)
        }
        "/api/pipeline/verify" => Pipeline(Operate),
        "/api/pipeline/unselected" | "/api/pipeline/select" => Pipeline(Admin),
        "/api/pipeline/recopy" | "/api/pipeline/clean" | "/api/pipeline/drop" => Pipeline(Admin),
        "/api/table/acknowledge" => OPERATE,
        "/api/table/refresh" => WRITE,
        "/api/jobs" => Authenticated,
        "/api/job/cancel" | "/api/mirror/check" | "/api/mirror/start" => Change,
        "/api/session" | "/api/attention" | "/api/tables" | "/api/sql" => Authenticated,
        _ if path.starts_with(CATALOG_PREFIX) => Authenticated,
        "/api/table" | "/api/history" => INSPECT,
        "/api/rows" | "/api/changes" | "/api/rejects" => READ,
        _ => return None,
    })
}

/// An explicit location could take the directory of a table outside the writer's pattern.
fn create_table(caller: &Caller, message: &[u8]) -> Result<()> {
    match TableSpec::from_yaml(&first_field::<String>(message)?) {
        Ok(spec) if spec.location.is_some() => caller.require_on(Admin, &spec.name),
        Ok(spec) => caller.require(Write(&spec.name)),
        // The handler reports this as a field violation.
        Err(_) if caller.allows(Admin) => Ok(()),
        Err(error) => Err(error),
    }
}

/// A job needs what the RPC for the same work needs. An export also copies rows.
fn submit_job(caller: &Caller, message: &[u8]) -> Result<()> {
    use tidegate_rpc::v1::submit_job_request::Work;
    let tidegate_rpc::v1::SubmitJobRequest { table, work, .. } = first_field(message)?;
    if let Some(Work::Erase(_) | Work::EraseWith(_)) = work {
        return caller.require_on(Admin, &table);
    }
    if let Some(Work::Export(_)) = work {
        caller.require(Read(&table))?;
    }
    caller.require(if let Some(Work::Alter(_) | Work::AllowColumn(_)) = work {
        Write(&table)
    } else {
        Maintain(&table)
    })
}

/// A pipeline reads the node's secrets and writes any table. The handler reports an invalid file.
fn pipeline_file(caller: &Caller, message: &[u8]) -> Result<()> {
    let file = yaml::read(
        "pipeline",
        Code::InvalidSpec,
        &first_field::<String>(message)?,
    );
    let file: serde_json::Value = file.unwrap_or_default();
    caller.require_on(Admin, file["name"].as_str().unwrap_or_default())
}

/// Field 1 of a message: prost decodes `String` and `u64` as the wrapper messages that have only this field.
pub(super) fn first_field<T: Message + Default>(message: &[u8]) -> Result<T> {
    T::decode(message)
        .map_err(|e| Error::new(Code::InvalidArgument, "invalid request message").with_source(e))
}

#[cfg(test)]
mod tests {
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn every_rpc_has_a_rule_that_fits_its_request() {
        let files = FileDescriptorSet::decode(tidegate_rpc::DESCRIPTORS)
            .unwrap()
            .file;
        let first_field_of = |input: &str| {
            let public = files.iter().filter(|file| file.package() == "tidegate.v1");
            let mut messages = public.flat_map(|file| &file.message_type);
            let message = messages
                .find(|message| input.rsplit('.').next() == Some(message.name()))
                .unwrap();
            message
                .field
                .iter()
                .find(|field| field.number() == 1)
                .unwrap()
                .name()
        };
        let services = files
            .iter()
            .flat_map(|file| file.service.iter().map(move |service| (file, service)));
        for (file, service) in services {
            for method in &service.method {
                let operation = format!("{}.{}/{}", file.package(), service.name(), method.name());
                let fields: &[&str] = match grpc_rule(&operation) {
                    None => panic!("{operation} has no access rule"),
                    Some(Named(permission)) if permission("t").table().is_some() => &["table"],
                    Some(Named(_)) => &["table", "location", "name"],
                    Some(Node(_)) => &["node_id"],
                    Some(_) => continue,
                };
                assert!(
                    fields.contains(&first_field_of(method.input_type())),
                    "{operation}"
                );
                assert!(!method.client_streaming(), "{operation}");
            }
        }
    }
}
