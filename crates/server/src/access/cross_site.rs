//! Rejects changes that another site's page could make through a visitor's browser.
//!
//! A bearer token cannot be forged that way, but a browser also gets access from anonymous roles, a client
//! certificate or a proxy that adds the token.

use std::net::IpAddr;

use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{HeaderMap, Uri};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::config::is_loopback_host;

/// Checks the headers of a request that changes something. Clients other than browsers need only the content type.
pub(crate) fn check(headers: &HeaderMap, is_anonymous: bool) -> Result<()> {
    let header = |name: &str| Some(headers.get(name)?.to_str().unwrap_or_default());
    let denied = |message: &str| Error::new(Code::PermissionDenied, message);
    // A browser sends this type to another origin only after a preflight request, which no route grants.
    let media_type = header(CONTENT_TYPE.as_str()).and_then(|value| value.split(';').next());
    if !media_type.is_some_and(|text| text.trim().eq_ignore_ascii_case("application/json")) {
        return Err(denied(
            "a change must have the content type application/json",
        ));
    }
    let origin = header(ORIGIN.as_str()).map(|text| text.parse::<Uri>().unwrap_or_default());
    // Fetch metadata takes precedence, because a proxy may rewrite `Host`.
    let is_same_origin = match (header("sec-fetch-site"), &origin) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.authority().is_some_and(|authority| {
            origin.scheme().is_some() && header(HOST.as_str()) == Some(authority.as_str())
        }),
        (None, None) => true,
    };
    if !is_same_origin {
        return Err(denied("cross-site requests cannot change anything"));
    }
    if is_anonymous && origin.is_some_and(|origin| may_be_rebound(&origin)) {
        let message = "without TLS or a token, a page under a domain name cannot change anything";
        return Err(denied(message).with_hint("open the console by IP address or as localhost"));
    }
    Ok(())
}

/// Whether the origin could be another site that has pointed its domain at this node (DNS rebinding).
fn may_be_rebound(origin: &Uri) -> bool {
    let is_fixed = |host: &str| {
        is_loopback_host(host) || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    };
    origin.scheme_str() != Some("https") && !origin.host().is_some_and(is_fixed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(host: &str, origin: &str, site: &str, is_anonymous: bool) -> bool {
        let headers = [
            ("content-type", "application/json; charset=utf-8"),
            ("host", host),
            ("origin", origin),
            ("sec-fetch-site", site),
        ];
        let headers = headers
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        check(&headers.collect(), is_anonymous).is_ok()
    }

    #[test]
    fn only_the_consoles_own_origin_passes() {
        for (host, origin, site, expected) in [
            ("localhost:7480", "", "", true),
            (
                "localhost:7480",
                "http://localhost:7480",
                "same-origin",
                true,
            ),
            ("[::1]:7480", "http://[::1]:7480", "", true),
            ("10.0.0.5:7480", "http://10.0.0.5:7480", "", true),
            ("node:7480", "https://proxy.example", "same-origin", true),
            (
                "localhost:7480",
                "http://localhost:3000",
                "same-site",
                false,
            ),
            ("localhost:7480", "http://localhost:3000", "", false),
            (
                "localhost:7480",
                "https://other.example",
                "cross-site",
                false,
            ),
            ("localhost:7480", "", "cross-site", false),
            ("localhost:7480", "null", "", false),
        ] {
            for is_anonymous in [true, false] {
                let found = passes(host, origin, site, is_anonymous);
                assert_eq!(found, expected, "{host} {origin} {site}");
            }
        }
    }

    #[test]
    fn a_plain_text_domain_name_needs_a_token() {
        let (host, origin) = ("other.example:7480", "http://other.example:7480");
        assert!(!passes(host, origin, "", true));
        assert!(passes(host, origin, "", false));
    }
}
