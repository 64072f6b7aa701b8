//! Prepares TLS for HTTP clients, including those that `object_store` builds.

use std::sync::LazyLock;

use object_store::ClientConfigKey;
use reqwest::ClientBuilder;
use reqwest::redirect::Policy;

/// Whether the system has no certificate authority, as in a minimal container.
static LACKS_AUTHORITIES: LazyLock<bool> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs.is_empty());

/// Returns the setting that every client needs on this system, if any.
///
/// A client that looks for the system's authorities cannot be built without one, even for an `http://` endpoint.
pub(super) fn client_setting() -> Option<(ClientConfigKey, &'static str)> {
    LACKS_AUTHORITIES.then_some((ClientConfigKey::NoSystemCertificates, "true"))
}

/// Starts an HTTP client that trusts the system's authorities, if it has any.
///
/// The client follows no redirects, because they could send secrets to a server that nobody chose.
pub fn http_client_builder() -> ClientBuilder {
    let builder = ClientBuilder::new().redirect(Policy::none());
    if *LACKS_AUTHORITIES {
        builder.tls_certs_only([])
    } else {
        builder
    }
}
