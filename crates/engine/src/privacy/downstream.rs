//! The tables that hold rows of a table, directly or through others, and how each got them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Result};
use tidegate_cluster::metadata::State;

use super::consumers::Pipelines;
use crate::lineage::{Copies, Lineage};
pub(super) use crate::privacy::table_inputs::VIEW_DEFINITION;
use crate::privacy::table_inputs::{InputsCache, TableInputs};
use crate::reader::{Reader, resolved_spec};

/// Starts the name of the empty table that stores a permanent view.
const VIEW_PREFIX: &str = "_views.";
/// Tables whose logs are read concurrently. Each holds its list of files meanwhile.
const CONCURRENT_READS: usize = 4;

/// How a table depends on another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// It has read the other, and is known to copy these columns.
    Reads(Copies),
    /// Both are filled from the same source table.
    SameSource,
    /// Only its replaced rows came from the other.
    Former,
    /// The other has selected rows of it, and supplied no value.
    Filter,
}

impl Link {
    pub(super) fn supplies_rows(&self) -> bool {
        matches!(self, Self::Reads(_) | Self::SameSource)
    }
}

/// The latest version of a table, without its files.
#[derive(Clone, Debug)]
pub(super) struct Table {
    pub id: String,
    pub resolved: ResolvedSpec,
    pub lineage: Option<Lineage>,
    /// Its inputs among the tables of a [`Downstream`].
    pub links: Vec<(String, Link)>,
}

impl Table {
    async fn read(reader: &Reader, name: &str) -> Result<Self> {
        let snapshot = reader.snapshot(name, None).await?;
        Ok(Self {
            id: snapshot.metadata.id.clone(),
            resolved: resolved_spec(name, &snapshot)?,
            lineage: Lineage::of(&snapshot)?,
            links: Vec::new(),
        })
    }
}

/// A table that may depend on the erased one.
struct Candidate {
    inputs: Arc<TableInputs>,
    links: Vec<(String, Link)>,
}

impl Candidate {
    fn link_to(&self, name: &str, id: &str) -> Option<Link> {
        let Some(lineage) = &self.inputs.lineage else {
            // Views of earlier releases have no lineage until they are refreshed.
            let definition = self.inputs.view_definition.as_ref()?;
            return names_table(definition, name).then(|| Link::Reads(Copies::new()));
        };
        // The name also finds the rows of an earlier table that this one has replaced.
        let mut inputs = lineage.inputs.iter();
        let input = inputs.find(|input| input.name == name || input.id == id)?;
        match input.is_filter {
            _ if name.starts_with(VIEW_PREFIX) => None,
            true => Some(Link::Filter),
            false => Some(Link::Reads(input.known_copies())),
        }
    }

    /// One of these tables, if its rows came through an input that no longer has them, such as a dropped staging table.
    fn indirect_input(&self, reached: &BTreeSet<String>) -> Option<String> {
        let inputs = self.inputs.lineage.as_ref()?.inputs.iter();
        inputs
            .filter(|input| !input.is_filter && !reached.contains(&input.name))
            .find_map(|input| input.upstream.intersection(reached).next().cloned())
    }

    fn former_inputs(&self, reached: &BTreeSet<String>) -> Vec<(String, Link)> {
        let former = self
            .inputs
            .lineage
            .iter()
            .flat_map(|lineage| &lineage.former);
        former
            .filter(|(name, version)| {
                reached.contains(*name) && **version >= self.inputs.purged_before
            })
            .map(|(name, _)| (name.clone(), Link::Former))
            .collect()
    }
}

/// Whether a view's definition has the last part of a table's name as a word.
fn names_table(definition: &str, table: &str) -> bool {
    let text = definition.replace("\\n", " ");
    let name = table.rsplit('.').next().unwrap_or(table);
    text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-')
        .any(|word| word.eq_ignore_ascii_case(name))
}

/// A table and all that depend on it.
#[derive(Debug)]
pub(super) struct Downstream {
    pub root: Table,
    /// Each comes after its inputs, unless they form a cycle.
    pub tables: Vec<(String, Table)>,
    /// The tables whose lineage could not be read, each with the error.
    pub unreadable: Vec<(String, String)>,
}

impl Downstream {
    pub(super) async fn of(
        reader: &Reader,
        state: &State,
        cache: &InputsCache,
        pipelines: &Pipelines,
        root: &str,
    ) -> Result<Self> {
        cache.forget_dropped_tables(state);
        let mut unreadable = Vec::new();
        let mut names = Vec::from_iter(reader.names_after(None).map(str::to_owned));
        names.retain(|name| name != root);
        let reads = Vec::from_iter(
            names
                .iter()
                .map(|name| cache.read(reader, state, name).boxed()),
        );
        let mut candidates = BTreeMap::new();
        for (name, inputs) in read_all(&names, reads, &mut unreadable).await {
            let links = Vec::new();
            candidates.insert(name, Candidate { inputs, links });
        }
        let table = Table::read(reader, root).await?;
        add_links(&mut candidates, pipelines, root, &table.id)?;
        candidates.retain(|_, candidate| !candidate.links.is_empty());

        let names = Vec::from_iter(candidates.keys().cloned());
        let reads = Vec::from_iter(names.iter().map(|name| Table::read(reader, name).boxed()));
        let mut tables = read_all(&names, reads, &mut unreadable).await;
        for (name, candidate) in candidates {
            if let Some(table) = tables.get_mut(&name) {
                table.links = candidate.links;
            }
        }
        Ok(Self {
            root: table,
            tables: in_dependency_order(tables),
            unreadable,
        })
    }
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

fn add_links(
    tables: &mut BTreeMap<String, Candidate>,
    pipelines: &Pipelines,
    root: &str,
    root_id: &str,
) -> Result<()> {
    for sibling in pipelines.of_same_source(root)? {
        if let Some(table) = tables
            .get_mut(&sibling.table)
            .filter(|_| !sibling.is_uncertain)
        {
            table.links.push((root.to_owned(), Link::SameSource));
        }
    }
    let mut reached = BTreeSet::from([root.to_owned()]);
    let mut pending = VecDeque::from([(root.to_owned(), root_id.to_owned())]);
    while let Some((input, id)) = pending.pop_front() {
        let feed_readers = pipelines.feed_readers(&input)?;
        for (name, table) in tables.iter_mut().filter(|(name, _)| **name != input) {
            let streamed = feed_readers
                .contains(name)
                .then(|| Link::Reads(Copies::new()));
            let link = table.link_to(&input, &id).or(streamed);
            table.links.extend(link.map(|link| (input.clone(), link)));
            let has_rows = table.links.iter().any(|(_, link)| link.supplies_rows());
            if has_rows && reached.insert(name.clone()) {
                pending.push_back((name.clone(), table.inputs.id.clone()));
            }
        }
        if pending.is_empty() {
            let mut others = tables.iter().filter(|(name, _)| !reached.contains(*name));
            let indirect = others.find(|(_, table)| table.indirect_input(&reached).is_some());
            pending.extend(indirect.map(|(name, table)| (name.clone(), table.inputs.id.clone())));
            reached.extend(pending.iter().map(|(name, _)| name.clone()));
        }
    }
    for table in tables.values_mut() {
        let mut links = table.former_inputs(&reached);
        let indirect = table.indirect_input(&reached);
        links.extend(indirect.map(|input| (input, Link::Reads(Copies::new()))));
        table.links.extend(links);
    }
    Ok(())
}

/// Leaves out permanent views, whose readers get their links.
fn in_dependency_order(mut tables: BTreeMap<String, Table>) -> Vec<(String, Table)> {
    let mut ordered = Vec::new();
    loop {
        let is_ready = |table: &Table| {
            table
                .links
                .iter()
                .all(|(input, _)| !tables.contains_key(input))
        };
        let ready = tables.iter().find(|(_, table)| is_ready(table));
        let next = ready
            .or_else(|| tables.first_key_value())
            .map(|(name, _)| name.clone());
        let Some((name, table)) = next.and_then(|name| tables.remove_entry(&name)) else {
            return ordered;
        };
        if !name.starts_with(VIEW_PREFIX) {
            ordered.push((name, table));
            continue;
        }
        for reader in tables.values_mut() {
            if reader
                .links
                .iter()
                .any(|(input, link)| *input == name && link.supplies_rows())
            {
                reader.links.extend(table.links.clone());
            }
            reader.links.retain(|(input, _)| *input != name);
        }
        tables.retain(|_, table| !table.links.is_empty());
    }
}
