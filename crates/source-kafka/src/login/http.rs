//! Requests to token endpoints and schema registries.

use std::path::Path;
use std::time::Duration;

use reqwest::{Certificate, Client, RequestBuilder, StatusCode};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::stores::http_client_builder;
use tidegate_stream::spec::invalid;

/// Timeout of a request to a broker, a token endpoint or a schema registry.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// A client that also trusts the certificates in `ca_pem`.
pub(crate) fn client(ca_pem: Option<&[u8]>) -> Result<Client> {
    let unusable = |e| invalid("invalid TLS settings").with_source(e);
    let authorities = Certificate::from_pem_bundle(ca_pem.unwrap_or_default()).map_err(unusable)?;
    let builder = http_client_builder().tls_certs_merge(authorities);
    builder.timeout(REQUEST_TIMEOUT).build().map_err(unusable)
}

/// The PEM text of a file, or of the files in a directory.
pub(crate) fn read_certificates(path: &str) -> Result<Vec<u8>> {
    if !Path::new(path).is_dir() {
        return std::fs::read(path).map_err(|e| Error::io(path, e));
    }
    let mut bundle = Vec::new();
    for entry in std::fs::read_dir(path).map_err(|e| Error::io(path, e))? {
        let file = entry.map_err(|e| Error::io(path, e))?.path();
        // Such a directory can also hold other formats, and private keys that only their owner may read.
        let text = match std::fs::read(&file) {
            Ok(text) => text,
            Err(error) => {
                tracing::debug!(file = %file.display(), %error, "skipped a file among CA certificates");
                continue;
            }
        };
        if memchr::memmem::find(&text, b"-----BEGIN CERTIFICATE-----").is_some() {
            bundle.extend(text);
            bundle.push(b'\n');
        }
    }
    if bundle.is_empty() {
        return Err(invalid(format!(
            "directory {path} has no readable PEM certificate"
        )));
    }
    Ok(bundle)
}

/// The status and the body of the response.
pub(crate) async fn send(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>)> {
    // The URL's query may hold a secret.
    let failed = |e: reqwest::Error| {
        Error::new(Code::Unavailable, "the request failed").with_source(e.without_url())
    };
    let mut response = request.send().await.map_err(failed)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(Error::new(
                Code::Unsupported,
                "the response is larger than 16 MiB",
            ));
        }
    }
    Ok((response.status(), body))
}
