//! Prepares TLS for HTTP clients, including those that `object_store` builds.

use std::sync::{Arc, LazyLock};

use object_store::ClientConfigKey;
use reqwest::ClientBuilder;
use reqwest::redirect::Policy;
use tidegate_rpc::peers::tls_provider;

/// Whether the system has no certificate authority, as in a minimal container.
static LACKS_AUTHORITIES: LazyLock<bool> = LazyLock::new(|| {
    // The clients use the provider of the process. This only fails if the program has already chosen one.
    let _chosen = Arc::unwrap_or_clone(tls_provider()).install_default();
    rustls_native_certs::load_native_certs().certs.is_empty()
});

/// Selects `ring`, and returns the setting that every client needs on this system, if any.
///
/// A client that looks for the system's authorities cannot be built without one, even for an `http://` endpoint.
pub(super) fn client_setting() -> Option<(ClientConfigKey, &'static str)> {
    LACKS_AUTHORITIES.then_some((ClientConfigKey::NoSystemCertificates, "true"))
}

/// Starts an HTTP client that uses `ring` and trusts the system's authorities, if it has any.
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
