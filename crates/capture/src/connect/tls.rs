//! TLS, with the verification that each `sslmode` has in libpq.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tidegate_change::{Code, Error, Result};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::{Address, SslMode};

#[derive(Debug)]
struct Verifier {
    /// None if any certificate is accepted.
    trusted: Option<Vec<CertificateDer<'static>>>,
    checks_name: bool,
    /// False if nothing relies on the certificate. It may then be of X.509 version 1, which rustls cannot parse.
    checks_signature: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(trusted) = &self.trusted {
            let parsed = ParsedCertificate::try_from(certificate)?;
            // A self-signed certificate is its own root, which path building rejects.
            if !trusted.contains(certificate) {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(trusted.iter().cloned());
                let algorithms = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&parsed, &roots, chain, now, algorithms)?;
            }
            if self.checks_name {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.checks_signature {
            true => verify_tls12_signature(message, certificate, signature, &self.algorithms),
            false => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.checks_signature {
            true => verify_tls13_signature(message, certificate, signature, &self.algorithms),
            false => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn invalid(what: &str, error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(Code::InvalidSpec, format!("failed to use {what}")).with_source(error)
}

fn certificates(what: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    found.map_err(|e| invalid(&format!("{what} {}", path.display()), e))
}

fn configuration(address: &Address) -> Result<ClientConfig> {
    let provider = rustls::crypto::ring::default_provider();
    let trusted = match &address.root_certificate {
        Some(path) => Some(certificates("sslrootcert", path)?),
        None if address.ssl_mode >= SslMode::VerifyCa => {
            Some(rustls_native_certs::load_native_certs().certs)
        }
        None => None,
    };
    let verifier = Verifier {
        checks_signature: trusted.is_some() || address.binds_channel,
        trusted,
        checks_name: address.ssl_mode == SslMode::VerifyFull,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(|e| invalid("TLS", e))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some(path) = &address.certificate else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_file(address.key.as_ref().unwrap_or(path));
    let key = key.map_err(|e| invalid("sslkey", e))?;
    let configuration = builder.with_client_auth_cert(certificates("sslcert", path)?, key);
    configuration.map_err(|e| invalid("sslcert", e))
}

/// Starts TLS on a socket whose server has agreed to it.
///
/// # Errors
/// `PERMISSION_DENIED` if the server cannot be verified, `INVALID_SPEC` or `UNAVAILABLE`.
pub async fn start_tls(address: &Address, socket: TcpStream) -> Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(address.host.clone()).map_err(|e| invalid("the host", e))?;
    let connector = TlsConnector::from(Arc::new(configuration(address)?));
    connector.connect(name, socket).await.map_err(|error| {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => {
                Error::new(Code::PermissionDenied, "failed to verify the server")
                    .with_hint("set sslrootcert in the URL to the CA certificate, and use a host that the server's certificate names")
                    .with_source(error)
            }
            _ => address.dialect.broken(error),
        }
    })
}
