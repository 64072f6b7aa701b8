//! IAM authentication for Amazon RDS and Aurora. The password is a presigned URL, which is valid for 15 minutes.

use async_trait::async_trait;
use chrono::{DateTime, Utc};
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use tidegate_capture::{Address, Host, Login, Secrets};
use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::RemoteStores;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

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
        let now = DateTime::from_timestamp_millis(SystemClock.now_ms()).unwrap_or_default();
        let server = format!("{}:{}", host.name, host.port);
        Ok(Login {
            password: Some(token(&server, address.user(), region, &credential, now)),
            user: address.user().to_owned(),
        })
    }
}

fn region_of(host: &str) -> Option<&str> {
    let name = host.strip_suffix(".rds.amazonaws.com")?;
    name.rsplit_once('.').map(|(_, region)| region)
}

fn hex(bytes: impl AsRef<[u8]>) -> String {
    let digits = bytes
        .as_ref()
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// Signature Version 4, in the query. `object_store` presigns only for S3.
fn token(
    server: &str,
    user: &str,
    region: &str,
    credential: &AwsCredential,
    now: DateTime<Utc>,
) -> String {
    let time = now.format("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{region}/rds-db/aws4_request", now.format("%Y%m%d"));
    let signer = format!("{}/{scope}", credential.key_id);
    let sorted = [
        ("Action", Some("connect")),
        ("DBUser", Some(user)),
        ("X-Amz-Algorithm", Some("AWS4-HMAC-SHA256")),
        ("X-Amz-Credential", Some(&signer)),
        ("X-Amz-Date", Some(&time)),
        ("X-Amz-Expires", Some("900")),
        ("X-Amz-Security-Token", credential.token.as_deref()),
        ("X-Amz-SignedHeaders", Some("host")),
    ];
    let pairs = sorted.iter().filter_map(|(name, value)| {
        Some(format!(
            "{name}={}",
            utf8_percent_encode((*value)?, ESCAPED)
        ))
    });
    let query = Vec::from_iter(pairs).join("&");
    let hash = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()));
    let request = format!(
        "GET\n/\n{query}\nhost:{}\n\nhost\n{}",
        server.to_lowercase(),
        hash("")
    );
    let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(&request));
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes())
            .as_ref()
            .to_vec()
    };
    let signature = scope
        .split('/')
        .chain([signed.as_str()])
        .fold(format!("AWS4{}", credential.secret_key).into_bytes(), sign);
    format!("{server}/?{query}&X-Amz-Signature={}", hex(signature))
}
