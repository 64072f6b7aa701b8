//! The graph of the tables that a table is derived from, and how far each is behind its inputs.

use std::collections::{BTreeSet, VecDeque};

use futures::future::BoxFuture;
use tidegate_apply::erasure::Erasures;
use tidegate_change::{Code, Result, TableVersion};

use crate::access::{Caller, Permission};
use crate::embedded::TableEngine;
use crate::embedded::checkpoints::FeedPosition;
use crate::lineage::{Lineage, LineageEdge, changes_rows};
use crate::reader::Reader;
use crate::views::pipelines_of;

/// Returns how far a pipeline has read the feed from which it writes a table, given the names of both.
pub type FeedPositions<'a> = &'a (dyn Fn(&str, &str) -> Result<Option<FeedPosition>> + Sync);

impl Reader {
    /// The direct and then the indirect inputs of a table, as far as the caller may inspect them.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub fn upstream<'a>(
        &'a self,
        table: &'a str,
        caller: &'a Caller,
        feeds: FeedPositions<'a>,
    ) -> BoxFuture<'a, Result<Vec<LineageEdge>>> {
        Box::pin(async move {
            let mut edges = Vec::new();
            let mut seen = BTreeSet::from([table.to_owned()]);
            let mut pending = VecDeque::from([table.to_owned()]);
            while let Some(table) = pending.pop_front() {
                let direct = match self.direct_inputs(&table, caller, feeds).await {
                    // An unreadable input must not keep the tables that read it from being described.
                    Err(error) if !edges.is_empty() => {
                        tracing::warn!(table, %error, "failed to read the lineage of an input");
                        continue;
                    }
                    direct => direct?,
                };
                for edge in direct {
                    if edge.latest_version.is_some() && seen.insert(edge.input.clone()) {
                        pending.push_back(edge.input.clone());
                    }
                    edges.push(edge);
                }
            }
            Ok(edges)
        })
    }

    async fn direct_inputs(
        &self,
        table: &str,
        caller: &Caller,
        feeds: FeedPositions<'_>,
    ) -> Result<Vec<LineageEdge>> {
        let snapshot = self.scan(table, None).await?.snapshot;
        let Some(mut lineage) = Lineage::of(&snapshot)? else {
            return Ok(Vec::new());
        };
        lineage
            .inputs
            .retain(|input| input.name != table && caller.allows(Permission::Inspect(&input.name)));
        let pipelines = pipelines_of(&snapshot);
        let mut positions = Vec::new();
        for pipeline in &pipelines {
            positions.extend(feeds(pipeline, table)?);
        }
        let mut edges = Vec::new();
        for input in lineage.inputs {
            // A flow commits nothing for versions whose rows it filters out, so its checkpoint can be further.
            let streamed = positions
                .iter()
                .filter(|position| position.source.0 == input.id);
            let passed = streamed
                .map(|position| position.next_version.saturating_sub(1))
                .min();
            let read_version = TableVersion(input.version.max(passed.unwrap_or_default()));
            let latest_version = match self.identify(&input.name) {
                Ok((id, _)) if id.0 == input.id => self.log(&input.name)?.latest_version().await?,
                Err(error) if error.code() != Code::TableNotFound => return Err(error),
                _ => None,
            };
            let is_followed = pipelines.is_empty() || passed.is_some();
            let behind_since_ms = match latest_version.filter(|_| is_followed) {
                Some(latest) => {
                    self.first_change_ms(&input.name, read_version, latest)
                        .await?
                }
                None => None,
            };
            edges.push(LineageEdge {
                table: table.to_owned(),
                input: input.name,
                read_version,
                latest_version,
                behind_since_ms,
            });
        }
        Ok(edges)
    }

    /// The time of the first commit after one version, and up to another, that changed rows. If the log no longer has
    /// those commits, it is the time of its oldest one.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub async fn first_change_ms(
        &self,
        table: &str,
        after: TableVersion,
        until: TableVersion,
    ) -> Result<Option<i64>> {
        let log = self.log(table)?;
        let mut first = after.0 + 1;
        if first <= until.0 && log.read_slot(TableVersion(first)).await?.is_none() {
            first = Erasures::of(&log.snapshot(None).await?)?.resume_at(first);
        }
        for version in (first..=until.0).map(TableVersion) {
            let changed = match log.read_commit_if_there(version).await? {
                Some(commit) if commit.actions.iter().any(changes_rows) => version,
                Some(_) => continue,
                None => log
                    .commit_range()
                    .await?
                    .map_or(until, |(oldest, _)| oldest),
            };
            return log.timestamp_of(changed).await.map(Some);
        }
        Ok(None)
    }
}

impl TableEngine {
    /// [`Reader::upstream`] with the positions of this node's pipelines.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub async fn upstream(&self, table: &str, caller: &Caller) -> Result<Vec<LineageEdge>> {
        let feeds = |pipeline: &str, table: &str| self.feed_position(pipeline, table);
        self.reader().upstream(table, caller, &feeds).await
    }

    pub(crate) fn feed_position(
        &self,
        pipeline: &str,
        table: &str,
    ) -> Result<Option<FeedPosition>> {
        let state = self.member().state();
        match self
            .options
            .checkpoint_reader
            .zip(state.pipelines.get(pipeline))
        {
            Some((read, record)) => Ok(read(record, table)?.and_then(|inputs| inputs.feed)),
            None => Ok(None),
        }
    }
}
