//! Caches temporary credentials, and renews them before they expire.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use chrono::DateTime;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use object_store::CredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use serde::Deserialize;
use tidegate_change::clock::{Clock, SystemClock};

use crate::runtime::within;
use crate::stores::LOG_TARGET;
use crate::stores::credentials::failure;

/// A request is signed once and then retried, so its credentials must outlast the retries.
const MARGIN_MS: i64 = 300_000;

/// How long a request waits for a renewal while the old credentials are valid.
const PATIENCE: Duration = Duration::from_secs(1);

/// The JSON document of a credential process or a container's endpoint, or the reason why there is none.
pub(super) type Fetch = BoxFuture<'static, Result<Vec<u8>, String>>;
type Attempt = Shared<BoxFuture<'static, Result<Issued, String>>>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    version: Option<u32>,
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "Token")]
    session_token: Option<String>,
    expiration: Option<String>,
}

#[derive(Clone)]
struct Issued {
    credential: Arc<AwsCredential>,
    expires_ms: i64,
}

/// Errors never quote the document, because it holds secrets.
fn parse(json: &[u8], now_ms: i64) -> Result<Issued, String> {
    let Ok(document) = serde_json::from_slice::<Document>(json) else {
        return Err("expected a JSON object with AccessKeyId and SecretAccessKey".to_owned());
    };
    if let Some(version) = document.version.filter(|version| *version != 1) {
        return Err(format!("expected Version 1, found {version}"));
    }
    let expires_ms = match document
        .expiration
        .as_deref()
        .map(DateTime::parse_from_rfc3339)
    {
        None => i64::MAX,
        Some(Ok(time)) if time.timestamp_millis() > now_ms => time.timestamp_millis(),
        Some(Ok(time)) => return Err(format!("the credentials expired at {time}")),
        Some(Err(_)) => return Err("expected an RFC 3339 time in Expiration".to_owned()),
    };
    let credential = Arc::new(AwsCredential {
        key_id: document.access_key_id,
        secret_key: document.secret_access_key,
        token: document.session_token.filter(|token| !token.is_empty()),
    });
    Ok(Issued {
        credential,
        expires_ms,
    })
}

/// When to ask again. Within the margin, that is after half of the remaining time, because a source may return its
/// own cached credentials until shortly before they expire.
fn renewal_ms(now_ms: i64, expires_ms: i64) -> i64 {
    (expires_ms - MARGIN_MS).max(now_ms.midpoint(expires_ms))
}

#[derive(Default)]
struct State {
    current: Option<Issued>,
    renewal_ms: i64,
    /// A caller that gives up leaves the attempt to the next one.
    attempt: Option<Attempt>,
}

struct Renewing<F> {
    fetch: F,
    state: Mutex<State>,
}

/// A provider that calls `fetch` whenever it needs new credentials.
pub(super) fn renewing(fetch: impl Fn() -> Fetch + Send + Sync + 'static) -> AwsCredentialProvider {
    let state = Mutex::default();
    Arc::new(Renewing { fetch, state })
}

impl<F> fmt::Debug for Renewing<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewing").finish_non_exhaustive()
    }
}

#[async_trait]
impl<F: Fn() -> Fetch + Send + Sync> CredentialProvider for Renewing<F> {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let lock = || self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let attempt = {
            let mut state = lock();
            if let Some(current) = &state.current
                && SystemClock.now_ms() < state.renewal_ms
            {
                return Ok(Arc::clone(&current.credential));
            }
            let start = || {
                let parsed = (self.fetch)().map(|json| parse(&json?, SystemClock.now_ms()));
                parsed.boxed().shared()
            };
            state.attempt.get_or_insert_with(start).clone()
        };
        let valid = || {
            lock()
                .current
                .clone()
                .filter(|old| old.expires_ms > SystemClock.now_ms())
        };
        let outcome = match (within(PATIENCE, attempt.clone()).await, valid()) {
            (Some(outcome), _) => outcome,
            (None, None) => attempt.clone().await,
            (None, Some(old)) => {
                lock().renewal_ms = renewal_ms(SystemClock.now_ms(), old.expires_ms);
                return Ok(old.credential);
            }
        };

        let (mut state, now_ms) = (lock(), SystemClock.now_ms());
        state.attempt.take_if(|running| running.ptr_eq(&attempt));
        let still_valid = state.current.take().filter(|old| old.expires_ms > now_ms);
        let issued = match (outcome, still_valid) {
            (Ok(issued), _) => issued,
            (Err(cause), Some(old)) => {
                tracing::warn!(target: LOG_TARGET, "failed to renew AWS credentials, which are still valid: {cause}");
                old
            }
            (Err(cause), None) => return Err(failure(cause)),
        };
        state.renewal_ms = renewal_ms(now_ms, issued.expires_ms);
        Ok(Arc::clone(&state.current.insert(issued).credential))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_renewed_five_minutes_early_or_after_half_of_their_time() {
        assert_eq!(renewal_ms(0, 3_600_000), 3_300_000);
        assert_eq!(renewal_ms(3_300_000, 3_600_000), 3_450_000);
        assert!(renewal_ms(0, i64::MAX) > i64::MAX / 2);
    }

    #[test]
    fn an_invalid_document_is_described_without_its_content() {
        let keys = r#""AccessKeyId": "id", "SecretAccessKey": "planted""#;
        for (json, expected) in [
            (r#"{"Version": "planted"}"#.to_owned(), "a JSON object"),
            (format!(r#"{{{keys}, "Version": 2}}"#), "found 2"),
            (
                format!(r#"{{{keys}, "Expiration": "planted"}}"#),
                "RFC 3339",
            ),
            (
                format!(r#"{{{keys}, "Expiration": "1970-01-01T01:00:00+01:00"}}"#),
                "expired at",
            ),
        ] {
            let error = parse(json.as_bytes(), 1).err().unwrap();
            assert!(
                error.contains(expected) && !error.contains("planted"),
                "{error}"
            );
        }
    }
}
