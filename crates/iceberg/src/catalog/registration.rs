//! What each catalog was last told, stored beside the table. Vacuum keeps that version, and the lag is counted from it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Digest, Error, Result, TableVersion};
use tidegate_delta::TableRoot;
use tidegate_delta::actions::SPEC_DOMAIN;

use super::location::shared_location;
use super::{Catalog, CatalogKind, Entry, Listing};
use crate::publication::{read_json, write_json};
use crate::{LOG_TARGET, names};

/// It is stored after the catalog is updated, so it never overstates what vacuum may delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) table: Entry,
    /// The Iceberg metadata file.
    pub(crate) number: u64,
    pub(crate) version: TableVersion,
    /// Identifies what the entry says. None before the first call has succeeded, whose response may have been lost.
    #[serde(default = "unknown_content")]
    content: Option<Digest>,
    /// Whether the entry was reported for having the Delta table's location.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    shares_location: bool,
    /// Whether the spec asked for that location, which an earlier release used by default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_chosen: bool,
}

/// Storage format 3 did not record it.
#[expect(clippy::unnecessary_wraps, reason = "the default of an optional field")]
fn unknown_content() -> Option<Digest> {
    Some(Digest::of(&[]))
}

fn path(kind: CatalogKind) -> &'static str {
    match kind {
        CatalogKind::Glue => names::GLUE,
        CatalogKind::Iceberg => names::ICEBERG_REST,
        CatalogKind::Unity => names::UNITY,
    }
}

impl Registration {
    pub(crate) async fn read(root: &TableRoot, kind: CatalogKind) -> Result<Option<Self>> {
        read_json(root, path(kind)).await
    }

    pub(super) fn shares_by_default(&self) -> bool {
        self.shares_location && !self.is_chosen
    }

    /// The version that an entry is known to describe.
    pub(crate) async fn version_in(
        root: &TableRoot,
        entry: &Entry,
    ) -> Result<Option<TableVersion>> {
        let known = Self::read(root, entry.kind).await?;
        Ok(known
            .filter(|known| known.table == *entry && known.content.is_some())
            .map(|known| known.version))
    }

    fn of(entry: &Entry, table: Listing<'_>) -> Result<Self> {
        let (published, metadata) = (
            table.published.filter(|_| entry.kind.is_iceberg()),
            &table.snapshot.metadata,
        );
        let content = match published {
            Some(_) => table.metadata_url()?,
            None => format!(
                "{} {} {:?}",
                table.location, metadata.schema_string, metadata.partition_columns
            ),
        };
        let shares_location = entry.kind.is_iceberg() && table.entry_location.is_none();
        let resolved: Option<ResolvedSpec> = match shares_location {
            true => table.snapshot.domain(SPEC_DOMAIN)?,
            false => None,
        };
        Ok(Self {
            table: entry.clone(),
            number: published.map_or(0, |published| published.number),
            version: published.map_or(table.snapshot.version, |published| published.version),
            content: Some(Digest::of(content.as_bytes())),
            shares_location,
            is_chosen: resolved.is_some_and(|own| own.spec.iceberg_location.is_some()),
        })
    }
}

/// The entry that a table may have in a kind of catalog.
///
/// # Errors
/// A storage error.
pub async fn registered(root: &TableRoot, kind: CatalogKind) -> Result<Option<Entry>> {
    Ok(Registration::read(root, kind)
        .await?
        .map(|known| known.table))
}

/// Forgets a table's entries without calling any catalog.
///
/// # Errors
/// A storage error.
pub async fn forget_registrations(root: &TableRoot) -> Result<()> {
    for kind in CatalogKind::ALL {
        root.delete(path(kind)).await?;
    }
    Ok(())
}

/// Brings an entry up to date. Unless it `checks`, the catalog is called only if the entry must change.
///
/// # Errors
/// Those of [`Catalog::put`], or a storage error.
pub async fn register(
    catalog: &dyn Catalog,
    entry: &Entry,
    table: Listing<'_>,
    checks: bool,
) -> Result<()> {
    let (root, path, next) = (
        table.root,
        path(entry.kind),
        Registration::of(entry, table)?,
    );
    let known = Registration::read(root, entry.kind).await?;
    if let Some(former) = known.as_ref().filter(|known| known.table != *entry) {
        let message = format!(
            "{}: the former entry {} has yet to be deleted",
            entry.label(),
            former.table
        );
        return Err(Error::new(Code::Unavailable, message));
    }
    if next.shares_location && !known.as_ref().is_some_and(|known| known.shares_location) {
        tracing::warn!(target: LOG_TARGET, "{}: {}", entry.label(), shared_location());
    }
    if checks
        || known
            .as_ref()
            .is_none_or(|known| known.content != next.content)
    {
        if known.is_none() {
            write_json(
                root,
                path,
                &Registration {
                    content: None,
                    ..next.clone()
                },
            )
            .await?;
        }
        if let Some(separate) = table.entry_location.filter(|_| entry.kind.is_iceberg()) {
            separate.write(table).await?;
        }
        match catalog.put(entry, table).await {
            Ok(true) => {}
            Ok(false) => return Ok(()),
            Err(error) => {
                // No entry names a version then, so vacuum need not keep one. Any other error may hide one that does.
                if matches!(error.code(), Code::TableExists | Code::NotFound) {
                    root.delete(path).await?;
                }
                return Err(error.context(entry.label()));
            }
        }
    }
    match known.as_ref() == Some(&next) {
        true => Ok(()),
        false => write_json(root, path, &next).await,
    }
}

/// Deletes an entry. If that fails, it stays registered and vacuum keeps its version, unless the catalog never
/// confirmed it.
///
/// # Errors
/// Those of the catalog, or a storage error.
pub async fn deregister(
    catalog: Result<Arc<dyn Catalog>>,
    entry: &Entry,
    root: &TableRoot,
    location: &str,
) -> Result<()> {
    let deleted = async { catalog?.delete(entry, location).await }.await;
    let (path, mut hint) = (path(entry.kind), entry.removal_advice());
    if deleted.is_ok() || Registration::version_in(root, entry).await?.is_none() {
        root.delete(path).await?;
    } else {
        hint =
            format!("this is retried; to give up, {hint}, and delete the file {location}/{path}");
    }
    deleted.map_err(|e| {
        e.context(format!("failed to delete {}", entry.label()))
            .with_hint(hint)
    })
}
