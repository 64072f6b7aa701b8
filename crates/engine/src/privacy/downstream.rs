//! Reads the tables that hold rows of a table, directly or through others.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use serde::de::IgnoredAny;
use tidegate_change::{Code, Result};
use tidegate_cluster::metadata::State;
use tidegate_privacy::erasure::downstream::{
    Downstream, TracedTable, find_links, in_dependency_order,
};
use tidegate_privacy::erasure::facts::ViewKind;

use super::consumers::Pipelines;
use super::table_inputs::{InputsCache, lineage_facts};
use crate::lineage::StoredView;
use crate::reader::{Reader, resolved_spec};

/// Tables whose logs are read concurrently. Each holds its list of files meanwhile.
const CONCURRENT_READS: usize = 4;

async fn read_table(reader: &Reader, name: &str) -> Result<TracedTable> {
    let snapshot = reader.snapshot(name, None).await?;
    let resolved = resolved_spec(name, &snapshot)?;
    let view = match StoredView::<IgnoredAny>::of(&resolved.spec) {
        Ok(None) => None,
        Ok(Some(view)) if view.is_streaming => Some(ViewKind::Streaming),
        // The view's refresh reports an invalid definition.
        Ok(Some(_)) | Err(_) => Some(ViewKind::Materialized),
    };
    Ok(TracedTable {
        id: snapshot.metadata.id.clone(),
        resolved,
        lineage: lineage_facts(&snapshot)?,
        view,
        links: Vec::new(),
    })
}

pub(super) async fn read_downstream(
    reader: &Reader,
    state: &State,
    cache: &InputsCache,
    pipelines: &Pipelines,
    root: &str,
) -> Result<Downstream> {
    cache.forget_dropped_tables(state);
    let mut unreadable = Vec::new();
    let mut names = Vec::from_iter(reader.names_after(None).map(str::to_owned));
    names.retain(|name| name != root);
    let reads = Vec::from_iter(
        names
            .iter()
            .map(|name| cache.read(reader, state, name).boxed()),
    );
    let recorded = read_all(&names, reads, &mut unreadable).await;
    let table = read_table(reader, root).await?;
    let mut siblings = pipelines.of_same_source(root)?;
    siblings.retain(|sibling| !sibling.is_uncertain);
    let same_source = Vec::from_iter(siblings.into_iter().map(|sibling| sibling.table));
    let linked = find_links(root, &table.id, recorded, &same_source, |input| {
        pipelines.feed_readers(input)
    })?;

    let names = Vec::from_iter(linked.keys().cloned());
    let reads = Vec::from_iter(names.iter().map(|name| read_table(reader, name).boxed()));
    let mut tables = read_all(&names, reads, &mut unreadable).await;
    for (name, links) in linked {
        if let Some(table) = tables.get_mut(&name) {
            table.links = links;
        }
    }
    Ok(Downstream {
        root: table,
        tables: in_dependency_order(tables),
        unreadable,
    })
}

/// Runs one read for each of the named tables. Omits those that were dropped, and adds the other failures to `unreadable`.
async fn read_all<T>(
    names: &[String],
    reads: Vec<BoxFuture<'_, Result<T>>>,
    unreadable: &mut Vec<(String, String)>,
) -> BTreeMap<String, T> {
    let results: Vec<_> = stream::iter(reads)
        .buffered(CONCURRENT_READS)
        .collect()
        .await;
    let mut tables = BTreeMap::new();
    for (name, result) in names.iter().cloned().zip(results) {
        match result {
            Ok(table) => drop(tables.insert(name, table)),
            Err(error) if error.code() == Code::TableNotFound => {}
            Err(error) => {
                tracing::warn!(table = name, %error, "failed to check whether a table is derived from an erased one");
                unreadable.push((name, error.to_string()));
            }
        }
    }
    tables
}
