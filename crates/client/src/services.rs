//! Clients of the services whose responses grow with the number of tables, beyond tonic's default limit of 4 MiB.

use tidegate_rpc::v1::diagnostics_service_client::DiagnosticsServiceClient;
use tidegate_rpc::v1::job_service_client::JobServiceClient;
use tidegate_rpc::v1::maintenance_service_client::MaintenanceServiceClient;
use tidegate_rpc::v1::pipeline_service_client::PipelineServiceClient;

use crate::client::ANSWER_BYTES_MAX;
use crate::token::Channel;

pub(crate) fn diagnostics_service(channel: Channel) -> DiagnosticsServiceClient<Channel> {
    DiagnosticsServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

pub(crate) fn job_service(channel: Channel) -> JobServiceClient<Channel> {
    JobServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

pub(crate) fn maintenance_service(channel: Channel) -> MaintenanceServiceClient<Channel> {
    MaintenanceServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

pub(crate) fn pipeline_service(channel: Channel) -> PipelineServiceClient<Channel> {
    PipelineServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}
