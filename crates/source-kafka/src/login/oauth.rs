//! OAuth's client credentials grant (RFC 6749, section 4.4).

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use reqwest::StatusCode;
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_stream::spec::{invalid, resolve};
use url::{Position, Url, form_urlencoded};

use super::{Token, http};

/// The lifetime of a token that states none.
const DEFAULT_LIFETIME_MS: i64 = 300_000;
/// A token that claims a longer life is renewed as if it had this one.
const LIFETIME_MAX_MS: i64 = 86_400_000;

/// Parses the URL of a token endpoint. Errors do not quote it.
pub(crate) fn token_url(text: &str) -> Result<Url> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.password().is_none()
    };
    let url = Url::parse(text).ok().filter(is_plain);
    url.ok_or_else(|| {
        invalid("the token endpoint: expected an http or https URL without credentials")
    })
}

/// A client of a token endpoint. Its id and secret may be references, which are read for each request.
pub(crate) struct OAuthClient {
    pub(crate) http: reqwest::Client,
    pub(crate) url: Url,
    pub(crate) id: String,
    pub(crate) secret: String,
    pub(crate) scope: Option<String>,
    /// Whether the id and secret are form-encoded, as section 2.3.1 requires. By default, Kafka's own clients send them
    /// unchanged, and some providers expect that.
    pub(crate) encodes_header: bool,
}

impl OAuthClient {
    pub(super) async fn request(&self, now_ms: i64) -> Result<Token> {
        let (id, secret) = (resolve(&self.id)?, resolve(&self.secret)?);
        let mut form = vec![("grant_type", "client_credentials")];
        form.extend(self.scope.as_deref().map(|scope| ("scope", scope)));
        let [user, password] = [&id, &secret].map(|text| match self.encodes_header {
            true => form_encoded(text),
            false => text.clone(),
        });
        let request = self
            .http
            .post(self.url.clone())
            .basic_auth(&user, Some(&password));
        let request = request.header("accept", "application/json").form(&form);

        let token = http::send(request).await.and_then(|(status, body)| {
            // A proxy's errors are not JSON.
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            if status.is_success() {
                token_of(&body, now_ms)
            } else {
                // An endpoint may echo the request's header.
                let header = BASE64_STANDARD.encode(format!("{user}:{password}"));
                let needs_encoding = !self.encodes_header
                    && [&id, &secret]
                        .iter()
                        .any(|text| text.contains(['+', '%', ':']));
                let secrets = [header.as_str(), &password, &secret];
                Err(refusal(status, &body, secrets, needs_encoding))
            }
        });
        token.map_err(|e| {
            e.context(format!(
                "token endpoint {}",
                &self.url[..Position::AfterPath]
            ))
        })
    }
}

fn form_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// `needs_encoding` says that an endpoint which decodes the credentials would have misread them.
fn refusal(status: StatusCode, body: &Value, secrets: [&str; 3], needs_encoding: bool) -> Error {
    let details = ["error", "error_description"]
        .iter()
        .filter_map(|name| body[name].as_str());
    let mut message = details.fold(format!("HTTP {status}"), |text, detail| {
        format!("{text}: {detail}")
    });
    for secret in secrets.into_iter().filter(|secret| !secret.is_empty()) {
        message = message.replace(secret, "***");
    }
    let is_temporary = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
    let (code, hint) = match body["error"].as_str() {
        _ if is_temporary => (
            Code::Unavailable,
            "check the identity provider; a pipeline retries",
        ),
        Some("invalid_scope") => (
            Code::PermissionDenied,
            "check the scope, and that the client may request it",
        ),
        Some("invalid_client" | "unauthorized_client") if needs_encoding => (
            Code::PermissionDenied,
            "check the client's id and secret; if the provider decodes them, as Keycloak does, set \
             sasl.oauthbearer.header.urlencode, or the registry's oauth.urlencode, to true",
        ),
        Some("unauthorized_client" | "unsupported_grant_type") => (
            Code::PermissionDenied,
            "check the client's secret, and allow the client the grant client_credentials",
        ),
        Some(_) => (Code::PermissionDenied, "check the client's id and secret"),
        None => (
            Code::PermissionDenied,
            "check the endpoint's URL, and the client's id and secret",
        ),
    };
    Error::new(code, message).with_hint(hint)
}

/// The token of a response to a request that was sent at `now_ms`.
fn token_of(body: &Value, now_ms: i64) -> Result<Token> {
    let value = body["access_token"].as_str();
    let value =
        value.filter(|own| !own.is_empty() && own.bytes().all(|byte| byte.is_ascii_graphic()));
    let value = value
        .ok_or_else(|| Error::new(Code::Unavailable, "the response has no valid access_token"))?;
    let claims = claims_of(value).unwrap_or_default();

    // Some providers send the number as text. An `exp` in the past shows only that the two clocks differ.
    let seconds = |own: &Value| own.as_i64().or_else(|| own.as_str()?.parse().ok());
    let stated = seconds(&body["expires_in"]).map(|own| own.saturating_mul(1000));
    let claimed =
        seconds(&claims["exp"]).map(|own| own.saturating_mul(1000).saturating_sub(now_ms));
    let lifetime = stated.into_iter().chain(claimed).filter(|ms| *ms > 0).min();
    let lifetime = lifetime.unwrap_or(DEFAULT_LIFETIME_MS).min(LIFETIME_MAX_MS);

    let claim = |names: &[&str]| {
        let found = names
            .iter()
            .find_map(|name| claims.get(name).or_else(|| body.get(name)));
        found.map_or_else(|| "none".to_owned(), Value::to_string)
    };
    Ok(Token {
        value: value.to_owned(),
        // The other half is the time in which an outage of the endpoint costs nothing.
        renew_ms: now_ms + lifetime / 2,
        expires_ms: now_ms + lifetime,
        advice: format!(
            "the token has issuer {}, audience {} and scope {}; compare them with what the server expects",
            claim(&["iss"]),
            claim(&["aud"]),
            claim(&["scope", "scp"])
        ),
    })
}

/// The claims of a token that is a JWT. They are not verified, because they serve only for its renewal and for advice.
fn claims_of(token: &str) -> Option<Value> {
    let payload = token.split('.').nth(1)?.trim_end_matches('=');
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_token_expires_at_the_earlier_of_its_two_times() {
        for (exp, expires_in, expected) in [
            (json!(1060), json!(3600), 1_060_000),
            (json!(1060), json!("10"), 1_010_000),
            (json!(900), json!(10), 1_010_000),
            (json!(null), json!(null), 1_300_000),
            (json!(i64::MAX), json!(i64::MAX), 87_400_000),
        ] {
            let jwt = format!(
                "e30.{}.",
                BASE64_URL_SAFE_NO_PAD.encode(json!({"exp": exp}).to_string())
            );
            let token = token_of(
                &json!({"access_token": jwt, "expires_in": expires_in}),
                1_000_000,
            );
            assert_eq!(token.unwrap().expires_ms, expected);
        }
    }
}
