//! The views and flows that stop being current if a table is dropped or excluded.
//!
//! Unlike an erasure, this ignores tables that copied rows once. It therefore need not read the logs of the tables that a
//! pipeline writes without a transform, of which there can be many thousands.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PIPELINE_PREFIX, PipelineRecord, State, TableId, TableState};
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::lineage::{Lineage, STATE_PREFIX, VIEW_DEFINITION, VIEW_PREFIX};
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::spec::StreamSpec;

use crate::saved::definition;
use crate::spec::{self, empty_checkpoint};

/// Most names in a warning, so that it fits a confirmation dialog.
const NAMES_MAX: usize = 20;
/// Reading a log mostly waits for the object store.
const CONCURRENT_READS: usize = 16;

/// The pipelines that may have a transform, each with its tables that are known to have none.
type Transforming = BTreeMap<String, BTreeSet<String>>;

/// A view, or a table with the pipeline that writes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Dependent {
    table: String,
    pipeline: Option<String>,
}

/// Which views, flows and pipelines read each table.
#[derive(Debug, Default)]
pub struct Dependents {
    /// By the [`sql_name`] of the input, because that is how a query finds it again.
    readers: BTreeMap<String, BTreeSet<Dependent>>,
    unreadable: BTreeSet<String>,
}

impl Dependents {
    /// Reads the inputs of all views and flows. A table that cannot be read is named in every warning.
    ///
    /// # Errors
    /// `NOT_LEADER` without a quorum.
    pub fn load(host: &Host) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let state = host.sink.state().await?;
            let mut transforming = Transforming::new();
            for (name, record) in &state.pipelines {
                let plain = match definition::of_record(host, name, record) {
                    Ok(file) if !has_transform(&file) => continue,
                    file => file.and_then(|file| untransformed_tables(&file, record)),
                };
                // Without the file, each table's lineage decides.
                transforming.insert(name.clone(), plain.unwrap_or_default());
            }
            let mut reads = Vec::new();
            for table in state.tables.values() {
                if table.head.is_some() && !table.name.starts_with(STATE_PREFIX) {
                    reads.push(Self::load_table(host, &state, table, &transforming).boxed());
                }
            }
            let loaded: Vec<Self> = stream::iter(reads)
                .buffered(CONCURRENT_READS)
                .collect()
                .await;
            let mut dependents = Self::default();
            for table in loaded {
                dependents.unreadable.extend(table.unreadable);
                for (input, readers) in table.readers {
                    dependents.readers.entry(input).or_default().extend(readers);
                }
            }
            Ok(dependents)
        })
    }

    async fn load_table(
        host: &Host,
        state: &State,
        table: &TableState,
        transforming: &Transforming,
    ) -> Self {
        let mut dependents = Self::default();
        let added = if table.offsets.is_empty() {
            Box::pin(dependents.add_view(host, &table.name)).await
        } else {
            Box::pin(dependents.add_target(host, state, table, transforming)).await
        };
        if let Err(error) = added
            && error.code() != Code::TableNotFound
        {
            tracing::info!(table = table.name, %error, "failed to read the inputs of a table");
            dependents.unreadable.insert(table.name.clone());
        }
        dependents
    }

    /// A warning for each table with dependents that loses a source under a new pipeline file.
    pub(crate) async fn exclusion_warnings(
        host: &Host,
        spec: &StreamSpec,
        checkpoint: &Checkpoint,
    ) -> Result<Vec<String>> {
        let mut excluded = checkpoint.created_tables();
        excluded.retain(|(table, sources)| {
            sources.iter().any(|source| {
                spec.targets(source)
                    .iter()
                    .all(|target| target.name != *table)
            })
        });
        if excluded.is_empty() {
            return Ok(Vec::new());
        }
        let dependents = Self::load(host).await?;
        Ok(excluded
            .iter()
            .filter_map(|(table, _)| dependents.warning(table))
            .collect())
    }

    fn add(&mut self, input: &str, table: &str, pipeline: Option<&str>) {
        self.readers
            .entry(sql_name(input))
            .or_default()
            .insert(Dependent {
                table: table.strip_prefix(VIEW_PREFIX).unwrap_or(table).to_owned(),
                pipeline: pipeline.map(str::to_owned),
            });
    }

    async fn add_view(&mut self, host: &Host, table: &str) -> Result<()> {
        let (snapshot, spec) = host.sink.latest(table).await?;
        let Some(definition) = spec.properties.get(VIEW_DEFINITION) else {
            return Ok(());
        };
        let inputs = match Lineage::of(&snapshot)? {
            Some(lineage) => lineage.inputs.into_iter().map(|input| input.name).collect(),
            None => mentioned_names(definition)?,
        };
        for input in inputs {
            self.add(&input, table, None);
        }
        Ok(())
    }

    /// Adds the tables that a table's pipelines stream, and those that their transforms look up.
    async fn add_target(
        &mut self,
        host: &Host,
        state: &State,
        table: &TableState,
        transforming: &Transforming,
    ) -> Result<()> {
        let mut streamed = BTreeSet::new();
        let mut transforms = BTreeSet::new();
        for offset in table.offsets.keys() {
            let Some((pipeline, position)) = offset
                .strip_prefix(PIPELINE_PREFIX)
                .and_then(|rest| rest.split_once(':'))
            else {
                continue;
            };
            if transforming
                .get(pipeline)
                .is_some_and(|plain| !plain.contains(&table.name))
            {
                transforms.insert(pipeline);
            }
            if let Some(id) = position.strip_prefix("delta/") {
                streamed.insert(id);
                // A table keeps the positions of a dropped pipeline.
                if state.pipelines.contains_key(pipeline)
                    && let Some(input) = state.tables.get(&TableId(id.to_owned()))
                {
                    self.add(&input.name, &table.name, Some(pipeline));
                }
            }
        }
        if transforms.is_empty() {
            return Ok(());
        }
        let (snapshot, _) = host.sink.latest(&table.name).await?;
        let inputs = Lineage::of(&snapshot)?.unwrap_or_default().inputs;
        for input in inputs
            .iter()
            .filter(|input| !streamed.contains(input.id.as_str()))
        {
            for pipeline in &transforms {
                self.add(&input.name, &table.name, Some(pipeline));
            }
        }
        Ok(())
    }

    /// What reads a table directly or indirectly, as far as the caller may see it.
    #[must_use]
    pub fn of_table(&self, table: &str, caller: &Caller) -> v1::TableDependents {
        let root = sql_name(table);
        let mut found = BTreeSet::new();
        let mut pending = vec![root.clone()];
        while let Some(input) = pending.pop() {
            for reader in self.readers.get(&input).into_iter().flatten() {
                let name = sql_name(&reader.table);
                if name != root && found.insert(reader) {
                    pending.push(name);
                }
            }
        }
        let is_visible = |table: &str| caller.allows(Permission::Inspect(table));
        let mut views = Vec::new();
        let mut pipelines = BTreeSet::new();
        for reader in found {
            match &reader.pipeline {
                None if is_visible(&reader.table) => views.push(reader.table.clone()),
                Some(name) if caller.allows(Permission::Monitor) => {
                    pipelines.insert(name.clone());
                }
                _ => {}
            }
        }
        let unreadable = self
            .unreadable
            .iter()
            .filter(|name| *name != table && is_visible(name));
        let mut dependents = v1::TableDependents {
            views,
            pipelines: pipelines.into_iter().collect(),
            unreadable_tables: unreadable.cloned().collect(),
            warning: None,
        };
        dependents.warning = describe(table, &dependents);
        dependents
    }

    /// Names everything that depends on a table, for an administrator.
    #[must_use]
    pub fn warning(&self, table: &str) -> Option<String> {
        self.of_table(table, &Caller::unrestricted()).warning
    }
}

fn describe(table: &str, dependents: &v1::TableDependents) -> Option<String> {
    let groups = [
        ("views that depend on", &dependents.views),
        ("flows and pipelines that depend on", &dependents.pipelines),
        (
            "unreadable tables that may depend on",
            &dependents.unreadable_tables,
        ),
    ];
    let mut clauses = Vec::new();
    for (kind, names) in groups.into_iter().filter(|(_, names)| !names.is_empty()) {
        let (shown, rest) = names.split_at(names.len().min(NAMES_MAX));
        let mut clause = format!("{kind} {table}: {}", shown.join(", "));
        if !rest.is_empty() {
            clause += &format!(" and {} more", rest.len());
        }
        clauses.push(clause);
    }
    (!clauses.is_empty()).then(|| clauses.join("; "))
}

/// The tables that a pipeline writes from known sources without a transform.
fn untransformed_tables(file: &Value, record: &PipelineRecord) -> Result<BTreeSet<String>> {
    let mut tables = empty_checkpoint().with_record(record)?.created_tables();
    let spec = spec::parse(&file.to_string())?.keeping_names(tables.clone());
    tables.retain(|(table, sources)| {
        !sources.is_empty()
            && sources.iter().all(|source| {
                spec.targets(source)
                    .iter()
                    .any(|target| target.name == *table && target.transform.is_none())
            })
    });
    Ok(tables.into_iter().map(|(table, _)| table).collect())
}

fn has_transform(file: &Value) -> bool {
    let mut entries = file["tables"].as_array().into_iter().flatten();
    entries.any(|entry| entry["transform"].is_string())
}

/// The name of a table or view in lower case, without SQL's default catalog and schema.
fn sql_name(table: &str) -> String {
    let lowercase = table.to_ascii_lowercase();
    let mut name = lowercase.as_str();
    for prefix in [VIEW_PREFIX, "tidegate.", "default."] {
        name = name.strip_prefix(prefix).unwrap_or(name);
    }
    name.to_owned()
}

/// Every identifier of a view's query, qualified like a table. A permanent view is never refreshed, so it has no lineage.
///
/// In the schema `shop`, `SELECT id FROM orders` gives `shop.orders`, and also `shop.id`, which is rarely a table.
fn mentioned_names(definition: &str) -> Result<Vec<String>> {
    let stored: Value = serde_json::from_str(definition)
        .map_err(|e| Error::corrupt(format!("invalid {VIEW_DEFINITION}")).with_source(e))?;
    let temporary = stored["uses"]
        .as_object()
        .into_iter()
        .flat_map(|views| views.values());
    let mut names = Vec::new();
    for view in temporary.chain([&stored["view"]]) {
        let [catalog, schema] =
            ["catalog", "schema"].map(|part| view["namespace"][part].as_str().unwrap_or_default());
        let sql = view["sql"]
            .as_str()
            .unwrap_or_default()
            .replace('`', "")
            .to_ascii_lowercase();
        for word in sql.split(|c: char| !c.is_alphanumeric() && !"_-.".contains(c)) {
            let word = word.strip_prefix("live.").unwrap_or(word);
            names.push(match word.matches('.').count() {
                0 => format!("{catalog}.{schema}.{word}"),
                1 => format!("{catalog}.{word}"),
                _ => word.to_owned(),
            });
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indirect_readers_are_named_once_despite_a_cycle() {
        let mut dependents = Dependents::default();
        dependents.add("orders", "_views.recent", None);
        dependents.add("_views.recent", "copy", Some("forward"));
        dependents.add("copy", "orders", Some("back"));
        dependents.add("copy", "revenue", None);
        dependents.add("tidegate.default.Orders", "revenue", None);
        dependents.add("shop.orders", "unrelated", None);
        let found = dependents.of_table("orders", &Caller::unrestricted());
        assert_eq!(found.views, ["recent", "revenue"]);
        assert_eq!(found.pipelines, ["forward"]);
        assert_eq!(dependents.warning("revenue"), None);
        dependents.unreadable.insert("damaged".to_owned());
        assert!(dependents.warning("revenue").unwrap().contains("damaged"));
    }
}
