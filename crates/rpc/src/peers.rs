//! Who may call the services that nodes of one cluster offer to each other.
//!
//! All services share one port, so that a handshake lets in clients and nodes alike. Only the authority that
//! signed a caller's certificate tells them apart.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::RootCertStore;
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Result};
use tonic::Extensions;
use tonic::codegen::http::Uri;

/// Certificates that are remembered as those of nodes: messages of the log come by the thousand.
const KNOWN_MAX: usize = 1_024;

/// The cryptography of every TLS configuration.
#[must_use]
pub fn tls_provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Where a request comes from. The listener adds it to the extensions of each request.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The client's address.
    pub address: SocketAddr,
    /// The id of the user who owns the client's socket, if the node admits clients by their user.
    pub user: Option<u32>,
    /// The chain that the client presented in the TLS handshake, its own certificate first.
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// Tells nodes of the cluster from everybody else. Clones are one and the same.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    authority: Option<Arc<Authority>>,
}

/// The authority of the nodes' certificates.
struct Authority {
    trust: Mutex<Trust>,
    clock: Arc<dyn Clock>,
}

struct Trust {
    verifier: Arc<dyn ClientCertVerifier>,
    /// Certificates that were verified already.
    known: BTreeSet<Vec<u8>>,
}

impl Trust {
    fn of(authority: &[u8]) -> Result<Self> {
        let invalid = || Error::new(Code::InvalidArgument, "expected a PEM CA certificate");
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(authority) {
            let certificate = certificate.map_err(|e| invalid().with_source(e))?;
            roots
                .add(certificate)
                .map_err(|e| invalid().with_source(e))?;
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls_provider())
            .build()
            .map_err(|e| invalid().with_source(e))?;
        Ok(Self {
            verifier,
            known: BTreeSet::new(),
        })
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Peers {
    /// Takes every caller for a node: for connections without encryption, which only the node's own user, or a
    /// network that is trusted, can make.
    #[must_use]
    pub fn anybody() -> Self {
        Self::default()
    }

    /// Takes those for nodes whose certificates come from an authority, PEM.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for what is no certificate of an authority.
    pub fn signed_by(authority: &[u8], clock: Arc<dyn Clock>) -> Result<Self> {
        let trust = Mutex::new(Trust::of(authority)?);
        Ok(Self {
            authority: Some(Arc::new(Authority { trust, clock })),
        })
    }

    /// Replaces the CA certificates given to [`Self::signed_by`], in all clones. Connections that were verified
    /// already stay trusted: a peer keeps its connection, and its old certificate, across a rotation.
    ///
    /// # Errors
    /// As [`Self::signed_by`].
    pub fn replace_authority(&self, pem: &[u8]) -> Result<()> {
        let verifier = Trust::of(pem)?.verifier;
        if let Some(authority) = &self.authority {
            authority
                .trust
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .verifier = verifier;
        }
        Ok(())
    }

    /// Whether the caller presented a certificate from the CA. Always false for [`Self::anybody`].
    #[must_use]
    pub fn has_certified(&self, caller: &Extensions) -> bool {
        self.authority
            .as_ref()
            .is_some_and(|authority| authority.has_signed(certificates(caller)))
    }

    /// Refuses who is no node of the cluster; the extensions are those of its request.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub fn require(&self, caller: &Extensions) -> Result<()> {
        match &self.authority {
            None => Ok(()),
            Some(authority) if authority.has_signed(certificates(caller)) => Ok(()),
            Some(_) => Err(Error::new(
                Code::PermissionDenied,
                "only nodes of the cluster may call this service",
            )
            .with_hint("nodes need a certificate signed by tls.peer_ca")),
        }
    }

    /// Refuses a node that says to be at an endpoint for which its certificate is not.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub fn require_at(&self, caller: &Extensions, endpoint: &str) -> Result<()> {
        self.require(caller)?;
        if self.authority.is_none() || is_for(certificates(caller), endpoint) {
            return Ok(());
        }
        let message =
            format!("endpoint {endpoint}: the node's certificate is not valid for this host");
        Err(Error::new(Code::PermissionDenied, message))
    }
}

impl Authority {
    fn has_signed(&self, certificates: &[CertificateDer<'static>]) -> bool {
        let Some((own, between)) = certificates.split_first() else {
            return false;
        };
        let mut trust = self.trust.lock().unwrap_or_else(PoisonError::into_inner);
        if trust.known.contains(own.as_ref()) {
            return true;
        }
        let now = Duration::from_millis(u64::try_from(self.clock.now_ms()).unwrap_or_default());
        let now = UnixTime::since_unix_epoch(now);
        let verified = trust.verifier.verify_client_cert(own, between, now);
        if verified.is_err() {
            return false;
        }
        let known = &mut trust.known;
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(own.to_vec());
        true
    }
}

/// What a caller showed when it connected, its own certificate first.
fn certificates(caller: &Extensions) -> &[CertificateDer<'static>] {
    caller
        .get::<Origin>()
        .map_or(&[], |origin| &origin.certificates)
}

fn is_for(certificates: &[CertificateDer<'static>], endpoint: &str) -> bool {
    let named = || {
        let own = ParsedCertificate::try_from(certificates.first()?).ok()?;
        let address: Uri = endpoint.parse().ok()?;
        let host = address.host()?.trim_matches(['[', ']']);
        let host = ServerName::try_from(host).ok()?;
        verify_server_name(&own, &host).ok()
    };
    named().is_some()
}
