//! Bounds and explains the wait for credentials that come from a server or a program.
//!
//! `object_store` fetches credentials under a lock, and each waiting request repeats a failed fetch with all its retries.
//! Sixteen concurrent requests would therefore fail after sixteen timeouts. Here they share one attempt and its error.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::{BackoffConfig, CredentialProvider, RetryConfig};
use tidegate_change::{Code, Error};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::LOG_TARGET;
use crate::runtime::within;

/// A longer wait is logged.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A short retry timeout must not cut off a first attempt that would succeed.
const DEADLINE_MIN: Duration = Duration::from_secs(5);
/// How long requests get the error of the last attempt, such as those that clean up after a failed one.
const FAILURE_LIFETIME: Duration = Duration::from_secs(2);

pub(super) type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// Where credentials are expected to come from.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    /// Such as "AWS credentials from the instance metadata service".
    pub(super) description: String,
    pub(super) hint: &'static str,
}

/// The retries of one of `requests` consecutive requests for credentials. They end before the deadline, so that the
/// error names the last answer instead of a timeout.
pub(super) fn retries(retry_timeout: Duration, requests: u32) -> RetryConfig {
    let defaults = BackoffConfig::default();
    RetryConfig {
        retry_timeout: retry_timeout.mul_f64(0.75) / requests,
        max_retries: usize::MAX,
        backoff: BackoffConfig {
            max_backoff: (retry_timeout / 30).max(defaults.init_backoff * 2),
            ..defaults
        },
    }
}

/// The same credentials, or an error that names their origin within the retry timeout.
pub(super) fn bounded<T: Send + Sync + 'static>(
    inner: Provider<T>,
    origin: Origin,
    retry_timeout: Duration,
) -> Provider<T> {
    Arc::new(Bounded {
        inner,
        origin,
        deadline: retry_timeout.mul_f64(0.95).max(DEADLINE_MIN),
        last_failure: Mutex::default(),
    })
}

/// A provider's failure, without a cause that a caller could take for a missing object.
pub(super) fn failure(cause: impl Into<String>) -> object_store::Error {
    object_store::Error::Generic {
        store: "credentials",
        source: cause.into().into(),
    }
}

struct Bounded<T> {
    inner: Provider<T>,
    origin: Origin,
    deadline: Duration,
    /// Locked during an attempt.
    last_failure: Mutex<Option<(Instant, String)>>,
}

impl<T> fmt::Debug for Bounded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.origin.fmt(f)
    }
}

impl<T> Bounded<T> {
    async fn attempt(&self) -> Result<Arc<T>, String> {
        let mut fetch = pin!(self.inner.get_credential());
        let mut outcome = within(SILENCE_MAX, &mut fetch).await;
        if outcome.is_none() {
            tracing::warn!(target: LOG_TARGET, "waiting for {}", self.origin.description);
            outcome = within(self.deadline - SILENCE_MAX, fetch).await;
        }
        match outcome {
            Some(Ok(credential)) => Ok(credential),
            Some(Err(object_store::Error::Generic { source, .. })) => Err(source.to_string()),
            Some(Err(error)) => Err(error.to_string()),
            None => Err(format!("no answer within {:.0?}", self.deadline)),
        }
    }

    fn error(&self, cause: &str) -> object_store::Error {
        let message = format!("failed to get {}", self.origin.description);
        let error = Error::new(Code::Io, message)
            .with_hint(self.origin.hint)
            .with_source(cause);
        object_store::Error::Generic {
            store: "credentials",
            source: Box::new(error),
        }
    }
}

#[async_trait]
impl<T: Send + Sync> CredentialProvider for Bounded<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let mut last_failure = self.last_failure.lock().await;
        if let Some((time, cause)) = &*last_failure
            && time.elapsed() < FAILURE_LIFETIME
        {
            return Err(self.error(cause));
        }
        self.attempt().await.map_err(|cause| {
            let error = self.error(&cause);
            *last_failure = Some((Instant::now(), cause));
            error
        })
    }
}
