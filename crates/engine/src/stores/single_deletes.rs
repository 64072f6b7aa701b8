//! Deletes blobs with one request each. For Azure, `object_store` sends only batches, which OneLake rejects.

use std::sync::Arc;
use std::time::Duration;

use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector,
};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, Error, Result};
use reqwest::header::CONTENT_LENGTH;
use reqwest::{Method, StatusCode, Url};

use crate::runtime::{pause, within};

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// The time beyond the retry timeout for the last backoff and request.
const LAST_ATTEMPT: Duration = Duration::from_secs(45);
/// The settings that are taken from the store's own client.
const CLIENT_SETTINGS: [ClientConfigKey; 8] = [
    ClientConfigKey::NoSystemCertificates,
    ClientConfigKey::AllowHttp,
    ClientConfigKey::AllowInvalidCertificates,
    ClientConfigKey::ConnectTimeout,
    ClientConfigKey::ProxyCaCertificate,
    ClientConfigKey::ProxyExcludes,
    ClientConfigKey::ProxyUrl,
    ClientConfigKey::Timeout,
];

/// Where requests go, and what signs them.
#[derive(Debug)]
pub(super) struct Container {
    pub(super) url: String,
    pub(super) account: String,
    pub(super) credentials: AzureCredentialProvider,
}

#[derive(Debug)]
pub(super) struct SingleDeletes {
    container: Container,
    client: HttpClient,
    retry_timeout: Duration,
}

impl SingleDeletes {
    pub(super) fn new(
        container: Container,
        setting: impl Fn(ClientConfigKey) -> Option<String>,
        retry_timeout: Duration,
    ) -> Result<Arc<Self>> {
        let settings = CLIENT_SETTINGS
            .into_iter()
            .filter_map(|key| Some((key, setting(key)?)));
        let options = settings.fold(ClientOptions::new(), |options, (key, value)| {
            options.with_config(key, value)
        });
        let client = ReqwestConnector::default().connect(&options)?;
        Ok(Arc::new(Self {
            container,
            client,
            retry_timeout,
        }))
    }

    pub(super) async fn delete(&self, path: Path) -> Result<Path> {
        let outcome = within(self.retry_timeout + LAST_ATTEMPT, self.retry(path)).await;
        outcome.unwrap_or_else(|| Err(failed("DELETE timed out")))
    }

    /// A missing object counts as deleted, because a retry may follow its own success.
    async fn retry(&self, path: Path) -> Result<Path> {
        let mut waited = Duration::ZERO;
        loop {
            let response = self.client.execute(self.request(&path).await?).await;
            let (error, is_transient) = match response.map(|own| own.status()) {
                Ok(status) if status.is_success() || status == StatusCode::NOT_FOUND => {
                    return Ok(path);
                }
                Ok(status) => (
                    rejected(&path, status),
                    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
                ),
                Err(error) => (failed(error), true),
            };
            if !is_transient || waited >= self.retry_timeout {
                return Err(error);
            }
            let backoff = waited.clamp(BACKOFF_MIN, BACKOFF_MAX);
            pause(backoff).await;
            waited += backoff;
        }
    }

    async fn request(&self, path: &Path) -> Result<HttpRequest> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::DELETE;
        let credential = self.container.credentials.get_credential().await?;
        let mut url = Url::parse(&self.container.url).map_err(failed)?;
        url.path_segments_mut()
            .map_err(|()| failed("invalid endpoint"))?
            .extend(path.parts());
        *request.uri_mut() = url.as_str().parse().map_err(failed)?;
        request.headers_mut().insert(CONTENT_LENGTH, 0.into());
        AzureAuthorizer::new(&credential, &self.container.account).try_authorize(&mut request)?;
        Ok(request)
    }
}

fn rejected(path: &Path, status: StatusCode) -> Error {
    let message = format!("DELETE returned {status}");
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::PermissionDenied {
            path: path.to_string(),
            source: message.into(),
        },
        _ => failed(message),
    }
}

fn failed(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic {
        store: "delete",
        source: source.into(),
    }
}
