//! Calls to a catalog's JSON API, with retries while it throttles, and with a bearer token.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use object_store::client::{HttpClient, HttpRequest};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tidegate_change::{Code, Error, Result};

/// The pauses between the tries of a throttled call. A command waits for them, and a later publication tries again.
const PAUSES_MS: [u64; 4] = [200, 500, 1_000, 2_000];
/// The longest pause that `Retry-After` may ask for.
const PAUSE_SECONDS_MAX: u64 = 5;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Reads a secret each time it is needed, so that it can be rotated.
pub type Secret = Arc<dyn Fn() -> Result<String> + Send + Sync>;

/// How a client authenticates.
#[derive(Clone)]
pub enum Login {
    /// Not at all.
    Anonymous,
    /// With a bearer token.
    Token(Secret),
    /// With OAuth client credentials.
    Client {
        /// The token endpoint.
        url: String,
        /// The client's id.
        id: String,
        /// Its secret.
        secret: Secret,
        /// The scope to request.
        scope: String,
    },
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

/// A response. Its body is NULL unless it is JSON: some successes have none, and a proxy's errors are text.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) body: Value,
}

impl Reply {
    pub(super) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The kind of error, in the words of Glue, Unity Catalog, Iceberg or OAuth.
    pub(super) fn kind(&self) -> &str {
        let kind = self.text(&["/__type", "/error_code", "/error/type", "/error"]);
        kind.rsplit('#').next().unwrap_or(kind)
    }

    pub(super) fn message(&self) -> &str {
        self.text(&[
            "/Message",
            "/message",
            "/error/message",
            "/error_description",
        ])
    }

    fn text(&self, pointers: &[&str]) -> &str {
        let mut texts = pointers
            .iter()
            .filter_map(|at| self.body.pointer(at)?.as_str());
        texts.next().unwrap_or_default()
    }

    fn is_throttled(&self) -> bool {
        matches!(self.status, 429 | 503) || self.kind() == "ThrottlingException"
    }

    pub(super) fn error(&self, action: &str) -> Error {
        let code = match self.status {
            401 | 403 | 419 => Code::PermissionDenied,
            404 => Code::NotFound,
            409 => Code::CommitConflict,
            400..500 if !self.is_throttled() => Code::InvalidArgument,
            _ => Code::Unavailable,
        };
        self.error_with(code, action)
    }

    pub(super) fn error_with(&self, code: Code, action: &str) -> Error {
        let (status, kind, message) = (self.status, self.kind(), self.message());
        let message = if message.is_empty() {
            "no message"
        } else {
            message
        };
        Error::new(
            code,
            format!("{action} failed: HTTP {status} {kind}: {message}"),
        )
    }

    /// The body of a success.
    pub(super) fn require(self, action: &str) -> Result<Value> {
        match self.is_success() {
            true => Ok(self.body),
            false => Err(self.error(action)),
        }
    }
}

/// Text as a segment of a path, or as a parameter.
pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

pub(super) fn request(
    method: &str,
    url: &str,
    body: String,
    headers: &[(&'static str, &str)],
) -> Result<HttpRequest> {
    let build = || {
        let mut request = HttpRequest::new(body.into());
        *request.method_mut() = method.parse().ok()?;
        *request.uri_mut() = url.parse().ok()?;
        // Signing panics without these.
        request.uri().scheme().zip(request.uri().host())?;
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().ok()?);
        }
        Some(request)
    };
    build().ok_or_else(|| Error::new(Code::InvalidArgument, "invalid endpoint or token"))
}

/// Sends a request, again while it is throttled.
#[expect(
    clippy::disallowed_methods,
    reason = "a server's throttling uses real time"
)]
pub(super) async fn send(client: &HttpClient, request: HttpRequest) -> Result<Reply> {
    let (uri, mut pauses) = (
        request.uri(),
        PAUSES_MS.into_iter().map(Duration::from_millis),
    );
    let port = uri
        .port()
        .map(|port| format!(":{port}"))
        .unwrap_or_default();
    let server = format!(
        "{}://{}{port}",
        uri.scheme_str().unwrap_or_default(),
        uri.host().unwrap_or_default()
    );
    let unreachable =
        |e| Error::new(Code::Unavailable, format!("no response from {server}")).with_source(e);
    loop {
        let response = client.execute(request.clone()).await.map_err(unreachable)?;
        let seconds = response
            .headers()
            .get("retry-after")
            .and_then(|text| text.to_str().ok()?.parse::<u64>().ok());
        let status = response.status().as_u16();
        let bytes = response.into_body().bytes().await.map_err(unreachable)?;
        let reply = Reply {
            status,
            body: serde_json::from_slice(&bytes).unwrap_or_default(),
        };
        let Some(pause) = pauses.next().filter(|_| reply.is_throttled()) else {
            return Ok(reply);
        };
        tokio::time::sleep(pause.max(Duration::from_secs(
            seconds.unwrap_or(0).min(PAUSE_SECONDS_MAX),
        )))
        .await;
    }
}

/// A server with bearer authentication.
pub struct Api {
    client: HttpClient,
    url: String,
    login: Login,
    /// Whether an entry may be deleted and created again, if the server cannot update it.
    may_recreate: bool,
    /// The last OAuth token. It is used until the server rejects it.
    issued: Mutex<Option<String>>,
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

impl Api {
    /// A client of the server at a URL.
    #[must_use]
    pub fn new(client: HttpClient, url: &str, login: Login, may_recreate: bool) -> Self {
        let url = url.trim_end_matches('/').to_owned();
        Self {
            client,
            url,
            login,
            may_recreate,
            issued: Mutex::default(),
        }
    }

    /// Fails unless an entry that the server has refused to update may be deleted and created again.
    pub(super) fn check_recreate(&self, refusal: &Reply, section: &str) -> Result<()> {
        match self.may_recreate {
            true => Ok(()),
            false => Err(refusal.error_with(Code::Unsupported, "updating it").with_hint(format!(
                "set catalogs.{section}.recreate to delete the entry and create it again, which loses its grants"
            ))),
        }
    }

    pub(super) async fn call(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Reply> {
        let (url, body) = (
            format!("{}/{path}", self.url),
            body.map(Value::to_string).unwrap_or_default(),
        );
        let mut cached = self
            .issued
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        loop {
            let may_have_expired = cached.is_some();
            let token = match cached.take() {
                None => self.token().await?,
                cached => cached,
            };
            let bearer = token.map(|token| format!("Bearer {token}"));
            let mut headers = vec![("content-type", "application/json")];
            headers.extend(bearer.as_deref().map(|bearer| ("authorization", bearer)));
            let reply = send(&self.client, request(method, &url, body.clone(), &headers)?).await?;
            if !may_have_expired || !matches!(reply.status, 401 | 403 | 419) {
                return Ok(reply);
            }
        }
    }

    async fn token(&self) -> Result<Option<String>> {
        let (url, id, secret, scope) = match &self.login {
            Login::Anonymous => return Ok(None),
            Login::Token(secret) => return secret().map(Some),
            Login::Client {
                url,
                id,
                secret,
                scope,
            } => (url, encoded(id), encoded(&secret()?), encoded(scope)),
        };
        let form = format!(
            "grant_type=client_credentials&client_id={id}&client_secret={secret}&scope={scope}"
        );
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let reply = send(&self.client, request("POST", url, form, &headers)?).await?;
        let token = reply.require("requesting an OAuth token")?["access_token"]
            .as_str()
            .map(str::to_owned);
        let token = token.ok_or_else(|| {
            Error::new(
                Code::PermissionDenied,
                "the OAuth response has no access_token",
            )
        })?;
        *self.issued.lock().unwrap_or_else(PoisonError::into_inner) = Some(token.clone());
        Ok(Some(token))
    }
}
