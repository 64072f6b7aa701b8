//! Builds rustls configurations from PEM files.

use std::error::Error as StdError;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidegate_change::{Code, Error, Result};
use tidegate_rpc::peers::tls_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::certificate::NodeCertificate;
use crate::config::Tls;

/// One version of a node's TLS files.
pub(super) struct Settings {
    pub(super) grpc: Arc<ServerConfig>,
    pub(super) http: Arc<ServerConfig>,
    pub(super) outgoing: Arc<ClientConfig>,
    pub(super) certificate: NodeCertificate,
}

impl Settings {
    pub(super) fn load(config: &Tls, certificate: &Path, key: &Path) -> Result<Self> {
        let chain = certificates(certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&read(key)?)
            .map_err(|_| expected("a PEM private key", key))?;
        let server = |verifier, protocol: &[u8]| {
            let mut server = ServerConfig::builder_with_provider(tls_provider())
                .with_safe_default_protocol_versions()
                .map_err(invalid)?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), key.clone_key())
                .map_err(invalid)?;
            server.alpn_protocols = vec![protocol.to_vec()];
            Ok::<_, Error>(Arc::new(server))
        };
        // The handshake admits clients and nodes alike; the access rules tell them apart.
        let callers = roots(config.client_ca.iter().chain(&config.peer_ca))?;
        let grpc = server(
            verifier(callers, config.requires_client_certificate())?,
            b"h2",
        )?;
        let http = server(verifier(roots(&config.client_ca)?, false)?, b"http/1.1")?;
        let peer_roots = roots(&config.peer_ca)?;
        let mut outgoing = ClientConfig::builder_with_provider(tls_provider())
            .with_safe_default_protocol_versions()
            .map_err(invalid)?
            .with_root_certificates(peer_roots.clone())
            .with_client_auth_cert(chain.clone(), key)
            .map_err(invalid)?;
        outgoing.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            grpc,
            http,
            outgoing: Arc::new(outgoing),
            certificate: NodeCertificate::new(chain, peer_roots),
        })
    }
}

fn verifier(roots: RootCertStore, is_required: bool) -> Result<Arc<dyn ClientCertVerifier>> {
    if roots.is_empty() {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls_provider());
    if !is_required {
        builder = builder.allow_unauthenticated();
    }
    builder.build().map_err(invalid)
}

fn roots<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for path in paths {
        for certificate in certificates(path)? {
            roots
                .add(certificate)
                .map_err(|e| expected("a CA certificate", path).with_source(e))?;
        }
    }
    Ok(roots)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    parsed
        .ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| expected("a PEM certificate", path))
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|e| Error::io(format!("tls file {}", path.display()), e))
}

/// Omits the PEM parser's error, which can quote a line of a key.
fn expected(what: &str, path: &Path) -> Error {
    Error::new(
        Code::InvalidArgument,
        format!("tls file {}: expected {what}", path.display()),
    )
}

fn invalid(error: impl StdError + Send + Sync + 'static) -> Error {
    Error::new(
        Code::InvalidArgument,
        "tls: the certificate is invalid or does not match the key",
    )
    .with_source(error)
}
