//! The `auth` and `http` sections.

use std::net::SocketAddr;
use std::path::PathBuf;

use reqwest::Url;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_engine::access::Role;
use tidegate_engine::config::is_loopback_host;

use super::{Config, invalid};

/// Authentication. It is off, and every client is an admin, until one method is configured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Auth {
    /// File of hashed tokens, as written by `tidegate token create`.
    pub tokens_file: Option<PathBuf>,
    /// JWTs from an OpenID Connect provider.
    pub oidc: Oidc,
    /// Roles of client certificates, by DNS or URI subject alternative name.
    pub certificates: Vec<RoleBinding>,
    /// Roles of clients that present no credentials.
    #[schemars(with = "Vec<String>")]
    pub anonymous_roles: Vec<Role>,
    /// File for the audit log. Defaults to stderr.
    pub audit_log: Option<PathBuf>,
}

impl Auth {
    /// Whether clients are authenticated and their roles enforced.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.tokens_file.is_some()
            || self.oidc.issuer.is_some()
            || !self.certificates.is_empty()
            || !self.anonymous_roles.is_empty()
    }
}

/// An OpenID Connect provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Oidc {
    /// Accept JWTs from this OIDC provider. It is the required `iss` claim.
    pub issuer: Option<String>,
    /// The required `aud` claim, or `client_id` in a token without one.
    pub audience: Option<String>,
    /// URL of the signing keys. By default it is discovered from the issuer.
    pub jwks_url: Option<String>,
    /// CA certificate (PEM) of the provider, in addition to the system's.
    pub ca: Option<PathBuf>,
    /// The claim that holds roles or groups; dots select nested claims.
    pub roles_claim: String,
    /// Maps values of `roles_claim` to roles. If empty, the values are themselves roles.
    pub groups: Vec<RoleBinding>,
}

impl Default for Oidc {
    fn default() -> Self {
        Self {
            issuer: None,
            audience: None,
            jwks_url: None,
            ca: None,
            roles_claim: "roles".to_owned(),
            groups: Vec::new(),
        }
    }
}

/// The roles of a certificate or a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleBinding {
    /// The name, matched exactly.
    pub name: String,
    /// Its roles.
    #[schemars(with = "Vec<String>")]
    pub roles: Vec<Role>,
}

/// The HTTP listener for metrics, health checks and the console.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Http {
    /// Address for the console, metrics and health checks. The flag is `--http`. Off by default.
    pub listen: Option<SocketAddr>,
}

impl Config {
    /// Settings that are valid but dangerous.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let authenticates =
            self.auth.is_enabled() && !self.auth.anonymous_roles.contains(&Role::Admin);
        let problem = if !authenticates && !self.tls.requires_client_certificate() {
            "has no authentication: anyone who can connect has full access to every table. \
             Set auth.tokens_file (see `tidegate token create --help`)"
        } else if !self.is_encrypted() {
            "has no TLS: tokens and rows are sent in plain text. Set tls.certificate and tls.key"
        } else {
            return Vec::new();
        };
        self.exposed_listeners()
            .map(|(name, address)| format!("{name} {address} {problem}"))
            .collect()
    }

    /// The listeners that other machines can reach, with the names of their settings.
    pub(super) fn exposed_listeners(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let http = self.http.listen.map(|address| ("http.listen", address));
        let listeners = std::iter::once(("listen", self.listen)).chain(http);
        listeners.filter(|(_, address)| !address.ip().is_loopback())
    }

    pub(super) fn check_auth(&self) -> Result<()> {
        let (auth, oidc) = (&self.auth, &self.auth.oidc);
        if *oidc != Oidc::default() && (oidc.issuer.is_none() || oidc.audience.is_none()) {
            return Err(invalid("auth.oidc", "requires both issuer and audience"));
        }
        if let Some(url) = oidc.jwks_url.as_ref().or(oidc.issuer.as_ref()) {
            provider_url(url)?;
        }
        if !auth.certificates.is_empty() && self.tls.client_ca.is_none() {
            return Err(invalid("auth.certificates", "requires tls.client_ca"));
        }
        if auth.is_enabled() && self.is_clustered() && !self.is_encrypted() {
            let why =
                "requires TLS in a cluster, because nodes authenticate each other by certificate";
            return Err(
                invalid("auth", why).with_hint("set tls.certificate, tls.key and tls.peer_ca")
            );
        }
        Ok(())
    }
}

/// Parses a URL that signing keys may be fetched from.
pub(crate) fn provider_url(text: &str) -> Result<Url> {
    let is_safe = |url: &Url| {
        let is_local = url.scheme() == "http" && url.host_str().is_some_and(is_loopback_host);
        (url.scheme() == "https" || is_local) && url.password().is_none()
    };
    let url = Url::parse(text).ok().filter(is_safe);
    url.ok_or_else(|| {
        invalid(
            "auth.oidc",
            "expected an https:// URL without credentials (http:// only on loopback)",
        )
    })
}
