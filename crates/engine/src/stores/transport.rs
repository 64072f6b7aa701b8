//! The HTTP layer below `object_store`'s clients, for the answers that those cannot handle.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use reqwest::{Method, StatusCode};

use super::aws::BucketRegion;
use super::{LOG_TARGET, keys};

/// The codes with which S3 asks for a retry.
const TRANSIENT_CODES: [&str; 3] = ["SlowDown", "InternalError", "ServiceUnavailable"];
/// A process names each skipped key once, and only this many.
const REPORTED_KEYS_MAX: usize = 100;
static REPORTED_KEYS: LazyLock<Mutex<HashSet<String>>> = LazyLock::new(Mutex::default);

#[derive(Clone, Debug, Default)]
pub(super) struct Transport {
    pub(super) region: Option<Arc<BucketRegion>>,
    /// Whether listings show keys that cannot be addressed; see [`keys`].
    pub(super) with_aliases: bool,
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service {
            client: ReqwestConnector::default().connect(options)?,
            transport: self.clone(),
        }))
    }
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    transport: Transport,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default();
        let has = |parameter| query.split('&').any(|own| own == parameter);
        let is_listing = has("list-type=2") || has("comp=list");
        let is_batch_delete = request.method() == Method::POST && has("delete");

        let response = match &self.transport.region {
            Some(region) => region.execute(&self.client, request).await?,
            None => self.client.execute(request).await?,
        };
        let status = response.status();
        let has_failed = status.is_client_error() || status.is_server_error();
        if !has_failed && !(status.is_success() && (is_listing || is_batch_delete)) {
            return Ok(response);
        }

        let (mut parts, body) = response.into_parts();
        let mut body = body.bytes().await?;
        let xml = str::from_utf8(&body).unwrap_or_default();
        if has_failed {
            // S3 answers a stalled upload with 400, which the client would not retry.
            if xml.contains("<Code>RequestTimeout</Code>") {
                parts.status = StatusCode::SERVICE_UNAVAILABLE;
            }
            body = without_details(xml).map_or_else(|| body.clone(), Into::into);
        } else if is_batch_delete {
            // The client retries only a failure of the whole request. Deleting the other keys again is harmless.
            if has_only_transient_errors(xml) {
                parts.status = StatusCode::SERVICE_UNAVAILABLE;
            }
        } else if let Some(page) = keys::edit_page(xml, self.transport.with_aliases) {
            report_skipped(page.skipped);
            body = page.xml.into();
        }
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}

const AZURE_DETAIL: &str = "AuthenticationErrorDetail";

/// An error document with only its code, explanations and request id; None for any other text. S3's other elements repeat
/// the request's session token, and errors are logged and stored.
fn without_details(xml: &str) -> Option<String> {
    let element = |name: &str| {
        let (open, close) = (format!("<{name}>"), format!("</{name}>"));
        let mut text = xml.split_once(&open)?.1.split_once(&close)?.0;
        if name == AZURE_DETAIL {
            text = without_signature(text);
        }
        Some(format!("{open}{text}{close}"))
    };
    // Google Cloud Storage names the identity and the missing permission in `Details`.
    let names = ["Message", "Details", AZURE_DETAIL, "RequestId"];
    let rest = String::from_iter(names.into_iter().filter_map(element));
    Some(format!("<Error>{}{rest}</Error>", element("Code")?))
}

/// Azure's explanation of a failed login, without the request's signature and the string to sign.
fn without_signature(detail: &str) -> &str {
    if detail.to_ascii_lowercase().contains("string to sign") {
        "The signature does not match."
    } else {
        detail
    }
}

/// Whether the answer to a batch delete has errors, and a retry may resolve all of them.
fn has_only_transient_errors(xml: &str) -> bool {
    let is_transient = |rest: &str| {
        let code = rest.split('<').next().unwrap_or_default();
        TRANSIENT_CODES.contains(&code)
    };
    xml.contains("<Code>") && xml.split("<Code>").skip(1).all(is_transient)
}

fn report_skipped(keys: Vec<String>) {
    let mut reported = REPORTED_KEYS.lock().unwrap_or_else(PoisonError::into_inner);
    for key in keys {
        if reported.len() < REPORTED_KEYS_MAX && !reported.contains(&key) {
            tracing::warn!(target: LOG_TARGET, "skipped the empty object {key:?}, whose key cannot be addressed");
            reported.insert(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_explanation_but_no_credentials() {
        for (name, text, is_kept) in [
            ("Details", "etl lacks storage.objects.get", true),
            (AZURE_DETAIL, "Issuer validation failed.", true),
            (AZURE_DETAIL, "String to sign used was r", false),
            ("CanonicalRequest", "x-amz-security-token:t", false),
        ] {
            let xml = format!("<Error><Code>Denied</Code><{name}>{text}</{name}></Error>");
            assert_eq!(
                without_details(&xml).unwrap().contains(text),
                is_kept,
                "{text}"
            );
        }
    }
}
