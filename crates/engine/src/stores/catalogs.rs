//! Opens the clients of catalogs.

use std::sync::Arc;
use std::time::Duration;

use object_store::client::HttpClient;
use reqwest::Url;
use tidegate_change::{Code, Error, Result};
use tidegate_iceberg::{Api, Catalog, CatalogKind, Glue, IcebergRest, Login, Secret, Unity};

use super::{RemoteStores, http_client_builder};
use crate::config::{CatalogServer, SecretPlace, is_loopback_host};

/// A command waits for its publication, so a silent catalog must not keep it long.
const TIMEOUT: Duration = Duration::from_secs(20);

fn invalid(message: String) -> Error {
    Error::new(Code::InvalidArgument, message)
}

fn client() -> Result<HttpClient> {
    let client = http_client_builder()
        .timeout(TIMEOUT)
        .build()
        .map(HttpClient::new);
    client.map_err(|e| Error::internal("failed to create an HTTP client").with_source(e))
}

fn secret(place: &SecretPlace) -> Secret {
    let place = place.clone();
    Arc::new(move || place.read())
}

/// The client of a server. `oauth` is the path of its own token endpoint, and the scope that it expects.
fn api(server: &CatalogServer, kind: CatalogKind, oauth: (&str, &str)) -> Result<Api> {
    let section = format!("catalogs.{}", kind.word());
    let url = server.url.as_deref().ok_or_else(|| {
        let variable = format!("TIDEGATE_CATALOGS_{}_URL", kind.word().to_uppercase());
        invalid(format!("{} requires {section}.url", kind.field()))
            .with_hint(format!("set it in the configuration, or set {variable}"))
    })?;
    let token_url = server
        .token_url
        .clone()
        .unwrap_or_else(|| format!("{}/{}", url.trim_end_matches('/'), oauth.0));
    let login = match (&server.token, &server.client_id, &server.client_secret) {
        (None, None, None) => Login::Anonymous,
        (Some(token), None, None) => Login::Token(secret(token)),
        (None, Some(id), Some(place)) => Login::Client {
            url: token_url.clone(),
            id: id.clone(),
            secret: secret(place),
            scope: server.scope.as_deref().unwrap_or(oauth.1).to_owned(),
        },
        _ => {
            return Err(invalid(format!(
                "{section}: expected either token, or client_id and client_secret"
            )));
        }
    };
    for text in [url, &token_url] {
        let parsed = Url::parse(text)
            .ok()
            .filter(|url| url.scheme().starts_with("http") && url.password().is_none());
        let parsed = parsed.ok_or_else(|| {
            invalid(format!(
                "{section}: expected an http:// or https:// URL without a password"
            ))
        })?;
        let is_exposed =
            parsed.scheme() == "http" && !parsed.host_str().is_some_and(is_loopback_host);
        if is_exposed && !server.allow_http && !matches!(login, Login::Anonymous) {
            return Err(
                invalid(format!("{section}: credentials require an https:// URL"))
                    .with_hint(format!("or set {section}.allow_http")),
            );
        }
    }
    Ok(Api::new(client()?, url, login, server.recreate))
}

impl RemoteStores {
    /// A new client of a catalog.
    pub(crate) fn catalog(&self, kind: CatalogKind) -> Result<Arc<dyn Catalog>> {
        let (iceberg, unity) = (&self.catalogs.iceberg, &self.catalogs.unity);
        Ok(match kind {
            CatalogKind::Glue => Arc::new(self.glue(None)?),
            CatalogKind::Iceberg => Arc::new(IcebergRest::new(api(
                iceberg,
                kind,
                ("v1/oauth/tokens", "catalog"),
            )?)),
            CatalogKind::Unity => Arc::new(Unity(api(unity, kind, ("oidc/v1/token", "all-apis"))?)),
        })
    }

    /// A client of AWS Glue, with the credentials of S3 and by default its region.
    ///
    /// # Errors
    /// If the configuration is invalid, or has no region.
    pub fn glue(&self, region: Option<&str>) -> Result<Glue> {
        let (credentials, default_region) = self.aws_identity()?;
        let region = region
            .map(str::to_owned)
            .or(default_region)
            .ok_or_else(|| {
                invalid("Glue: no AWS region is configured".into())
                    .with_hint("set AWS_REGION or stores.s3.region")
            })?;
        let variables = ["AWS_ENDPOINT_URL_GLUE", "AWS_ENDPOINT_URL"].map(std::env::var);
        let custom = variables.into_iter().flatten().find(|url| !url.is_empty());
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        let endpoint =
            custom.unwrap_or_else(|| format!("https://glue.{region}.amazonaws.com{suffix}"));
        Ok(Glue {
            client: client()?,
            credentials,
            endpoint,
            region,
        })
    }
}
