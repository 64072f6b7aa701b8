//! Finds the credentials and the region for AWS, in the order that `docs/cloud-stores.md` gives.

mod container;
mod process;
mod profile;
mod region;
mod temporary;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider};
use tidegate_change::{Code, Error, Result};

pub(super) use region::BucketRegion;

use super::credentials::{Origin, bounded};
use super::settings::{is_true, secret, variable};
use super::tls;
use crate::config::S3;
use profile::ProfileCredentials;

const NO_CREDENTIALS_HINT: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, select a profile with AWS_PROFILE, \
                                   or attach a role to the instance; in a container on EC2, the metadata service needs \
                                   a hop limit of 2";

/// The state that all clients of one configuration share.
#[derive(Default)]
pub(super) struct Aws {
    /// A credential process may prompt the user, so it runs once for all buckets and connection pools.
    process: OnceLock<AwsCredentialProvider>,
}

impl Aws {
    /// A builder with everything but the bucket. `retry` applies to requests for credentials.
    pub(super) fn builder(
        &self,
        options: &S3,
        retry: RetryConfig,
        retry_timeout: Duration,
    ) -> Result<AmazonS3Builder> {
        let (builder, in_profile) = profile::apply(configured(options)?, options)?;
        let has = |key| builder.get_config_value(&key).is_some();
        let (provider, origin) = match in_profile {
            Some(ProfileCredentials::Keys(keys)) => return Ok(builder.with_credentials(keys)),
            Some(ProfileCredentials::Process { profile, command }) => {
                let origin = process::origin(&profile);
                let start = || process::provider(command, retry_timeout);
                (Arc::clone(self.process.get_or_init(start)), origin)
            }
            None if has(Key::AccessKeyId) || has(Key::SecretAccessKey) => return Ok(builder),
            None => role(&builder, retry)?,
        };
        Ok(builder.with_credentials(bounded(provider, origin, retry_timeout)))
    }
}

/// The credentials of a web identity, a container or an instance.
fn role(builder: &AmazonS3Builder, retry: RetryConfig) -> Result<(AwsCredentialProvider, Origin)> {
    let get = |key| builder.get_config_value(&key);
    let origin = |source: &str, hint| Origin {
        description: format!("AWS credentials from {source}"),
        hint,
    };
    let of_container = origin(
        "the container's credential endpoint",
        "check the role of the task or pod, and the variables AWS_CONTAINER_*",
    );

    let full_uri = get(Key::ContainerCredentialsFullUri);
    let origin = if get(Key::WebIdentityTokenFile).is_some() && get(Key::RoleArn).is_some() {
        origin(
            "the web identity in AWS_WEB_IDENTITY_TOKEN_FILE",
            "check that the role in AWS_ROLE_ARN trusts this identity, and that STS is reachable",
        )
    } else if get(Key::ContainerCredentialsRelativeUri).is_some()
        || (full_uri.is_some() && get(Key::ContainerAuthorizationTokenFile).is_some())
    {
        of_container
    } else if let Some(uri) = full_uri {
        // `object_store` reads the token only from a file.
        let token = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN");
        return Ok((container::provider(&uri, token, retry)?, of_container));
    } else {
        origin(
            "the instance metadata service, because there are none in stores.s3, AWS_ACCESS_KEY_ID, an AWS profile, \
             a web identity or a container's variables",
            NO_CREDENTIALS_HINT,
        )
    };
    Ok((credentials_of(builder.clone().with_retry(retry))?, origin))
}

/// The provider that a builder would use.
pub(super) fn credentials_of(builder: AmazonS3Builder) -> Result<AwsCredentialProvider> {
    // The builder resolves credentials only for a bucket, which is never contacted.
    let builder = builder.with_bucket_name("unused").with_s3_express(false);
    let s3 = builder.build().map_err(|e| {
        Error::new(Code::InvalidArgument, "invalid AWS configuration").with_source(e)
    })?;
    Ok(Arc::clone(s3.credentials()))
}

/// The settings of the configuration, over those of the environment.
fn configured(options: &S3) -> Result<AmazonS3Builder> {
    let key_id = secret(options.access_key_id.as_ref())?;
    let mut builder = environment(key_id.as_deref());
    if let Some(endpoint) = &options.endpoint {
        builder = builder.with_config(Key::S3Endpoint, endpoint);
    }
    if let Some(region) = &options.region {
        builder = builder.with_region(region);
    }
    if options.allow_http {
        builder = builder.with_allow_http(true);
    }
    if options.virtual_hosted {
        builder = builder.with_virtual_hosted_style_request(true);
    }
    if let Some(id) = key_id {
        builder = builder.with_access_key_id(id);
    }
    if let Some(key) = secret(options.secret_access_key.as_ref())? {
        builder = builder.with_secret_access_key(key);
    }
    if let Some(token) = secret(options.session_token.as_ref())? {
        builder = builder.with_token(token);
    }
    if let Some((key, value)) = tls::client_setting() {
        builder = builder.with_config(Key::Client(key), value);
    }
    Ok(builder)
}

/// The settings in `AWS_*` variables that are not empty.
///
/// A session token is valid only with its own access key, so it is left out when another key is configured.
fn environment(key_id: Option<&str>) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::new();
    // AWS's own tools use this name. `AWS_METADATA_ENDPOINT` overrides it below.
    if let Some(endpoint) = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
    }
    let is_other_key =
        key_id.is_some_and(|id| variable("AWS_ACCESS_KEY_ID").as_deref() != Some(id));
    std::env::vars_os()
        .filter_map(|(name, value)| {
            let name = name.to_str().filter(|name| name.starts_with("AWS_"))?;
            let key: Key = name.to_ascii_lowercase().parse().ok()?;
            Some((key, value.into_string().ok()?))
        })
        .filter(|(_, value)| !value.is_empty())
        .filter(|(key, _)| !(is_other_key && *key == Key::Token))
        .fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        })
}

pub(super) fn is_enabled(builder: &AmazonS3Builder, key: Key) -> bool {
    is_true(&builder.get_config_value(&key).unwrap_or_default())
}

pub(super) fn custom_endpoint(builder: &AmazonS3Builder) -> Option<String> {
    let get = |key| builder.get_config_value(&key);
    get(Key::S3Endpoint).or_else(|| get(Key::Endpoint))
}
