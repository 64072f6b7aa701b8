//! Presigned URLs, which RDS and MSK accept as passwords. `object_store` presigns only for S3.

use aws_lc_rs::{digest, hmac};
use chrono::DateTime;
use object_store::aws::AwsCredential;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A request to sign with Signature Version 4, in its query.
#[derive(Debug)]
pub struct Presigning<'a> {
    /// The host, with its port if that is not the default.
    pub host: &'a str,
    /// The service's name in signatures.
    pub service: &'a str,
    /// The region.
    pub region: &'a str,
    /// The request's own parameters.
    pub parameters: &'a [(&'a str, &'a str)],
}

impl Presigning<'_> {
    /// How long a URL is valid.
    pub const LIFETIME_SECONDS: i64 = 900;

    /// The signed URL without its scheme.
    #[must_use]
    pub fn url(&self, credential: &AwsCredential, now_ms: i64) -> String {
        let now = DateTime::from_timestamp_millis(now_ms).unwrap_or_default();
        let time = now.format("%Y%m%dT%H%M%SZ").to_string();
        let scope = format!(
            "{}/{}/{}/aws4_request",
            now.format("%Y%m%d"),
            self.region,
            self.service
        );
        let signer = format!("{}/{scope}", credential.key_id);
        let lifetime = Self::LIFETIME_SECONDS.to_string();

        let mut parameters = self.parameters.to_vec();
        parameters.extend([
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
            ("X-Amz-Credential", &signer),
            ("X-Amz-Date", &time),
            ("X-Amz-Expires", &lifetime),
            ("X-Amz-SignedHeaders", "host"),
        ]);
        parameters.extend(
            credential
                .token
                .as_deref()
                .map(|token| ("X-Amz-Security-Token", token)),
        );
        parameters.sort_unstable();
        let pairs = parameters
            .iter()
            .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, ESCAPED)));
        let query = Vec::from_iter(pairs).join("&");

        let hash = |text: &str| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
        let request = format!(
            "GET\n/\n{query}\nhost:{}\n\nhost\n{}",
            self.host.to_lowercase(),
            hash("")
        );
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(&request));
        let sign = |key: Vec<u8>, text: &str| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
            hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
        };
        let secret = format!("AWS4{}", credential.secret_key).into_bytes();
        let signature = scope.split('/').chain([signed.as_str()]).fold(secret, sign);
        format!(
            "{}/?{query}&X-Amz-Signature={}",
            self.host,
            hex::encode(signature)
        )
    }
}
