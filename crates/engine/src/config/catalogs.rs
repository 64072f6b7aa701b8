//! The catalog servers in which tables are registered. A spec names only a place in them, and never a URL or a secret.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SecretPlace;

/// The catalog servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Catalogs {
    /// An Iceberg REST catalog.
    pub iceberg: CatalogServer,
    /// A Unity Catalog server or Databricks workspace.
    pub unity: CatalogServer,
}

/// How a catalog server is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CatalogServer {
    /// The server, without `/api/2.1/unity-catalog` or `/v1`.
    pub url: Option<String>,
    /// A bearer token (a secret).
    pub token: Option<SecretPlace>,
    /// An OAuth client, instead of a token.
    pub client_id: Option<String>,
    /// The OAuth client's secret.
    pub client_secret: Option<SecretPlace>,
    /// The OAuth token endpoint. Defaults to `/oidc/v1/token` on a Unity server, and `/v1/oauth/tokens` on an Iceberg
    /// server.
    pub token_url: Option<String>,
    /// The OAuth scope. Defaults to `all-apis` for Unity, and `catalog` for Iceberg.
    pub scope: Option<String>,
    /// Send credentials to another machine over `http://`.
    pub allow_http: bool,
    /// Create an entry again if the server cannot update it.
    pub recreate: bool,
}
