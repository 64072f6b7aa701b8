//! Fetches credentials from `AWS_CONTAINER_CREDENTIALS_FULL_URI` with a token in a variable, as CloudShell provides them.

use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt;
use object_store::aws::AwsCredentialProvider;
use object_store::client::{
    HttpClient, HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector,
};
use object_store::{ClientOptions, RetryConfig};
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{StatusCode, Url};
use tidegate_change::{Code, Error, Result};
use tokio::time::Instant;

use super::temporary::renewing;
use crate::runtime::pause;
use crate::stores::tls;

/// The agents of ECS and EKS.
const AGENTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn provider(
    uri: &str,
    token: Option<String>,
    retry: RetryConfig,
) -> Result<AwsCredentialProvider> {
    let invalid = |why| Error::new(Code::InvalidArgument, format!("AWS_CONTAINER_{why}"));
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    let parsed = uri.parse().ok().filter(|_| is_allowed(uri));
    *request.uri_mut() = parsed.ok_or_else(|| {
        invalid("CREDENTIALS_FULL_URI: expected an https URL, or the address of the local host or its agent")
    })?;
    if let Some(token) = token {
        let mut value = HeaderValue::from_str(&token)
            .map_err(|_| invalid("AUTHORIZATION_TOKEN: expected one line of text"))?;
        value.set_sensitive(true);
        request.headers_mut().insert(AUTHORIZATION, value);
    }

    let mut options = ClientOptions::new()
        .with_allow_http(true)
        .with_timeout(REQUEST_TIMEOUT);
    if let Some((key, value)) = tls::client_setting() {
        options = options.with_config(key, value);
    }
    let client = ReqwestConnector::default().connect(&options);
    let client = client.map_err(|e| invalid("CREDENTIALS_FULL_URI: no client").with_source(e))?;
    Ok(renewing(move || {
        fetch(client.clone(), request.clone(), retry.clone()).boxed()
    }))
}

/// AWS's SDKs send the token without TLS only to these hosts.
fn is_allowed(uri: &str) -> bool {
    Url::parse(uri).is_ok_and(|url| {
        let host = url.host_str().unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        url.scheme() == "https"
            || host == "localhost"
            || AGENTS.contains(&host)
            || address.is_ok_and(|address| address.is_loopback())
    })
}

async fn fetch(
    client: HttpClient,
    request: HttpRequest,
    retry: RetryConfig,
) -> Result<Vec<u8>, String> {
    let (started, mut retries) = (Instant::now(), 0);
    loop {
        let (cause, is_transient) = match client.execute(request.clone()).await {
            Ok(response) if response.status().is_success() => {
                match response.into_body().bytes().await {
                    Ok(body) => return Ok(body.into()),
                    Err(error) => (error.to_string(), true),
                }
            }
            Ok(response) => {
                let status = response.status();
                let is_transient =
                    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
                (format!("the endpoint returned {status}"), is_transient)
            }
            Err(error) => (error.to_string(), true),
        };
        if !is_transient || retries >= retry.max_retries || started.elapsed() > retry.retry_timeout
        {
            return Err(cause);
        }
        let backoff = &retry.backoff;
        pause(
            started
                .elapsed()
                .clamp(backoff.init_backoff, backoff.max_backoff),
        )
        .await;
        retries += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_travels_in_plain_text_only_to_the_local_host() {
        for uri in [
            "http://localhost:1338/x",
            "http://[::1]/",
            "https://example.com/",
        ] {
            assert!(is_allowed(uri), "{uri}");
        }
        for uri in [
            "http://example.com/",
            "http://127.0.0.1.example.com/",
            "/relative",
        ] {
            assert!(!is_allowed(uri), "{uri}");
        }
    }
}
