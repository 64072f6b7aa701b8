//! Lists and forgets the sources of a table's numbered batches. `log::sources` stores them in the Delta log.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableSnapshot;
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1::TableSource;

use super::TableNotes;
use crate::coordinator::log::marks;
use crate::coordinator::log::sources;
use crate::metadata::{LogProgress, PIPELINE_PREFIX, State, TableId};

/// The operation in the table's history.
const OPERATION: &str = "FORGET SOURCES";

/// The sources of a version, in name order.
///
/// # Errors
/// `CORRUPT` if its domains are invalid.
pub fn sources_of(snapshot: &TableSnapshot) -> Result<Vec<TableSource>> {
    let producers = sources::read(snapshot)?;
    let mut sources: Vec<_> = producers
        .iter()
        .map(|(name, producer)| TableSource {
            source: name.clone(),
            producer_epoch: producer.producer_epoch,
            highest_number: producer.forgotten,
            last_batch_at: producer.time_ms.map(timestamp),
        })
        .collect();
    let (_, latest) = marks::read_marks(snapshot)?;
    for mark in latest {
        if let Some(sequence) = mark.sequence
            && let Ok(index) = sources.binary_search_by(|known| known.source.cmp(&sequence.source))
        {
            let source = &mut sources[index];
            source.highest_number = source.highest_number.max(Some(sequence.number));
            source.last_batch_at = Some(timestamp(mark.time_ms));
        }
    }
    Ok(sources)
}

impl TableNotes {
    /// Removes the numbers and epochs of sources, as one new version. Returns the names that the table had.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, `UNSUPPORTED` before the cluster's upgrade, `INVALID_ARGUMENT` for the source
    /// of an existing pipeline, or a storage error.
    pub fn forget_sources<'a>(
        &'a self,
        name: &'a str,
        sources: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let (id, _) = self.cluster.table_named(name).await?;
            let state = self.cluster.state().await?;
            reject_pipelines(&state, name, sources)?;
            self.committer
                .retry_beside_jobs(&id, name, || self.try_forget(&id, name, sources))
                .await
        })
    }

    /// Returns None if another commit was first.
    async fn try_forget(
        &self,
        id: &TableId,
        name: &str,
        sources: &[String],
    ) -> Result<Option<Vec<String>>> {
        let (table, _) = self.reconciler.writable_head(id, name).await?;
        let mut known: BTreeSet<String> = sources.iter().cloned().collect();
        known.retain(|source| table.producers.contains_key(source));
        if known.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let remaining = LogProgress::without_sources(&table, sources);
        let mut actions = sources::actions(&table.producers, &remaining.producers)?;
        actions.extend(marks::edit_actions(&table, &remaining.marks)?);
        let version = self
            .committer
            .commit_progress(id, &table, OPERATION, actions, remaining)
            .await?;
        Ok(version.map(|version| {
            tracing::info!(table = name, %version, sources = known.len(), "sources forgotten");
            known.into_iter().collect()
        }))
    }
}

fn reject_pipelines(state: &State, table: &str, sources: &[String]) -> Result<()> {
    let mut pipelines = sources
        .iter()
        .filter_map(|source| source.strip_prefix(PIPELINE_PREFIX));
    let Some(pipeline) = pipelines.find(|name| state.pipelines.contains_key(*name)) else {
        return Ok(());
    };
    let message = format!(
        "table {table}: source {PIPELINE_PREFIX}{pipeline} belongs to an existing pipeline"
    );
    let hint = format!("keep this source, or run `tidegate pipeline drop {pipeline}` first");
    Err(Error::new(Code::InvalidArgument, message).with_hint(hint))
}
