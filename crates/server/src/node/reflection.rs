//! gRPC reflection over the public services.

use prost::Message;
use prost_types::FileDescriptorSet;
use tidegate_change::{Error, Result};
use tidegate_rpc::DESCRIPTORS;
use tonic::service::Routes;
use tonic_reflection::server::Builder;

const PUBLIC_PACKAGE: &str = "tidegate.v1";

/// The full names of the public services.
pub(super) fn public_services() -> Result<Vec<String>> {
    let descriptors = FileDescriptorSet::decode(DESCRIPTORS)
        .map_err(|e| Error::internal("failed to decode the service descriptors").with_source(e))?;
    let files = descriptors
        .file
        .iter()
        .filter(|file| file.package() == PUBLIC_PACKAGE);
    let services = files.flat_map(|file| &file.service);
    Ok(services
        .map(|service| format!("{PUBLIC_PACKAGE}.{}", service.name()))
        .collect())
}

/// Adds both versions of the reflection service.
pub(super) fn with_reflection(routes: Routes) -> Result<Routes> {
    let services = public_services()?;
    let builder = || {
        let builder = Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // `google.rpc`, with which generic clients decode error details.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .with_service_name("grpc.health.v1.Health");
        services
            .iter()
            .fold(builder, |builder, name| builder.with_service_name(name))
    };
    let invalid = |e| Error::internal("failed to build the reflection service").with_source(e);
    Ok(routes
        .add_service(builder().build_v1().map_err(invalid)?)
        .add_service(builder().build_v1alpha().map_err(invalid)?))
}
