//! Requests to token endpoints and schema registries.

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

pub(crate) fn read_certificates(path: &str) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|e| Error::io(path, e))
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
