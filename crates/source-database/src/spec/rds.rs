//! IAM authentication for Amazon RDS and Aurora. The password is a presigned URL, which is valid for 15 minutes.

use async_trait::async_trait;
use object_store::aws::AwsCredentialProvider;
use tidegate_capture::{Address, Host, Login, Secrets};
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::{Presigning, RemoteStores};

/// Signs with the credentials that the environment gives AWS's own tools.
pub(crate) struct RdsTokens {
    credentials: AwsCredentialProvider,
    region: Option<String>,
}

impl RdsTokens {
    pub(crate) fn new() -> Result<Self> {
        let (credentials, region) = RemoteStores::default().aws_identity()?;
        Ok(Self {
            credentials,
            region,
        })
    }
}

#[async_trait]
impl Secrets for RdsTokens {
    async fn read(&self, address: &Address, host: &Host) -> Result<Login> {
        let region = address
            .get("aws_region")
            .or_else(|| region_of(&host.name))
            .or(self.region.as_deref());
        let region = region.ok_or_else(|| {
            Error::new(Code::InvalidSpec, "aws_iam: the region is not known")
                .with_hint("set aws_region in the URL")
        })?;
        let credential = self.credentials.get_credential().await;
        let credential = credential.map_err(|e| {
            Error::new(Code::PermissionDenied, "aws_iam: found no AWS credentials").with_source(e)
        })?;
        let presigning = Presigning {
            host: &format!("{}:{}", host.name, host.port),
            service: "rds-db",
            region,
            parameters: &[("Action", "connect"), ("DBUser", address.user())],
        };
        Ok(Login {
            password: Some(presigning.url(&credential, SystemClock.now_ms())),
            user: address.user().to_owned(),
        })
    }
}

fn region_of(host: &str) -> Option<&str> {
    let name = host.strip_suffix(".rds.amazonaws.com")?;
    name.rsplit_once('.').map(|(_, region)| region)
}
