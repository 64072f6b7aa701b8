//! An OpenID Connect provider, and the cache of its signing keys.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::Jwk;
use serde::Deserialize;
use serde_json::Value;
use tidegate_change::{Clock, Code, Error, Result};
use tidegate_engine::access::Principal;
use tidegate_engine::monitoring::metrics;
use tidegate_engine::runtime::pause;
use tidegate_engine::stores::http_client_builder;
use tidegate_rpc::status::causes_of;

use super::jwt::{self, rejected};
use crate::config::{Oidc, provider_url};

/// Bounds how long a withdrawn key stays valid.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Tokens with unknown key ids cause at most one fetch in this time.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(3);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Provider {
    config: Oidc,
    http: reqwest::Client,
    clock: Arc<dyn Clock>,
    keys: RwLock<Arc<[SigningKey]>>,
    /// When the last fetch ended. Locked during a fetch.
    fetched_ns: tokio::sync::Mutex<Option<u64>>,
}

#[derive(Debug)]
struct SigningKey {
    id: Option<String>,
    key: DecodingKey,
}

impl Provider {
    pub(super) fn new(config: Oidc, clock: Arc<dyn Clock>) -> Result<Self> {
        let invalid =
            |e| Error::new(Code::InvalidArgument, "auth.oidc: invalid TLS settings").with_source(e);
        let mut http = http_client_builder().timeout(FETCH_TIMEOUT);
        if let Some(path) = &config.ca {
            let pem = std::fs::read(path).map_err(|e| Error::io("auth.oidc.ca", e))?;
            http =
                http.tls_certs_merge(reqwest::Certificate::from_pem_bundle(&pem).map_err(invalid)?);
        }
        let http = http.build().map_err(invalid)?;
        Ok(Self {
            config,
            http,
            clock,
            keys: RwLock::default(),
            fetched_ns: tokio::sync::Mutex::default(),
        })
    }

    pub(super) async fn authenticate(&self, token: &str) -> Result<Principal> {
        // The parser's error is dropped because it may quote the token.
        let header =
            jsonwebtoken::decode_header(token).map_err(|_| rejected("expected a signed JWT"))?;
        if header.crit.is_some() {
            return Err(rejected("unsupported crit header"));
        }
        let matches = |key: &SigningKey| header.kid.is_none() || key.id == header.kid;
        if !self.keys().iter().any(matches) {
            self.refresh().await;
        }
        let keys = self.keys();
        if keys.is_empty() {
            return Err(unavailable().with_hint("the node's log has the cause"));
        }
        let mut candidates = keys.iter().filter(|key| matches(key));
        let claims = candidates.find_map(|key| jwt::verified_claims(token, header.alg, &key.key));
        let claims =
            claims.ok_or_else(|| rejected("the signature matches none of the issuer's keys"))?;
        jwt::principal_of(&claims, &self.config, self.clock.now_ms())
    }

    /// Refreshes the keys until the task is aborted.
    pub(super) async fn watch(self: Arc<Self>) -> Result<()> {
        loop {
            self.refresh().await;
            pause(REFRESH_INTERVAL).await;
        }
    }

    fn keys(&self) -> Arc<[SigningKey]> {
        Arc::clone(&self.keys.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The cached keys stay in use while the provider is down.
    async fn refresh(&self) {
        let mut fetched_ns = self.fetched_ns.lock().await;
        let age = fetched_ns.map(|then| Duration::from_nanos(self.clock.monotonic_ns() - then));
        if age.is_some_and(|age| age < REFRESH_INTERVAL_MIN) {
            return;
        }
        // Also set before the fetch, which a client can cancel by disconnecting.
        *fetched_ns = Some(self.clock.monotonic_ns());
        let fetched = self.fetch_keys().await;
        *fetched_ns = Some(self.clock.monotonic_ns());
        metrics().set_reload_failed("auth.oidc", fetched.is_err());
        match fetched {
            Ok(keys) => *self.keys.write().unwrap_or_else(PoisonError::into_inner) = keys,
            Err(error) => tracing::warn!(causes = ?causes_of(&error), "{error}"),
        }
    }

    async fn fetch_keys(&self) -> Result<Arc<[SigningKey]>> {
        let url = match &self.config.jwks_url {
            Some(url) => url.clone(),
            None => self.discover().await?,
        };
        let document = self.fetch(&url).await?;
        let keys = document["keys"]
            .as_array()
            .ok_or_else(|| unavailable().with_source("expected a JWK set"))?;
        // A key set may also hold encryption keys, and key types that are not supported.
        let signing = keys
            .iter()
            .filter(|key| key["use"] != "enc")
            .filter_map(|key| {
                let jwk = Jwk::deserialize(key).ok()?;
                Some(SigningKey {
                    key: DecodingKey::from_jwk(&jwk).ok()?,
                    id: jwk.common.key_id,
                })
            });
        Ok(signing.collect())
    }

    async fn discover(&self) -> Result<String> {
        let issuer = self
            .config
            .issuer
            .as_deref()
            .unwrap_or_default()
            .trim_end_matches('/');
        let document = self
            .fetch(&format!("{issuer}/.well-known/openid-configuration"))
            .await?;
        let url = document["jwks_uri"].as_str().map(str::to_owned);
        url.ok_or_else(|| unavailable().with_source("the discovery document has no jwks_uri"))
    }

    async fn fetch(&self, url: &str) -> Result<Value> {
        let failed = |e: reqwest::Error| unavailable().with_source(e.without_url());
        let response = self
            .http
            .get(provider_url(url)?)
            .send()
            .await
            .map_err(failed)?;
        let mut response = response.error_for_status().map_err(failed)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > DOCUMENT_BYTES_MAX {
                return Err(unavailable().with_source("the response exceeds 1 MiB"));
            }
        }
        serde_json::from_slice(&body).map_err(|e| unavailable().with_source(e))
    }
}

fn unavailable() -> Error {
    Error::new(
        Code::Unavailable,
        "failed to fetch the OIDC provider's signing keys",
    )
}
