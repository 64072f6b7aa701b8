//! The catalog servers in which tables are registered. A spec names only a place in them, and never a URL or a secret.

use serde::{Deserialize, Serialize};

use super::SecretPlace;

/// The catalog servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Catalogs {
    /// An Iceberg REST catalog.
    pub iceberg: CatalogServer,
    /// A Unity Catalog server or Databricks workspace.
    pub unity: CatalogServer,
}

/// How a catalog server is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CatalogServer {
    /// Its URL.
    pub url: Option<String>,
    /// A bearer token.
    pub token: Option<SecretPlace>,
    /// The id of an OAuth client.
    pub client_id: Option<String>,
    /// Its secret.
    pub client_secret: Option<SecretPlace>,
    /// The OAuth token endpoint, if it is not the server's own.
    pub token_url: Option<String>,
    /// The OAuth scope.
    pub scope: Option<String>,
    /// Whether credentials may be sent to another machine without encryption.
    pub allow_http: bool,
    /// Whether an entry that the server cannot update is deleted and created again.
    pub recreate: bool,
}
