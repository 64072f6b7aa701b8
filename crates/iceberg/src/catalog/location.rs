//! A location for catalog entries outside the Delta table.
//!
//! Catalogs and engines may delete everything below an entry's location. This one has only copies of the table's metadata
//! files, which refer to the manifests and data files in the table. A copy expires with its original.

use std::collections::BTreeSet;

use tidegate_change::{Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_delta::TableRoot;

use super::registration::Registration;
use super::{Entry, Listing, rest};
use crate::format::metadata::TableMetadata;
use crate::names;
use crate::publication::{read_json, write_json};

/// The warning for a spec whose Iceberg entries have the Delta table's location.
#[must_use]
pub fn shared_location_warning(spec: &TableSpec) -> Option<Warning> {
    let has_entry = spec.iceberg_catalog.is_some() || spec.glue_database.is_some();
    (has_entry && spec.entry_base().is_none()).then(shared_location)
}

pub(super) fn shared_location() -> Warning {
    Warning::new(
        WarningCode::SharedIcebergLocation,
        "the catalog entry has the Delta table's location, so DROP TABLE or orphan file removal in an Iceberg engine \
         can delete the Delta log; set `iceberg_location: _iceberg`, or pass --iceberg-location to `tidegate mirror`",
    )
}

/// Where a table's entries are located.
#[derive(Clone, Debug)]
pub struct EntryLocation {
    /// Its path in the lake.
    pub directory: String,
    /// Its files.
    pub root: TableRoot,
    /// Its URL.
    pub url: String,
    /// The URL of the Delta table.
    pub table_url: String,
}

impl EntryLocation {
    /// Whether one of these entries was last registered with the Delta table's location as an earlier release's default.
    ///
    /// # Errors
    /// A storage error.
    pub async fn is_shared(table: &TableRoot, entries: &[Entry]) -> Result<bool> {
        for entry in entries.iter().filter(|entry| entry.kind.is_iceberg()) {
            let known = Registration::read(table, entry.kind).await?;
            if known.is_some_and(|known| known.shares_by_default()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A table's directory below `iceberg_location`. Polaris requires one level for each level of the namespace.
    #[must_use]
    pub fn directory_of(base: &str, table: &str) -> String {
        let (namespace, name) = rest::split(table);
        format!("{base}/{}/{name}", namespace.replace('.', "/"))
    }

    /// The directories to which a table's metadata has ever been copied.
    ///
    /// # Errors
    /// A storage error.
    pub async fn recorded(table: &TableRoot) -> Result<BTreeSet<String>> {
        Ok(read_json(table, names::ENTRY_DIRECTORIES)
            .await?
            .unwrap_or_default())
    }

    pub(super) fn metadata_url(&self, number: u64) -> String {
        format!("{}/{}", self.url, names::copy(number, &self.table_url))
    }

    /// Copies a table's published metadata file here.
    pub(super) async fn write(&self, table: Listing<'_>) -> Result<()> {
        // ORDER: the record comes first, so that vacuum and drop find every copy.
        let mut directories = Self::recorded(table.root).await?;
        if directories.insert(self.directory.clone()) {
            write_json(table.root, names::ENTRY_DIRECTORIES, &directories).await?;
        }
        let published = table.publication()?;
        let mut metadata = published.metadata.clone();
        metadata.location.clone_from(&self.url);
        let path = names::copy(published.number, &self.table_url);
        self.root.write(&path, metadata.encode()?).await
    }

    /// Whether the file that an entry names is missing. An engine that purged it may have deleted the manifests too.
    ///
    /// # Errors
    /// A storage error.
    pub async fn is_purged(&self, table: &TableRoot, entries: &[Entry]) -> Result<bool> {
        for entry in entries.iter().filter(|entry| entry.kind.is_iceberg()) {
            if let Some(known) = Registration::read(table, entry.kind).await?
                && !self
                    .root
                    .exists(&names::copy(known.number, &self.table_url))
                    .await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The paths of the table's files here, oldest first.
    ///
    /// # Errors
    /// A storage error.
    pub async fn files(&self) -> Result<Vec<String>> {
        let listed = self.root.list(names::METADATA_DIRECTORY).await?;
        let numbers = listed
            .iter()
            .filter_map(|file| names::copy_number(file.location.as_ref(), &self.table_url));
        Ok(BTreeSet::from_iter(numbers)
            .into_iter()
            .map(|number| names::copy(number, &self.table_url))
            .collect())
    }

    /// The Delta version that one of these files describes, unless the file is missing or corrupt.
    ///
    /// # Errors
    /// A storage error.
    pub async fn version_of(&self, path: &str) -> Result<Option<TableVersion>> {
        let metadata: Option<TableMetadata> = read_json(&self.root, path).await?;
        Ok(metadata.and_then(|metadata| metadata.snapshots.last()?.delta_version()))
    }

    /// The paths of the copies whose originals were deleted.
    ///
    /// # Errors
    /// A storage error.
    pub async fn expired_files(&self, table: &TableRoot) -> Result<Vec<String>> {
        // ORDER: an original exists before its copy.
        let mut copies = self.files().await?;
        let originals = table.list(names::METADATA_DIRECTORY).await?;
        let kept: BTreeSet<_> = originals
            .iter()
            .map(|file| names::metadata_number(file.location.as_ref()))
            .collect();
        copies.retain(|path| !kept.contains(&names::copy_number(path, &self.table_url)));
        Ok(copies)
    }
}
