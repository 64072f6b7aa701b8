//! Turns the credentials of a request into a principal.

use std::sync::Arc;

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue};
use rustix::process::geteuid;
use tidegate_change::{Clock, Code, Error, Result};
use tidegate_engine::access::{LOCAL, Principal};
use tidegate_rpc::peers::Origin;
use tonic::transport::server::UdsConnectInfo;

use super::jwt::rejected;
use super::oidc::Provider;
use super::tokens::TokenFile;
use crate::config::{AccessMode, Auth, Config};
use crate::transport::tls::NodeTls;
use crate::transport::{Tasks, Watched};

/// The principal of other nodes of the cluster.
pub(super) const NODE: &str = "node";
/// The principal of requests without valid credentials.
pub(crate) const ANONYMOUS: &str = "anonymous";

#[derive(Debug)]
pub(super) struct Authenticator {
    config: Auth,
    mode: AccessMode,
    tls: NodeTls,
    requires_certificate: bool,
    tokens: Option<Arc<Watched<TokenFile>>>,
    oidc: Option<Arc<Provider>>,
    clock: Arc<dyn Clock>,
}

impl Authenticator {
    pub(super) fn start(
        config: &Config,
        tls: NodeTls,
        clock: &Arc<dyn Clock>,
        tasks: &mut Tasks,
    ) -> Result<Self> {
        let auth = &config.auth;
        let (mut tokens, mut oidc) = (None, None);
        if let Some(path) = auth.tokens_file.clone() {
            let file = Watched::load("auth.tokens_file", vec![path.clone()], move || {
                TokenFile::read(&path)
            })?;
            tasks.spawn(Arc::clone(&file).watch());
            tokens = Some(file);
        }
        if auth.oidc.issuer.is_some() {
            let provider = Arc::new(Provider::new(auth.oidc.clone(), Arc::clone(clock))?);
            tasks.spawn(Arc::clone(&provider).watch());
            oidc = Some(provider);
        }
        let requires_certificate = config.tls.requires_client_certificate();
        Ok(Self {
            config: auth.clone(),
            mode: config.access_mode(),
            tls,
            requires_certificate,
            tokens,
            oidc,
            clock: Arc::clone(clock),
        })
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.mode == AccessMode::Granted
    }

    /// Rejects a client that is not the node's own user, if nothing else authenticates clients.
    pub(super) fn check_user(&self, extensions: &Extensions) -> Result<()> {
        if self.mode != AccessMode::OwnUser || extensions.get::<UdsConnectInfo>().is_some() {
            return Ok(());
        }
        let found = match extensions.get::<Origin>().and_then(|origin| origin.user) {
            Some(user) if user == 0 || user == geteuid().as_raw() => return Ok(()),
            Some(user) => format!("the client runs as user {user}"),
            None => "the client's user is unknown".to_owned(),
        };
        let message =
            format!("without authentication, the node admits only its own user and root; {found}");
        Err(Error::new(Code::PermissionDenied, message).with_hint(
            "run the client as the node's user, or add `auth: {tokens_file: FILE}` to the node's settings; \
             `auth: {anonymous_roles: [monitor]}` admits Prometheus, and --insecure-dev admits everyone",
        ))
    }

    /// A token takes precedence over a certificate, and an invalid token never falls back to another method.
    pub(super) async fn authenticate(&self, request: &Parts) -> Result<Principal> {
        // The socket of a data directory admits only the user of this process.
        if request.extensions.get::<UdsConnectInfo>().is_some() {
            return Ok(Principal::admin(LOCAL));
        }
        let is_node = self.tls.peers.has_certified(&request.extensions);
        let is_client = !is_node && self.tls.clients.has_certified(&request.extensions);
        // The HTTP handshake does not insist on a certificate, because health probes have none.
        if self.requires_certificate && !is_node && !is_client {
            return Err(Error::new(
                Code::PermissionDenied,
                "a client certificate is required",
            ));
        }
        if self.is_enabled()
            && let Some(header) = request.headers.get(AUTHORIZATION)
        {
            return self.by_token(bearer_token(header)?).await;
        }
        if is_node {
            return Ok(Principal::admin(NODE));
        }
        if is_client && let Some(principal) = self.by_certificate(&request.extensions) {
            return Ok(principal);
        }
        if !self.is_enabled() {
            match self.check_user(&request.extensions) {
                Ok(()) => return Ok(Principal::admin(ANONYMOUS)),
                Err(error) if self.config.anonymous_roles.is_empty() => return Err(error),
                Err(_) => {}
            }
        }
        if self.config.anonymous_roles.is_empty() {
            let hint = match is_client {
                true => {
                    "send a token, or add the certificate's subject alternative name to auth.certificates"
                }
                false => {
                    "set TIDEGATE_TOKEN or --token-file, or send `authorization: Bearer TOKEN`"
                }
            };
            return Err(
                Error::new(Code::PermissionDenied, "authentication required").with_hint(hint),
            );
        }
        Ok(Principal {
            name: ANONYMOUS.to_owned(),
            roles: self.config.anonymous_roles.clone(),
        })
    }

    async fn by_token(&self, token: &str) -> Result<Principal> {
        let file = self.tokens.as_ref().map(|file| file.current());
        if let Some(entry) = file.as_ref().and_then(|file| file.find(token)) {
            if entry
                .expires_at_ms
                .is_some_and(|expiry| expiry <= self.clock.now_ms())
            {
                return Err(rejected(&format!("{} has expired", entry.name)));
            }
            return Ok(Principal {
                name: format!("token:{}", entry.name),
                roles: entry.roles.clone(),
            });
        }
        match &self.oidc {
            Some(provider) if token.contains('.') => provider.authenticate(token).await,
            _ => Err(rejected("unknown or revoked")),
        }
    }

    /// Names are compared exactly, so a wildcard certificate does not get the roles of the names that it covers.
    fn by_certificate(&self, extensions: &Extensions) -> Option<Principal> {
        let encoded = extensions.get::<Origin>()?.certificates.first()?;
        let certificate = webpki::EndEntityCert::try_from(encoded).ok()?;
        let names: Vec<&str> = certificate
            .valid_dns_names()
            .chain(certificate.valid_uri_names())
            .collect();
        if self.mode == AccessMode::Unchecked {
            return Some(Principal::admin(&format!("certificate:{}", names.first()?)));
        }
        let binding = self
            .config
            .certificates
            .iter()
            .find(|binding| names.contains(&binding.name.as_str()))?;
        Some(Principal {
            name: format!("certificate:{}", binding.name),
            roles: binding.roles.clone(),
        })
    }
}

fn bearer_token(header: &HeaderValue) -> Result<&str> {
    match header
        .to_str()
        .ok()
        .and_then(|text| text.trim().split_once(' '))
    {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(token.trim()),
        _ => Err(rejected("expected `authorization: Bearer TOKEN`")),
    }
}
