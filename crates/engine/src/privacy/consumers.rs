//! The pipelines, flows and materialized views that read a table or its source, and so have copies of its rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use serde::Serialize;
use tidegate_apply::erasure::Erasures;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_cluster::metadata::{PipelineRecord, State, TableId};
use tidegate_privacy::erasure::downstream::Downstream;

use super::Eraser;
use super::downstream::read_downstream;
use super::shared_rejects;
use crate::embedded::checkpoints::CheckpointReader;
use crate::embedded::origin::{Relation, SourcedTable, in_other_pipelines, origin_of};
use crate::embedded::upkeep::unread::feed_offsets;
use crate::privacy::cascaded::Cascaded;

/// The tries to read the lineage. A table that is dropped while it is read looks damaged.
const LINEAGE_TRIES: u32 = 3;

/// The other tables that may have a table's rows.
pub(super) struct Consumers {
    pub tables: Vec<Consumer>,
    /// Name the tables for which that is unknown.
    pub warnings: Vec<Warning>,
}

/// A table that is filled from the erased one, or from the same source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Consumer {
    pub table: String,
    /// The pipeline or flow; none for a materialized view, which reads only the latest version.
    pub pipeline: Option<String>,
    /// The first version that it has not read, if it reads the feed.
    pub next_version: Option<u64>,
    /// Whether it needs a version that the erasure deletes.
    pub is_behind: bool,
    /// Whether its source may be a replica of this table's, or an unrelated clone. A cascade leaves it alone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_uncertain: bool,
    #[serde(skip)]
    pub is_running: bool,
}

/// The replicated state, with the function that reads its pipelines' checkpoints.
pub(super) struct Pipelines {
    state: Arc<State>,
    read_checkpoint: CheckpointReader,
}

impl Pipelines {
    /// Fails if there are pipelines but no reader, because a receipt must not omit their tables.
    fn new(state: Arc<State>, reader: Option<CheckpointReader>) -> Result<Self> {
        let read_checkpoint: CheckpointReader = match reader {
            Some(reader) => reader,
            None if state.pipelines.is_empty() => |_, _| Ok(None),
            None => {
                let message = "an erasure must read the checkpoints of the stored pipelines";
                return Err(Error::new(Code::Unsupported, message).with_hint(
                    "set OpenOptions::checkpoint_reader to tidegate_pipeline::table_inputs",
                ));
            }
        };
        Ok(Self {
            state,
            read_checkpoint,
        })
    }

    /// Reads the checkpoints that list a table's consumers, so that an erasure fails before it deletes any row.
    pub(super) fn check_readable(&self, table: &str) -> Result<()> {
        if let Some((id, _)) = self.state.table_named(table) {
            self.of_feed(id, 0)?;
        }
        self.of_same_source(table).map(drop)
    }

    /// The names of the paced pipelines that write a table.
    pub(super) fn paced_writers(&self, table: &str) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for (name, record) in &self.state.pipelines {
            // A flow answers requests too, but never waits with a batch.
            let is_paced =
                record.commit_requests.is_some() && !name.starts_with(crate::lineage::FLOW_PREFIX);
            if is_paced && (self.read_checkpoint)(record, table)?.is_some() {
                names.push(name.clone());
            }
        }
        Ok(names)
    }

    /// The readers of a table's feed. Those that have not come to version `needed` are behind.
    pub(super) fn of_feed(&self, source: &TableId, needed: u64) -> Result<Vec<Consumer>> {
        let mut found = Vec::new();
        for offset in feed_offsets(&self.state, source) {
            // The table of a dropped pipeline still has its copies.
            let record = self.state.pipelines.get(offset.pipeline);
            let passed = match record {
                Some(record) => self.passed(record, offset.table, source)?,
                None => 0,
            };
            let next = passed.max(offset.next_version);
            found.push(Consumer {
                table: offset.table.to_owned(),
                pipeline: Some(offset.pipeline.to_owned()),
                next_version: Some(next),
                is_behind: record.is_some() && next < needed,
                is_uncertain: false,
                is_running: record
                    .is_some_and(|record| record.definition.is_some() && !record.is_paused),
            });
        }
        found.sort_by(|a, b| a.table.cmp(&b.table));
        Ok(found)
    }

    /// The names of the tables that are filled from a table's feed.
    pub(super) fn feed_readers(&self, table: &str) -> Result<BTreeSet<String>> {
        let Some((id, _)) = self.state.table_named(table) else {
            return Ok(BTreeSet::new());
        };
        Ok(self
            .of_feed(id, 0)?
            .into_iter()
            .map(|reader| reader.table)
            .collect())
    }

    /// The other tables that a table's pipelines fill from its sources, such as a mirror's history table, or have filled
    /// under another name of a source. Then those that other pipelines fill from the same source tables.
    pub(super) fn of_same_source(&self, table: &str) -> Result<Vec<Consumer>> {
        let mut found = Vec::new();
        for (pipeline, record) in &self.state.pipelines {
            let Some(mut related) = (self.read_checkpoint)(record, table)? else {
                continue;
            };
            let mut others = Vec::new();
            for other in self
                .state
                .tables
                .values()
                .filter(|other| other.name != table)
            {
                let inputs = (self.read_checkpoint)(record, &other.name)?;
                others.push((&other.name, inputs.unwrap_or_default()));
            }
            related.former_tables.insert(table.to_owned());
            let mut names = BTreeSet::new();
            while let Some(position) = others.iter().position(|(name, inputs)| {
                related.former_tables.contains(*name)
                    || !inputs.former_tables.is_disjoint(&related.former_tables)
            }) {
                let (name, inputs) = others.swap_remove(position);
                related.sources.extend(inputs.sources);
                related.former_tables.extend(inputs.former_tables);
                related.former_tables.insert(name.clone());
                names.insert(name);
            }
            others.retain(|(_, inputs)| !inputs.sources.is_disjoint(&related.sources));
            names.extend(others.into_iter().map(|(name, _)| name));
            found.extend(names.into_iter().map(|name| Consumer {
                table: name.clone(),
                pipeline: Some(pipeline.clone()),
                ..Consumer::default()
            }));
            let target = SourcedTable {
                table: table.to_owned(),
                pipeline: pipeline.clone(),
                origin: origin_of(record)?,
                sources: related.sources,
            };
            for other in in_other_pipelines(&target, &self.state, self.read_checkpoint)? {
                if let Some(relation) = target.relation(&other)
                    && found
                        .iter()
                        .all(|known: &Consumer| known.table != other.table)
                {
                    found.push(Consumer {
                        table: other.table,
                        pipeline: Some(other.pipeline),
                        is_uncertain: relation == Relation::PossiblySame,
                        ..Consumer::default()
                    });
                }
            }
        }
        Ok(found)
    }

    /// The other tables that a table's pipelines write.
    fn of_same_pipeline(&self, table: &str) -> Result<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        for record in self.state.pipelines.values() {
            if (self.read_checkpoint)(record, table)?.is_none() {
                continue;
            }
            for other in self.state.tables.values() {
                if other.name != table && (self.read_checkpoint)(record, &other.name)?.is_some() {
                    found.insert(other.name.clone());
                }
            }
        }
        Ok(found)
    }

    /// What each of its pipelines fills a table from.
    pub(super) fn sources_of(&self, table: &str) -> Result<Vec<SourcedTable>> {
        let mut found = Vec::new();
        for (pipeline, record) in &self.state.pipelines {
            if let Some(inputs) = (self.read_checkpoint)(record, table)? {
                found.push(SourcedTable {
                    table: table.to_owned(),
                    pipeline: pipeline.clone(),
                    origin: origin_of(record)?,
                    sources: inputs.sources,
                });
            }
        }
        Ok(found)
    }

    /// A pipeline passes versions without changes in its checkpoint, and commits nothing to the table.
    fn passed(&self, record: &PipelineRecord, table: &str, source: &TableId) -> Result<u64> {
        let feed = (self.read_checkpoint)(record, table)?.and_then(|inputs| inputs.feed);
        Ok(feed
            .filter(|feed| feed.source == *source)
            .map_or(0, |feed| feed.next_version))
    }
}

pub(super) fn require_current(table: &str, consumers: &[Consumer]) -> Result<()> {
    let names = Vec::from_iter(
        consumers
            .iter()
            .filter(|own| own.is_behind)
            .filter_map(|own| own.pipeline.as_deref()),
    );
    if names.is_empty() {
        return Ok(());
    }
    let message = format!(
        "table {table}: the rows are deleted, but their files remain until these pipelines or flows have read that: {}",
        names.join(", ")
    );
    Err(Error::new(Code::ConsumerBehind, message)
        .with_hint("run them and repeat the erasure; with --force they must reload their tables"))
}

impl Eraser {
    pub(super) fn pipelines(&self) -> Result<Pipelines> {
        Pipelines::new(self.tables.member().state(), self.checkpoint_reader)
    }

    pub(super) fn downstream<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<Downstream>> {
        Box::pin(async move {
            let mut tries = 1;
            loop {
                let reader = self.tables.current_reader().await?;
                let state = self.tables.cluster().state().await?;
                let downstream = read_downstream(
                    &reader,
                    &state,
                    &self.table_inputs,
                    &self.pipelines()?,
                    table,
                )
                .await?;
                if downstream.unreadable.is_empty() || tries == LINEAGE_TRIES {
                    return Ok(downstream);
                }
                tries += 1;
            }
        })
    }

    /// All tables that depend on a table. The readers of its feed are behind unless they have come to version `needed`.
    pub(super) async fn consumers(&self, table: &str, needed: u64) -> Result<Consumers> {
        let (id, _) = self.tables.cluster().table_named(table).await?;
        let snapshot = self.tables.cluster().snapshot(table).await?;
        let erasures = Erasures::of(&snapshot)?;
        let cascaded = Cascaded::of(&snapshot)?;
        let pipelines = self.pipelines()?;
        let mut found = pipelines.of_feed(&id, needed)?;
        for reader in &mut found {
            let next = cascaded.resume_at(&reader.table, reader.next_version.unwrap_or_default());
            reader.is_behind &= erasures.resume_at(next) < needed;
        }
        found.extend(pipelines.of_same_source(table)?);
        let downstream = self.downstream(table).await?;
        let mut warnings = Vec::from_iter(unreadable_warning(&downstream.unreadable));
        // A mirror knows the table of every change.
        if downstream.root.resolved.spec.source.format != SourceFormat::Postgres {
            let mut others = pipelines.of_same_pipeline(table)?;
            others.retain(|name| found.iter().all(|consumer| consumer.table != *name));
            let reader = self.tables.current_reader().await?;
            warnings.extend(Box::pin(shared_rejects::warnings(&reader, &others)).await);
        }
        for (name, _) in downstream.tables {
            if found.iter().all(|consumer| consumer.table != name) {
                found.push(Consumer {
                    table: name,
                    ..Consumer::default()
                });
            }
        }
        Ok(Consumers {
            tables: found,
            warnings,
        })
    }
}

fn unreadable_warning(unreadable: &[(String, String)]) -> Option<Warning> {
    let names = Vec::from_iter(unreadable.iter().map(|(name, _)| name.as_str()));
    let message = format!(
        "failed to read these tables, which may be derived from this one and missing from `downstream`: {}; run \
         `tidegate verify TABLE` for each, and repeat the command",
        names.join(", ")
    );
    (!names.is_empty()).then(|| Warning::new(WarningCode::ErasureIncomplete, message))
}

#[cfg(test)]
mod tests {
    use tidegate_change::TableSpec;

    use super::*;
    use crate::embedded::checkpoints::{FeedPosition, TableInputs};
    use crate::embedded::{OpenOptions, TableEngine};

    /// A state with the tables of [`inputs`], and one pipeline.
    async fn state_with_pipeline() -> Arc<State> {
        let directory = tempfile::tempdir().unwrap();
        let embedded = TableEngine::open(directory.path(), OpenOptions::default())
            .await
            .unwrap();
        for name in ["people", "people_history", "orders", "unrelated"] {
            let text = format!("name: {name}\nkeys: [id]\nsequence_by: seq\n");
            embedded
                .create_table(TableSpec::from_yaml(&text).unwrap())
                .await
                .unwrap();
        }
        let mut state = State::clone(&embedded.member().state());
        state.pipelines.insert("shop".to_owned(), Arc::default());
        Arc::new(state)
    }

    fn inputs(_: &PipelineRecord, table: &str) -> Result<Option<TableInputs>> {
        let source = match table {
            "people" | "people_history" => "public.people",
            "orders" => "public.orders",
            _ => return Ok(None),
        };
        Ok(Some(TableInputs {
            former_tables: BTreeSet::new(),
            watermark_column: None,
            sources: [source.to_owned()].into(),
            feed: Some(FeedPosition {
                source: TableId("feed".to_owned()),
                next_version: 7,
            }),
        }))
    }

    #[tokio::test]
    async fn tables_with_the_same_source_are_consumers() {
        let pipelines = Pipelines::new(state_with_pipeline().await, Some(inputs)).unwrap();
        let consumers = pipelines.of_same_source("people").unwrap();
        let tables = Vec::from_iter(consumers.iter().map(|consumer| consumer.table.as_str()));
        assert_eq!(tables, ["people_history"]);
        assert_eq!(pipelines.of_same_source("unrelated").unwrap(), []);
    }

    #[tokio::test]
    async fn a_feed_position_counts_only_for_its_source() {
        let pipelines = Pipelines::new(state_with_pipeline().await, Some(inputs)).unwrap();
        let passed = |source: &str| {
            let source = TableId(source.to_owned());
            pipelines
                .passed(&PipelineRecord::default(), "orders", &source)
                .unwrap()
        };
        assert_eq!(passed("feed"), 7);
        assert_eq!(passed("recreated"), 0);
    }

    #[tokio::test]
    async fn stored_pipelines_require_a_checkpoint_reader() {
        let error = Pipelines::new(state_with_pipeline().await, None)
            .err()
            .unwrap();
        assert_eq!(error.code(), Code::Unsupported);
    }
}
