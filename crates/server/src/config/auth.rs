//! The `auth` and `http` sections.

use std::net::SocketAddr;
use std::path::PathBuf;

use reqwest::Url;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};
use tidegate_engine::access::Role;
use tidegate_engine::config::is_loopback_host;

use super::{Config, invalid};

/// Authentication. Without it, a node listens only on loopback, and admits only its own user and root.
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
    /// Whether it grants any role.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.has_credentials() || !self.anonymous_roles.is_empty()
    }

    fn has_credentials(&self) -> bool {
        self.tokens_file.is_some() || self.oidc.issuer.is_some() || !self.certificates.is_empty()
    }
}

/// How a node decides what a client may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessMode {
    /// The node's own user and root are admins. The other users of the machine have only the anonymous roles.
    OwnUser,
    /// Every client is an admin, as `insecure_dev` asks.
    Unchecked,
    /// Clients have the roles that the `auth` section grants.
    Granted,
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
    /// Maps values of `roles_claim` to roles. Required with an issuer. Other values grant nothing.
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
    /// `anonymous_roles: [monitor]` alone lets Prometheus scrape a loopback node without locking out the node's user.
    /// Any other role is a limit for every client, because a proxy in front of the node may run as the same user.
    pub(crate) fn access_mode(&self) -> AccessMode {
        let auth = &self.auth;
        if self.insecure_dev && !auth.is_enabled() {
            return AccessMode::Unchecked;
        }
        let grants_tables = auth.has_credentials()
            || auth
                .anonymous_roles
                .iter()
                .any(|role| *role != Role::Monitor);
        let expects_others =
            self.exposed_listeners().next().is_some() || self.tls.client_ca.is_some();
        match grants_tables || expects_others {
            true => AccessMode::Granted,
            false => AccessMode::OwnUser,
        }
    }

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
        if oidc.issuer.is_some() && oidc.groups.is_empty() {
            let why =
                "is required, because the claim may also hold the roles of other applications";
            let groups = ["admin", "operator", "monitor", "writer", "reader"]
                .map(|role| format!("{{name: {role}, roles: [{role}]}}"));
            return Err(invalid("auth.oidc.groups", why).with_hint(format!(
                "map each value of the claim to its roles; if the values are Tidegate's own roles, add \
                 `groups: [{}]` under auth.oidc, and an entry for each role that has a table pattern",
                groups.join(", ")
            )));
        }
        if !auth.certificates.is_empty() && self.tls.client_ca.is_none() {
            return Err(invalid("auth.certificates", "requires tls.client_ca"));
        }
        if self.access_mode() != AccessMode::Granted {
            return Ok(());
        }
        if !auth.is_enabled() {
            return Err(self.missing_auth());
        }
        if self.is_clustered() && !self.is_encrypted() {
            let why =
                "requires TLS in a cluster, because nodes authenticate each other by certificate";
            return Err(
                invalid("auth", why).with_hint("set tls.certificate, tls.key and tls.peer_ca")
            );
        }
        Ok(())
    }

    /// The error for a node that expects other clients than its own user, but grants them no role.
    fn missing_auth(&self) -> Error {
        let why = match self.exposed_listeners().next() {
            Some((name, address)) => {
                format!("is required, because other machines can reach {name} {address}")
            }
            None => "is required with tls.client_ca".to_owned(),
        };
        let (grant, clients) = match self.tls.requires_client_certificate() {
            true => (
                "add `auth: {certificates: [{name: NAME, roles: [admin]}]}` with the subject alternative name of each client",
                "every holder of a certificate",
            ),
            false => (
                "run `tidegate token create admin --role admin --file tokens.yaml`, and add `auth: {tokens_file: tokens.yaml}`",
                "everyone who can connect",
            ),
        };
        invalid("auth", &why).with_hint(format!(
            "{grant}; or, to make {clients} an admin, add `auth: {{anonymous_roles: [admin]}}`"
        ))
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

#[cfg(test)]
mod tests {
    use tidegate_change::{Code, yaml};

    use super::*;

    const EXPOSED: &str = "listen: '0.0.0.0:7420', tls: {certificate: a, key: b}";
    const CERTIFIED: &str = "tls: {certificate: a, key: b, client_ca: c}";

    fn mode(settings: &str) -> Result<AccessMode> {
        let text = format!("{{{settings}}}");
        let config: Config = yaml::read("settings", Code::InvalidArgument, &text).unwrap();
        config.validate().map(|()| config.access_mode())
    }

    #[test]
    fn only_insecure_dev_admits_everyone_without_a_grant() {
        let monitor = "auth: {anonymous_roles: [monitor]}";
        let cluster = "lake: l, cluster: {peers: ['http://127.0.0.1:7420']}";
        for (settings, expected) in [
            ("", AccessMode::OwnUser),
            (monitor, AccessMode::OwnUser),
            (&format!("{cluster}, {monitor}"), AccessMode::OwnUser),
            (&format!("{EXPOSED}, {monitor}"), AccessMode::Granted),
            ("auth: {anonymous_roles: [reader]}", AccessMode::Granted),
            ("insecure_dev: true", AccessMode::Unchecked),
            (
                "insecure_dev: true, auth: {tokens_file: t}",
                AccessMode::Granted,
            ),
        ] {
            assert_eq!(mode(settings).unwrap(), expected, "{settings}");
        }
    }

    #[test]
    fn each_line_that_a_refusal_suggests_is_valid() {
        for settings in [EXPOSED, CERTIFIED] {
            let error = mode(settings).unwrap_err();
            let quoted = error.hint().unwrap().split('`');
            let lines: Vec<_> = quoted.filter(|text| text.starts_with("auth:")).collect();
            assert_eq!(lines.len(), 2, "{error}");
            for line in lines {
                let found = mode(&format!("{settings}, {line}")).unwrap();
                assert_eq!(found, AccessMode::Granted);
            }
        }
    }
}
