//! The tables and versions from which a table's rows were derived. Each derived commit stores them in a Delta domain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidegate_change::clock::Clock;
use tidegate_change::spec::ResolvedSpec;
pub use tidegate_change::spec::column_id;
use tidegate_change::{Error, Result, TableSpec, TableVersion};
pub use tidegate_cluster::coordinator::STATE_PREFIX;
use tidegate_cluster::coordinator::ViewCounts;
use tidegate_delta::actions::{Action, DomainMetadata, SPEC_DOMAIN};
use tidegate_delta::{Domain, TableSnapshot};
pub use tidegate_privacy::erasure::facts::{Copies, VIEW_PREFIX};

/// The domain that holds a [`Lineage`].
pub const DOMAIN: Domain = Domain::Lineage;
/// The property of a view with `TRIGGER ON UPDATE`: the least number of seconds between two refreshes.
pub const TRIGGER: &str = "view.trigger";
/// The table property that holds a [`StoredView`].
pub const VIEW_DEFINITION: &str = "view.definition";
/// The property with a view's query as it was written. It is only shown, so that editing a comment recomputes nothing.
pub const VIEW_TEXT: &str = "view.text";

/// The id of the table that had each name when it was read. It is None if several tables of that name were read.
pub type SourceIds = BTreeMap<String, Option<String>>;

fn merge_ids(ids: &mut SourceIds, others: SourceIds) {
    for (name, id) in others {
        let is_same = ids.get(&name).is_none_or(|known| *known == id);
        ids.insert(name, id.filter(|_| is_same));
    }
}

/// A derived table and one of its inputs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LineageEdge {
    /// The derived table.
    pub table: String,
    /// The table that it has read.
    pub input: String,
    /// The version that it has read.
    pub read_version: TableVersion,
    /// None if the input was dropped.
    pub latest_version: Option<TableVersion>,
    /// The commit time of the first change that it has yet to read. A flow is never behind a lookup table.
    pub behind_since_ms: Option<i64>,
}

/// What the latest derived commit of a table read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    /// The tables.
    pub inputs: Vec<LineageInput>,
    /// The private tables of a materialized view.
    pub state: Vec<LineageInput>,
    /// Whether the rows also depend on something else, such as files or the clock.
    pub has_other_inputs: bool,
    /// Set for a materialized view and its private tables.
    pub refresh: Option<RefreshRecord>,
    /// The direct and indirect inputs of rows that were replaced, each with the last version that had such rows.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub former: BTreeMap<String, u64>,
    /// The columns of a materialized view that pass on marked text of a mirror.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub text_comparisons: tidegate_change::spec::TextComparisons,
    /// Why a materialized view may differ from the result in its source database, each as the message of a warning.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inexact: Vec<String>,
}

/// A version of a table that was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LineageInput {
    /// The table's id, which a recreated table does not share.
    pub id: String,
    /// The table's name.
    pub name: String,
    /// The version.
    pub version: u64,
    /// The derived table's columns that copy each key column of the input, or a key that the input itself carries.
    pub key_columns: BTreeMap<String, Vec<String>>,
    /// The columns that every read of the input has copied, by [`column_id`]. Until the commit, the derived table's
    /// columns are given by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<Copies>,
    /// The tables that the input was derived from, so that they remain known if it is dropped or redefined.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub upstream: BTreeSet<String>,
    /// The ids of those tables, and of earlier tables that had the input's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub upstream_ids: SourceIds,
    /// The other inputs whose rows it was joined with. The rest supply rows of their own.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub joined: BTreeSet<String>,
    /// Whether it has only selected the rows to update or delete, and supplied no value.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_filter: bool,
    /// Whether the query reads it only by time travel, so that its later versions do not matter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_fixed: bool,
}

impl LineageInput {
    /// A version of a table whose columns are all copied under their names.
    ///
    /// # Errors
    /// `CORRUPT` if its spec or its lineage is invalid.
    pub fn whole(name: &str, snapshot: &TableSnapshot) -> Result<Self> {
        let resolved: Option<ResolvedSpec> = snapshot.domain(SPEC_DOMAIN)?;
        let changes = resolved.map(|spec| spec.column_changes).unwrap_or_default();
        let columns = snapshot.schema().arrow().fields().iter();
        let copies = columns.map(|field| {
            let name = field.name();
            (column_id(&changes, name), BTreeSet::from([name.clone()]))
        });
        let lineage = Lineage::of(snapshot)?.unwrap_or_default();
        Ok(Self {
            id: snapshot.metadata.id.clone(),
            name: name.to_owned(),
            version: snapshot.version.0,
            copies: Some(copies.collect()),
            upstream: lineage.sources(),
            upstream_ids: lineage.source_ids(),
            ..Self::default()
        })
    }

    /// Passes the copied columns through a query. `copies_of` returns the result columns that copy one of them.
    pub fn map_copies(&mut self, copies_of: impl Fn(&str) -> Vec<String>) {
        if let Some(copies) = &mut self.copies {
            copies.retain(|_, columns| {
                *columns = columns.iter().flat_map(|name| copies_of(name)).collect();
                !columns.is_empty()
            });
        }
    }

    /// The copied columns. A lineage that does not list them still has the keys.
    #[must_use]
    pub fn known_copies(&self) -> Copies {
        self.copies.clone().unwrap_or_else(|| {
            let keys = self.key_columns.iter().map(|(key, columns)| {
                let ids = columns.iter().map(|name| column_id(&[], name));
                (column_id(&[], key), ids.collect())
            });
            keys.collect()
        })
    }

    /// Adds an earlier read of the same table, whose rows remain.
    fn include(&mut self, earlier: Self) {
        let earlier_copies = earlier.known_copies();
        if self.is_filter {
            self.copies = Some(earlier_copies);
        } else if !earlier.is_filter {
            let mut copies = self.known_copies();
            copies.retain(|column, targets| {
                targets.extend(earlier_copies.get(column).into_iter().flatten().cloned());
                earlier_copies.contains_key(column)
            });
            self.copies = Some(copies);
        }
        if earlier.id != self.id && !earlier.is_filter {
            self.upstream_ids.insert(earlier.name, None);
        }
        merge_ids(&mut self.upstream_ids, earlier.upstream_ids);
        self.is_filter &= earlier.is_filter;
        self.upstream.extend(earlier.upstream);
        self.joined.extend(earlier.joined);
        for (key, columns) in earlier.key_columns {
            let all = self.key_columns.entry(key).or_default();
            all.extend(columns);
            all.sort();
            all.dedup();
        }
    }
}

/// Whether an action of a commit changes the rows of its table.
#[must_use]
pub fn changes_rows(action: &Action) -> bool {
    match action {
        Action::Add(file) => file.data_change,
        Action::Remove(file) => file.data_change,
        Action::Cdc(_) => true,
        _ => false,
    }
}

/// The definition of a view. `V` is a query with its settings, which only the SQL engine interprets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredView<V> {
    pub view: V,
    /// The temporary views that it reads.
    pub uses: BTreeMap<String, V>,
    /// Whether it is a streaming table whose query cannot run batch by batch.
    #[serde(default)]
    pub is_streaming: bool,
}

impl<V: DeserializeOwned> StoredView<V> {
    /// Reads a table's definition, if the table is a view.
    ///
    /// # Errors
    /// `CORRUPT` if the property is invalid.
    pub fn of(spec: &TableSpec) -> Result<Option<Self>> {
        let parse = |text: &String| {
            serde_json::from_str(text).map_err(|e| {
                Error::corrupt(format!("table {}: invalid {VIEW_DEFINITION}", spec.name))
                    .with_source(e)
            })
        };
        spec.properties.get(VIEW_DEFINITION).map(parse).transpose()
    }
}

impl<V: Serialize> StoredView<V> {
    /// Returns the value of the table's property.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

/// Starts the names of the pipelines of SQL flows.
pub const FLOW_PREFIX: &str = "flow-";

/// Rises with each release whose planner corrects results, so that the views of earlier ones are planned again.
pub const PLANNER_REVISION: u32 = 4;
/// The revision of release 0.8.0. Earlier planners had faults that the text of a plan does not show.
const RELIABLE_PLANNER_MIN: u32 = 3;

/// How a materialized view was last refreshed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefreshRecord {
    /// The digest, in hex, of the property that defines the view.
    pub definition: String,
    /// A digest of the query plan.
    pub plan: String,
    /// The [`PLANNER_REVISION`] that made the plan. It is 0 up to release 0.6.0.
    pub planner: u32,
    /// The version of the view that the refresh committed.
    pub version: u64,
    /// The time from its start until its commit was composed. None up to release 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
    /// Why the refresh was not incremental.
    pub recompute_reason: Option<String>,
    /// Why no refresh with this plan can be incremental.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Whether the query reads a path, which may mean other files on another node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reads_files: bool,
    /// The inputs that an incremental refresh scanned in full.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub scanned: BTreeSet<String>,
    /// A digest of what planning depended on, besides the versions of the inputs. None if every refresh must plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// The warnings that planning gave, which a refresh without a plan repeats.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// For the digest of each permanent view's definition, the id and version at which it was first read.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub view_origins: BTreeMap<String, String>,
}

/// The moment at which a refresh began.
#[derive(Clone, Debug)]
pub struct RefreshStart {
    clock: Arc<dyn Clock>,
    monotonic_ns: u64,
}

impl RefreshStart {
    #[must_use]
    pub fn now(clock: &Arc<dyn Clock>) -> Self {
        Self {
            clock: Arc::clone(clock),
            monotonic_ns: clock.monotonic_ns(),
        }
    }

    fn elapsed_ms(&self) -> u64 {
        self.clock.monotonic_ns().saturating_sub(self.monotonic_ns) / 1_000_000
    }
}

impl RefreshRecord {
    /// Whether no planner with later corrections could make another plan.
    #[must_use]
    pub fn is_planner_current(&self) -> bool {
        self.planner >= PLANNER_REVISION
    }

    /// Whether an equal digest of the plan shows that this release would compute the same rows.
    #[must_use]
    pub fn has_reliable_digest(&self) -> bool {
        self.planner >= RELIABLE_PLANNER_MIN
    }
}

impl Lineage {
    /// Whether the query of a view may read a path. Earlier releases did not tell that from reading the clock.
    #[must_use]
    pub fn may_read_files(&self) -> bool {
        let last = self.refresh.as_ref();
        self.has_other_inputs
            && last.is_some_and(|last| last.reads_files || !last.is_planner_current())
    }

    /// The lineage of a version, if it has one.
    ///
    /// # Errors
    /// `CORRUPT` if the domain is invalid.
    pub fn of(snapshot: &TableSnapshot) -> Result<Option<Self>> {
        snapshot.domain(DOMAIN)
    }

    /// Makes a batch that replaces all rows commit this lineage. A refresh also gives the time when it `started`.
    pub fn record(self, batch: &ViewCounts, started: Option<RefreshStart>) {
        batch.set_domain(Domain::Lineage, move |base| {
            let mut lineage = Self {
                inputs: Vec::new(),
                ..self.clone()
            };
            lineage.add_inputs(self.inputs.clone(), base)?;
            if let Some((refresh, started)) = lineage.refresh.as_mut().zip(started.as_ref()) {
                refresh.duration_ms = Some(started.elapsed_ms());
            }
            DomainMetadata::of(DOMAIN, &lineage)
        });
    }

    /// Adds what a commit on top of `base` has read.
    ///
    /// # Errors
    /// `CORRUPT` if the table's spec is invalid.
    pub fn add_inputs(&mut self, read: Vec<LineageInput>, base: &TableSnapshot) -> Result<()> {
        let resolved: Option<ResolvedSpec> = base.domain(SPEC_DOMAIN)?;
        let changes = resolved.map(|spec| spec.column_changes).unwrap_or_default();
        for mut input in read {
            input.map_copies(|name| vec![column_id(&changes, name)]);
            if let Some(position) = self
                .inputs
                .iter()
                .position(|known| known.name == input.name)
            {
                input.include(self.inputs.remove(position));
            }
            self.inputs.push(input);
        }
        self.inputs
            .sort_by(|first, second| first.name.cmp(&second.name));
        Ok(())
    }

    /// The tables that have supplied values, directly or through others.
    #[must_use]
    pub fn sources(&self) -> BTreeSet<String> {
        let inputs = self.inputs.iter().filter(|input| !input.is_filter);
        inputs
            .flat_map(|input| input.upstream.iter().chain([&input.name]))
            .cloned()
            .collect()
    }

    /// The ids of the tables that have supplied values.
    #[must_use]
    pub fn source_ids(&self) -> SourceIds {
        let mut ids = SourceIds::new();
        for input in self.inputs.iter().filter(|input| !input.is_filter) {
            merge_ids(
                &mut ids,
                [(input.name.clone(), Some(input.id.clone()))].into(),
            );
            merge_ids(&mut ids, input.upstream_ids.clone());
        }
        ids
    }

    /// Forgets dropped tables, so that staging tables do not accumulate. One remains for each set of tables behind them.
    pub fn forget_dropped(&mut self, exists: impl Fn(&str) -> bool) {
        self.former.retain(|name, _| exists(name));
        let mut seen = BTreeSet::from([BTreeSet::new()]);
        self.inputs.retain_mut(|input| {
            input.upstream.retain(|name| exists(name));
            input.upstream_ids.retain(|name, _| exists(name));
            input.joined.retain(|name| exists(name));
            exists(&input.name) || seen.insert(input.upstream.clone())
        });
    }

    /// The input or private table with this id.
    #[must_use]
    pub fn input(&self, id: &str) -> Option<&LineageInput> {
        self.inputs
            .iter()
            .chain(&self.state)
            .find(|input| input.id == id)
    }
}

/// The least time between two refreshes of a view with `TRIGGER ON UPDATE`.
#[must_use]
pub fn trigger(spec: &TableSpec) -> Option<Duration> {
    let seconds = spec.properties.get(TRIGGER)?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copying(pairs: &[(&str, &str)]) -> LineageInput {
        let copies = pairs
            .iter()
            .map(|(from, to)| (from.to_string(), BTreeSet::from([to.to_string()])));
        LineageInput {
            copies: Some(copies.collect()),
            ..LineageInput::default()
        }
    }

    #[test]
    fn a_column_counts_as_copied_only_if_every_read_copies_it() {
        let mut input = copying(&[("id", "owner"), ("name", "name")]);
        let filter = LineageInput {
            is_filter: true,
            ..LineageInput::default()
        };
        input.include(filter);
        assert_eq!(input, copying(&[("id", "owner"), ("name", "name")]));
        input.include(copying(&[("name", "name")]));
        assert_eq!(input, copying(&[("name", "name")]));
    }
}
