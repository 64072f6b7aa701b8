//! Catalogs through which engines find a table by name.
//!
//! `glue`, `iceberg_rest` and `unity` implement [`Catalog`], over the HTTP calls of `api`. `registration` records what each
//! was last told, and `location` keeps entries outside the Delta table.
//! `rest` is the other direction: the catalog that a node serves.

pub(crate) mod api;
pub(crate) mod glue;
mod glue_entry;
pub(crate) mod iceberg_rest;
pub(crate) mod location;
pub(crate) mod registration;
pub mod rest;
pub(crate) mod unity;
mod unity_entry;

use std::fmt;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::quoting::shell_word;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_delta::{TableRoot, TableSnapshot};

use self::location::EntryLocation;
use crate::names;
use crate::publication::latest::Published;

/// A kind of catalog. A table has at most one entry in each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogKind {
    /// AWS Glue, for the Iceberg table.
    #[default]
    Glue,
    /// An Iceberg REST catalog, for the Iceberg table.
    Iceberg,
    /// Unity Catalog, for the Delta table.
    Unity,
}

impl CatalogKind {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Glue, Self::Iceberg, Self::Unity];

    /// Its name in results and options.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Glue => "glue",
            Self::Iceberg => "iceberg",
            Self::Unity => "unity",
        }
    }

    /// The field of a spec that registers a table in it.
    #[must_use]
    pub fn field(self) -> &'static str {
        match self {
            Self::Glue => "glue_database",
            Self::Iceberg => "iceberg_catalog",
            Self::Unity => "unity_catalog",
        }
    }

    /// Whether its entries name an Iceberg metadata file.
    #[must_use]
    pub fn is_iceberg(self) -> bool {
        self != Self::Unity
    }
}

/// The name of a table in a catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The kind of catalog.
    #[serde(default)]
    pub kind: CatalogKind,
    /// The catalog or warehouse on its server; Glue has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub catalog: String,
    /// The database, schema or namespace.
    pub database: String,
    /// The name within it.
    pub name: String,
}

impl Entry {
    /// The entry of a table, given the value of the kind's [field](CatalogKind::field). Glue and Unity Catalog have
    /// lowercase names without dots.
    #[must_use]
    pub fn new(kind: CatalogKind, place: &str, table: &str) -> Self {
        let plain = |name: &str| name.to_lowercase().replace('.', "_");
        let (namespace, name) = rest::split(table);
        let (catalog, database, name) = match kind {
            CatalogKind::Glue => ("", place.to_owned(), plain(table)),
            CatalogKind::Iceberg => (place, namespace.to_owned(), name.to_owned()),
            CatalogKind::Unity => (place, plain(namespace), plain(name)),
        };
        Self {
            kind,
            catalog: catalog.to_owned(),
            database,
            name,
        }
    }

    /// The entries that a table's spec asks for.
    #[must_use]
    pub fn wanted(table: &str, spec: &TableSpec) -> Vec<Self> {
        let places = [
            &spec.glue_database,
            &spec.iceberg_catalog,
            &spec.unity_catalog,
        ];
        let entry =
            |(kind, place): (_, &Option<String>)| Some(Self::new(kind, place.as_ref()?, table));
        CatalogKind::ALL
            .into_iter()
            .zip(places)
            .filter_map(entry)
            .collect()
    }

    /// How messages refer to it.
    fn label(&self) -> String {
        let kind = match self.kind {
            CatalogKind::Glue => "Glue",
            CatalogKind::Iceberg => "Iceberg catalog",
            CatalogKind::Unity => "Unity Catalog",
        };
        format!("{kind} table {self}")
    }

    fn taken(&self) -> Error {
        Error::new(Code::TableExists, "exists, and belongs to another table").with_hint(format!(
            "choose another {}, or {}",
            self.kind.field(),
            self.removal_advice()
        ))
    }

    /// How to delete it without its files. An Iceberg engine's `DROP TABLE` may delete those.
    #[must_use]
    pub fn removal_advice(&self) -> String {
        let Self { database, name, .. } = self;
        match self.kind {
            CatalogKind::Glue => format!(
                "remove the entry with `aws glue delete-table --database-name {database} --name {name}`, never with DROP TABLE"
            ),
            CatalogKind::Iceberg => format!(
                "remove the entry with the request `DELETE /v1/PREFIX/namespaces/{}/tables/{name}?purgeRequested=false`, never with DROP TABLE",
                database.replace('.', "%1F")
            ),
            CatalogKind::Unity => format!(
                "remove the entry with `databricks tables delete {}` if it is an external table, which keeps its files",
                shell_word(&self.to_string())
            ),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.catalog.is_empty() {
            write!(f, "{}.", self.catalog)?;
        }
        write!(f, "{}.{}", self.database, self.name)
    }
}

/// A version of a table, as its entries describe it.
#[derive(Clone, Copy, Debug)]
pub struct Listing<'a> {
    /// The table's files.
    pub root: &'a TableRoot,
    /// The URL of the root.
    pub location: &'a str,
    /// The version.
    pub snapshot: &'a TableSnapshot,
    /// Its Iceberg publication, if it has one.
    pub published: Option<&'a Published>,
    /// The location of its Iceberg entries, unless that is the root.
    pub entry_location: Option<&'a EntryLocation>,
}

impl Listing<'_> {
    fn publication(&self) -> Result<&Published> {
        self.published
            .ok_or_else(|| Error::internal("an Iceberg entry has no publication"))
    }

    /// The URL of the metadata file that an Iceberg entry names.
    fn metadata_url(&self) -> Result<String> {
        let published = self.publication()?;
        Ok(match self.entry_location {
            Some(separate) => separate.metadata_url(published.number),
            None => published.url(),
        })
    }

    /// Whether a URL is that of a later metadata file, which another process has registered.
    async fn is_superseded_by(&self, url: Option<&str>) -> Result<bool> {
        match url.and_then(|url| {
            names::metadata_number(url).or_else(|| names::copy_number(url, self.location))
        }) {
            Some(later) if later > self.publication()?.number => {
                self.root.exists(&names::metadata(later)).await
            }
            _ => Ok(false),
        }
    }
}

/// A catalog of the user's. It never changes an entry that Tidegate did not make for the same location.
#[async_trait]
pub trait Catalog: fmt::Debug + Send + Sync {
    /// Creates or updates an entry. Returns false, and changes nothing, if it describes a later version.
    ///
    /// # Errors
    /// `TABLE_EXISTS` if the entry belongs to another table, `UNAVAILABLE` if the outcome is unknown, or the catalog's error.
    async fn put(&self, entry: &Entry, table: Listing<'_>) -> Result<bool>;

    /// Deletes the entry of the table at a location, without its files.
    ///
    /// # Errors
    /// The catalog's.
    async fn delete(&self, entry: &Entry, location: &str) -> Result<()>;
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
