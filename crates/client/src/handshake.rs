//! Tells TLS failures apart from an unreachable server.

use std::error::Error as StdError;

use tidegate_change::{Code, Error};
use tonic::Status;

/// Messages of rustls and h2, with the problem and its remedy. HTTP/2 passes on only the text of an I/O error, so
/// the causes cannot be matched by type. The first match wins.
const FAILURES: [(&str, &str, &str); 7] = [
    (
        "not valid for name",
        "the server's certificate is for another host",
        "use a host name that the certificate lists",
    ),
    (
        "certificate expired",
        "the server's certificate has expired",
        "renew the server's certificate",
    ),
    (
        "invalid peer certificate",
        "the server's certificate is not trusted",
        "pass the CA certificate that signed it with --ca-cert",
    ),
    (
        "CertificateRequired",
        "the server requires a client certificate",
        "pass --client-certificate and --client-key",
    ),
    (
        "received fatal alert",
        "the server rejected the handshake",
        "check that the client certificate is current and signed by the server's tls.client_ca",
    ),
    (
        "received corrupt message",
        "the server does not use TLS",
        "use an http:// endpoint",
    ),
    (
        "frame with invalid size",
        "the server does not speak plain-text gRPC",
        "use an https:// endpoint if it has TLS, and the port of `listen`, not of `http.listen`",
    ),
];

/// The error of a call that failed in the handshake.
pub(crate) fn handshake_error(address: &str, status: &Status) -> Option<Error> {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.map(ToString::to_string).find_map(|cause| {
        let (_, problem, hint) = FAILURES.iter().find(|(text, ..)| cause.contains(text))?;
        let message = format!("failed to connect to {address}: {problem}");
        Some(
            Error::new(Code::Unavailable, message)
                .with_hint(*hint)
                .with_source(cause),
        )
    })
}
