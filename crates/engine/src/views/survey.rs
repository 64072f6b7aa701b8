//! Reads the status of views at one moment. Each table is visited once, after its inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_change::view::{InputFacts, Progress, ViewFacts, ViewState, ViewStatus};
use tidegate_change::{Code, Result, TableVersion};
use tidegate_cluster::coordinator::ClusterAccess;
use tidegate_cluster::metadata::{State, TableId};

use super::cache::ViewCache;
use super::stored::{FollowedInput, PlanCheck, StoredTable};
use crate::lineage::VIEW_PREFIX;
use crate::reader::Reader;

/// The status of several views.
#[derive(Debug, Default)]
pub struct ViewList {
    /// In name order.
    pub views: Vec<ViewStatus>,
    /// Whether a table that may be one of them could not be read.
    pub has_unread: bool,
}

/// Given a pipeline and its target, returns the table that it streams, and the next version that it will read.
pub type FlowPositions<'a> =
    Box<dyn Fn(&str, &str) -> Result<Option<(TableId, u64)>> + Send + Sync + 'a>;

/// One reading of the status of views.
pub struct ViewSurvey<'a> {
    reader: Reader,
    flows: FlowPositions<'a>,
    plan_check: Option<PlanCheck>,
    node: Option<(&'a ClusterAccess, Arc<State>)>,
    cache: Arc<ViewCache>,
    /// A table has none while its inputs are visited, which ends a cycle.
    visited: BTreeMap<String, Option<ViewStatus>>,
    now_ms: i64,
    /// Whether unread changes are searched for, which reads the log of each input.
    measures_lag: bool,
}

impl fmt::Debug for ViewSurvey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ViewSurvey").finish_non_exhaustive()
    }
}

impl<'a> ViewSurvey<'a> {
    /// Reads the logs of a data directory, and takes no lock.
    #[must_use]
    pub fn new(
        reader: Reader,
        flows: FlowPositions<'a>,
        plan_check: Option<PlanCheck>,
        now_ms: i64,
    ) -> Self {
        Self {
            reader,
            flows,
            plan_check,
            node: None,
            cache: Arc::default(),
            visited: BTreeMap::new(),
            now_ms,
            measures_lag: true,
        }
    }

    /// A survey of a data directory that is only asked for [`Self::obstacle`].
    #[must_use]
    pub fn of_obstacles(reader: Reader) -> Self {
        Self::new(reader, Box::new(|_, _| Ok(None)), None, 0)
    }

    /// The status of a view that is `failed`, `blocked` or `waiting`, without its lag. It reads only derived tables.
    ///
    /// # Errors
    /// As [`Self::status`].
    pub async fn obstacle(&mut self, name: &str) -> Result<Option<ViewStatus>> {
        self.measures_lag = false;
        let status = self.status(name).await?;
        Ok(status.filter(|status| status.state.is_failing() || status.state == ViewState::Waiting))
    }

    pub(crate) fn on_node(
        self,
        cluster: &'a ClusterAccess,
        state: Arc<State>,
        cache: Arc<ViewCache>,
    ) -> Self {
        cache.lock().advance(&state);
        Self {
            node: Some((cluster, state)),
            cache,
            ..self
        }
    }

    /// The status of a table, if it is a materialized view.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error of that table. An unreadable input makes the state `unknown`.
    pub async fn status(&mut self, name: &str) -> Result<Option<ViewStatus>> {
        if self
            .reader
            .summary(name)
            .is_some_and(|summary| !summary.has_query)
        {
            return Ok(None);
        }
        let table = self.read(name).await?;
        Ok(match table.view {
            Some(_) => self.visit(name, &table).await,
            None => None,
        })
    }

    /// All views, or those that depend on a table for which `is_source` holds. Such a table is no view itself.
    pub async fn list(&mut self, is_source: Option<&(dyn Fn(&str) -> bool + Sync)>) -> ViewList {
        let mut list = ViewList::default();
        for name in self.candidates() {
            if is_source.is_some_and(|is_source| is_source(&name)) {
                continue;
            }
            match self.read(&name).await {
                Ok(table) => {
                    let is_related = is_source.is_none_or(|is_source| {
                        table.sources.iter().any(|source| is_source(source))
                    });
                    if is_related && table.view.is_some() {
                        list.views.extend(self.visit(&name, &table).await);
                    }
                }
                Err(error) => {
                    tracing::debug!(table = name, %error, "failed to read the state of a possible view");
                    list.has_unread = true;
                }
            }
        }
        list
    }

    fn candidates(&self) -> BTreeSet<String> {
        if self.node.is_some() {
            return self.cache.lock().candidates.values().cloned().collect();
        }
        let names = self.reader.names_after(None);
        let names = names.filter(|name| {
            self.reader
                .summary(name)
                .is_none_or(|summary| summary.has_query)
        });
        names
            .filter(|name| !name.starts_with(VIEW_PREFIX))
            .map(str::to_owned)
            .collect()
    }

    fn read<'b>(&'b self, name: &'b str) -> BoxFuture<'b, Result<Arc<StoredTable>>> {
        Box::pin(async move {
            let (id, _) = self.reader.identify(name)?;
            let head = self
                .node
                .as_ref()
                .map(|(_, state)| state.tables.get(&id).and_then(|table| table.head));
            let cached = self.cache.lock().tables.get(&id).cloned();
            if let Some(table) =
                cached.filter(|table| head.is_none_or(|head| head == Some(table.version)))
            {
                return Ok(table);
            }
            let snapshot = match &self.node {
                Some((cluster, _)) => cluster.known_snapshot(name).await?,
                None => Arc::new(self.reader.snapshot(name, None).await?),
            };
            let table =
                Arc::new(StoredTable::read(&self.reader, name, &snapshot, self.plan_check).await?);
            self.cache.lock().tables.insert(id, Arc::clone(&table));
            Ok(table)
        })
    }

    fn visit<'b>(
        &'b mut self,
        name: &'b str,
        table: &'b StoredTable,
    ) -> BoxFuture<'b, Option<ViewStatus>> {
        Box::pin(async move {
            if let Some(status) = self.visited.get(name) {
                return status.clone();
            }
            self.visited.insert(name.to_owned(), None);
            let mut inputs = Vec::new();
            for input in &table.inputs {
                let (progress, status) = match self.visit_input(name, table, input).await {
                    Ok(found) => found,
                    Err(error) if error.code() != Code::TableNotFound => {
                        tracing::debug!(table = input.name, %error, "failed to read an input of a view");
                        (Progress::Unreadable, None)
                    }
                    Err(_) => (Progress::Dropped, None),
                };
                let name = input
                    .name
                    .strip_prefix(VIEW_PREFIX)
                    .unwrap_or(&input.name)
                    .to_owned();
                inputs.push(InputFacts {
                    name,
                    progress,
                    status,
                });
            }
            let flow = ViewFacts {
                interval: Some(Duration::ZERO),
                ..ViewFacts::default()
            };
            let facts = table.view.as_ref().unwrap_or(&flow);
            let status = Some(ViewStatus::decide(name, facts, &inputs, self.now_ms));
            self.visited.insert(name.to_owned(), status.clone());
            status
        })
    }

    async fn visit_input(
        &mut self,
        name: &str,
        table: &StoredTable,
        input: &FollowedInput,
    ) -> Result<(Progress, Option<ViewStatus>)> {
        if !self.measures_lag {
            let summary = self.reader.summary(&input.name);
            if summary.is_some_and(|summary| !summary.has_query) {
                return Ok((Progress::Complete, None));
            }
            let latest = self.read(&input.name).await?;
            return Ok((Progress::Complete, self.visit(&input.name, &latest).await));
        }
        let mut positions = Vec::new();
        for pipeline in &table.pipelines {
            positions.extend((self.flows)(pipeline, name)?);
        }
        positions.retain(|(source, _)| source.0 == input.id);
        let passed = positions
            .iter()
            .map(|(_, next)| TableVersion(next.saturating_sub(1)))
            .min();
        // A flow is never behind a table that it only looks up.
        let is_followed = table.view.is_some() || passed.is_some();
        if !is_followed && self.reader.identify(&input.name).is_err() {
            return Ok((Progress::Complete, None));
        }
        let latest = self.read(&input.name).await?;
        let progress = if is_followed {
            input.progress(&self.reader, &latest, passed).await?
        } else {
            Progress::Complete
        };
        Ok((progress, self.visit(&input.name, &latest).await))
    }
}
