//! Sends a bucket's requests to the region that S3 names for it.
//!
//! `object_store` fixes the region when its client is built. S3 answers a request for another region's bucket with 301
//! or 400, and with the right region in a header. From then on, each request is addressed and signed again for that
//! region, so only the first ones cost a second round trip.

use std::sync::{Mutex, OnceLock, PoisonError};

use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse};
use reqwest::header::{AUTHORIZATION, HeaderValue, RANGE};
use reqwest::{Method, StatusCode};

const REGION_HEADER: &str = "x-amz-bucket-region";
const DIGEST_HEADER: &str = "x-amz-content-sha256";

#[derive(Debug)]
pub(in crate::stores) struct BucketRegion {
    configured: String,
    actual: Mutex<String>,
    /// Set once the client is built.
    pub(in crate::stores) credentials: OnceLock<AwsCredentialProvider>,
}

impl BucketRegion {
    pub(in crate::stores) fn new(configured: Option<String>) -> Self {
        let configured = configured.unwrap_or_else(|| "us-east-1".to_owned());
        Self {
            actual: Mutex::new(configured.clone()),
            configured,
            credentials: OnceLock::new(),
        }
    }

    pub(in crate::stores) async fn execute(
        &self,
        client: &HttpClient,
        request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let actual = || self.actual.lock().unwrap_or_else(PoisonError::into_inner);
        let mut region = actual().clone();
        let first = match region == self.configured {
            true => request.clone(),
            false => self.for_region(request.clone(), &region).await?,
        };
        let mut response = client.execute(first).await?;

        if let Some(named) = named_region(&response).filter(|named| *named != region) {
            actual().clone_from(&named);
            region = named;
            let again = self.for_region(request.clone(), &region).await?;
            response = client.execute(again).await?;
        }

        // The answer to HEAD has no body, so only a GET shows the cause, such as an expired token.
        let is_refused =
            [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN].contains(&response.status());
        if request.method() == Method::HEAD && is_refused {
            let mut get = request;
            *get.method_mut() = Method::GET;
            get.headers_mut()
                .insert(RANGE, HeaderValue::from_static("bytes=0-0"));
            let explained = client.execute(self.for_region(get, &region).await?).await?;
            if explained.status() == response.status() {
                return Ok(explained);
            }
        }
        Ok(response)
    }

    async fn for_region(
        &self,
        mut request: HttpRequest,
        region: &str,
    ) -> Result<HttpRequest, HttpError> {
        let uri = request.uri().to_string();
        let host = request.uri().host().unwrap_or_default();
        let moved = uri.replacen(host, &host_in(host, &self.configured, region), 1);
        *request.uri_mut() = moved.parse().map_err(unsendable)?;

        let is_signed = request.headers_mut().remove(AUTHORIZATION).is_some();
        let Some(provider) = self.credentials.get().filter(|_| is_signed) else {
            return Ok(request);
        };
        let credential = provider.get_credential().await.map_err(unsendable)?;
        request.headers_mut().remove("x-amz-security-token");
        // The header `UNSIGNED-PAYLOAD` has no digest.
        let digest = request
            .headers()
            .get(DIGEST_HEADER)
            .and_then(|text| hex::decode(text).ok());
        AwsAuthorizer::new(&credential, "s3", region)
            .with_sign_payload(digest.is_some())
            .try_authorize(&mut request, digest.as_deref())
            .map_err(unsendable)?;
        Ok(request)
    }
}

fn unsendable(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::InvalidRequest, error)
}

/// The region in an answer that rejects the request's. It becomes part of a host name, so it must be one label.
fn named_region(response: &HttpResponse) -> Option<String> {
    let status = response.status();
    let region = response.headers().get(REGION_HEADER)?.to_str().ok()?;
    let is_label = !region.is_empty()
        && region
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-');
    (is_label && (status.is_redirection() || status == StatusCode::BAD_REQUEST))
        .then(|| region.to_owned())
}

/// The same endpoint of AWS in another region. Any other host serves all its regions.
fn host_in(host: &str, from: &str, to: &str) -> String {
    let moved = ["amazonaws.com", "amazonaws.com.cn"]
        .iter()
        .find_map(|domain| {
            let service = host.strip_suffix(&format!(".{from}.{domain}"))?;
            Some(format!("{service}.{to}.{domain}"))
        });
    let global = || {
        let bucket = host.strip_suffix("s3.amazonaws.com")?;
        Some(format!("{bucket}s3.{to}.amazonaws.com"))
    };
    moved.or_else(global).unwrap_or_else(|| host.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_region_of_an_aws_host_changes() {
        for (host, expected) in [
            ("s3.us-east-1.amazonaws.com", "s3.eu-west-1.amazonaws.com"),
            (
                "a.us-east-1.s3.dualstack.us-east-1.amazonaws.com",
                "a.us-east-1.s3.dualstack.eu-west-1.amazonaws.com",
            ),
            ("a.s3.amazonaws.com", "a.s3.eu-west-1.amazonaws.com"),
            ("minio.us-east-1.example.com", "minio.us-east-1.example.com"),
        ] {
            assert_eq!(host_in(host, "us-east-1", "eu-west-1"), expected);
        }
    }
}
