//! Posts a message. No error contains the URL.

use std::time::Duration;

use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use serde_json::Value;
use tidegate_change::{Code, Error, Result, SecretPlace};
use tidegate_engine::stores::http_client_builder;
use url::Url;

const TIMEOUT: Duration = Duration::from_secs(5);
/// A wrong `Retry-After` must not silence the alerts for long.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(15 * 60);

/// Why a message was not delivered.
#[derive(Debug)]
pub(super) struct Undelivered {
    pub(super) error: Error,
    /// The shortest wait before another attempt; none if only a change of the configuration is likely to help.
    pub(super) retry_after: Option<Duration>,
}

impl From<Error> for Undelivered {
    fn from(error: Error) -> Self {
        Self {
            error,
            retry_after: None,
        }
    }
}

/// Reads the URL. That is done for each message, so that a file can be rotated.
pub(super) fn read_url(secret: &SecretPlace) -> Result<Url> {
    let url = Url::parse(&secret.read()?).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or_else(|| {
            Error::new(
                Code::InvalidArgument,
                format!("secret {secret}: expected an http or https URL"),
            )
        })
}

/// Its errors are `IO`, because a client would repeat a test alert after `UNAVAILABLE`.
pub(super) async fn post(secret: &SecretPlace, body: &Value) -> Result<(), Undelivered> {
    let failed = |error: reqwest::Error| Undelivered {
        error: Error::new(Code::Io, "failed to post to the webhook")
            .with_source(error.without_url()),
        retry_after: Some(Duration::ZERO),
    };
    let client = http_client_builder()
        .timeout(TIMEOUT)
        .build()
        .map_err(failed)?;
    let request = client
        .post(read_url(secret)?)
        .header(CONTENT_TYPE, "application/json")
        .body(body.to_string());
    let response = request.send().await.map_err(failed)?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    Err(Undelivered {
        error: Error::new(Code::Io, format!("the webhook returned {status}"))
            .with_hint("check `notify.url` and `notify.format`"),
        retry_after: retry_after(status, response.headers()),
    })
}

fn retry_after(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    let is_transient = status.is_server_error()
        || matches!(
            status,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS
        );
    let seconds = headers
        .get(RETRY_AFTER)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    is_transient.then(|| Duration::from_secs(seconds.unwrap_or(0)).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transient_status_has_a_wait() {
        for (status, header, seconds) in [
            (429, "30", Some(30)),
            (503, "soon", Some(0)),
            (429, "99999", Some(900)),
            (404, "30", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, header.parse().unwrap())]);
            let wait = retry_after(StatusCode::from_u16(status).unwrap(), &headers);
            assert_eq!(wait, seconds.map(Duration::from_secs));
        }
    }
}
