//! The tables and views that a caller may see: the source of `SHOW`, `information_schema` and Flight SQL's metadata.
//!
//! Names and kinds come from the control plane. A table is opened only if its last commit recorded no summary.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tidegate_cluster::metadata::SpecSummary;
use tidegate_engine::Reader;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::lineage::VIEW_PREFIX;

use super::table_of;
use crate::session::Namespace;

/// Reading a log mostly waits for the object store.
pub(crate) const CONCURRENT_READS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableType {
    Managed,
    External,
    View,
    MaterializedView,
}

impl TableType {
    pub(crate) fn is_table(self) -> bool {
        matches!(self, Self::Managed | Self::External)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Managed => "MANAGED",
            Self::External => "EXTERNAL",
            Self::View => "VIEW",
            Self::MaterializedView => "MATERIALIZED_VIEW",
        }
    }
}

/// A table or a view.
#[derive(Clone, Debug)]
pub(crate) struct CatalogEntry {
    /// The table that holds its rows, or the query of a logical view.
    pub(crate) table: String,
    pub(crate) namespace: Namespace,
    /// The last part of its name.
    pub(crate) name: String,
}

impl CatalogEntry {
    fn from_table(table: &str) -> Self {
        let (namespace, name) =
            Namespace::of_table(table.strip_prefix(VIEW_PREFIX).unwrap_or(table));
        Self {
            table: table.to_owned(),
            namespace,
            name: name.to_owned(),
        }
    }

    /// The view with this full name, or else the table, whether or not it exists.
    pub(crate) fn find(reader: &Reader, full_name: &str) -> Self {
        Self::from_table(table_of(reader, full_name).as_deref().unwrap_or(full_name))
    }

    /// The name that roles and messages use.
    pub(crate) fn full_name(&self) -> &str {
        self.table.strip_prefix(VIEW_PREFIX).unwrap_or(&self.table)
    }

    pub(crate) fn is_logical_view(&self) -> bool {
        self.table.starts_with(VIEW_PREFIX)
    }

    pub(crate) fn table_type(&self, summary: SpecSummary) -> TableType {
        if self.is_logical_view() {
            TableType::View
        } else if summary.has_query && !summary.is_streaming {
            TableType::MaterializedView
        } else if summary.is_external {
            TableType::External
        } else {
            TableType::Managed
        }
    }

    /// A table that cannot be read is listed as an ordinary one, so that its error can be found.
    async fn summary(&self, reader: &Reader) -> SpecSummary {
        if let Some(summary) = reader.summary(&self.table) {
            return summary;
        }
        let resolved = reader.resolved(&self.table).await;
        resolved
            .map(|resolved| SpecSummary::from_spec(&resolved.spec))
            .unwrap_or_default()
    }
}

pub(crate) fn visible_entries(reader: &Reader, caller: &Caller) -> Vec<CatalogEntry> {
    let entries = reader.names_after(None).map(CatalogEntry::from_table);
    entries
        .filter(|entry| caller.allows(Permission::Inspect(entry.full_name())))
        .collect()
}

/// A schema exists while it has a table or a view. The default one always exists.
pub(crate) fn schemas_of(entries: &[CatalogEntry]) -> BTreeSet<Namespace> {
    let used = entries.iter().map(|entry| entry.namespace.clone());
    used.chain([Namespace::default()]).collect()
}

pub(crate) fn catalogs_of(entries: &[CatalogEntry]) -> BTreeSet<String> {
    schemas_of(entries)
        .into_iter()
        .map(|schema| schema.catalog)
        .collect()
}

/// Adds the summaries, and removes the private tables.
pub(crate) fn summarize_public(
    reader: &Reader,
    entries: Vec<CatalogEntry>,
) -> BoxFuture<'_, Vec<(CatalogEntry, SpecSummary)>> {
    let reads = stream::iter(entries).map(move |entry| async move {
        let summary = entry.summary(reader).await;
        (!summary.is_private).then_some((entry, summary))
    });
    reads
        .buffered(CONCURRENT_READS)
        .filter_map(std::future::ready)
        .collect()
        .boxed()
}
