//! Checks a node's certificate as its peers will. The result is only reported, because open connections keep working.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidegate_cluster::links::Certificate;
use tidegate_rpc::peers::tls_provider;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{CertificateError, Error as TlsError, RootCertStore};
use tonic::transport::Uri;

/// The result changes with time, but verifying signatures more often would be wasteful.
const RECHECK_MS: u64 = 60_000;

/// One version of a node's certificate chain, with the CAs of `tls.peer_ca`.
pub(super) struct NodeCertificate {
    chain: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    /// The time and the result of the latest check. A node's endpoint never changes.
    checked: Mutex<Option<(i64, Certificate)>>,
}

impl NodeCertificate {
    pub(super) fn new(chain: Vec<CertificateDer<'static>>, roots: RootCertStore) -> Self {
        Self {
            chain,
            roots: Arc::new(roots),
            checked: Mutex::default(),
        }
    }

    pub(super) fn status(&self, endpoint: &str, now_ms: i64) -> Option<Certificate> {
        let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((time_ms, status)) = checked.as_ref()
            && time_ms.abs_diff(now_ms) < RECHECK_MS
        {
            return Some(status.clone());
        }
        let status = Certificate {
            valid_from_ms: self.validity_bound_ms(Duration::ZERO).unwrap_or_default(),
            expires_ms: self.validity_bound_ms(Duration::MAX)?,
            problem: self.fault(endpoint, now_ms),
        };
        *checked = Some((now_ms, status.clone()));
        Some(status)
    }

    /// webpki reveals a bound of the validity only in the error for a time beyond it.
    fn validity_bound_ms(&self, since_epoch: Duration) -> Option<i64> {
        let certificate = webpki::EndEntityCert::try_from(self.chain.first()?).ok()?;
        let time = UnixTime::since_unix_epoch(since_epoch);
        let usage = webpki::KeyUsage::server_auth();
        let error = certificate
            .verify_for_usage(&[], &[], &[], time, usage, None, None)
            .err()?;
        match error {
            webpki::Error::CertExpired {
                not_after: bound, ..
            }
            | webpki::Error::CertNotValidYet {
                not_before: bound, ..
            } => i64::try_from(bound.as_secs() * 1_000).ok(),
            _ => None,
        }
    }

    /// Why other nodes would reject the certificate.
    fn fault(&self, endpoint: &str, now_ms: i64) -> Option<String> {
        // Without `tls.peer_ca` there are no verifiers, and no peers.
        let as_server =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), tls_provider())
                .build()
                .ok()?;
        let as_client =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), tls_provider())
                .build()
                .ok()?;
        let (leaf, intermediates) = self.chain.split_first()?;
        let name = server_name(&endpoint.parse::<Uri>().ok()?)?;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms.unsigned_abs()));
        let verified = as_server
            .verify_server_cert(leaf, intermediates, &name, &[], now)
            .and_then(|_| as_client.verify_client_cert(leaf, intermediates, now));
        Some(match verified.err()? {
            TlsError::InvalidCertificate(error) => match error {
                CertificateError::NotValidForNameContext { .. } => {
                    format!("is not valid for the advertised host {}", name.to_str())
                }
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    "is not signed by tls.peer_ca".to_owned()
                }
                CertificateError::ExpiredContext { .. } => "has expired".to_owned(),
                CertificateError::NotValidYetContext { .. } => "is not valid yet".to_owned(),
                other => format!("is invalid: {other}"),
            },
            other => format!("is invalid: {other}"),
        })
    }
}

/// The name that the certificate of the node at this address must cover.
pub(crate) fn server_name(uri: &Uri) -> Option<ServerName<'static>> {
    ServerName::try_from(uri.host()?.trim_matches(['[', ']']).to_owned()).ok()
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::pem::PemObject;

    use super::*;

    const PEER: &[u8] = include_bytes!("../../node/test_certificates/peer.pem");
    const STRANGER: &[u8] = include_bytes!("../../node/test_certificates/node.pem");
    const AUTHORITY: &[u8] = include_bytes!("../../node/test_certificates/peer-authority.pem");
    const DAY_MS: i64 = 86_400_000;
    /// From `openssl x509 -enddate`.
    const EXPIRES_MS: i64 = 4_951_091_487_000;

    fn status(pem: &[u8], host: &str, now_ms: i64) -> Certificate {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(AUTHORITY).unwrap())
            .unwrap();
        let chain = vec![CertificateDer::from_pem_slice(pem).unwrap()];
        NodeCertificate::new(chain, roots)
            .status(&format!("https://{host}:1"), now_ms)
            .unwrap()
    }

    #[test]
    fn a_fault_names_its_cause() {
        let valid_ms = EXPIRES_MS - 100 * DAY_MS;
        for (pem, host, now_ms, expected) in [
            (PEER, "localhost", valid_ms, None),
            (PEER, "127.0.0.1", valid_ms, None),
            (
                PEER,
                "other",
                valid_ms,
                Some("is not valid for the advertised host other"),
            ),
            (PEER, "localhost", 0, Some("is not valid yet")),
            (PEER, "localhost", EXPIRES_MS + DAY_MS, Some("has expired")),
            (
                STRANGER,
                "localhost",
                valid_ms,
                Some("is not signed by tls.peer_ca"),
            ),
        ] {
            assert_eq!(status(pem, host, now_ms).problem.as_deref(), expected);
        }
    }

    #[test]
    fn the_expiry_is_read() {
        assert_eq!(status(PEER, "localhost", 0).expires_ms, EXPIRES_MS);
    }
}
