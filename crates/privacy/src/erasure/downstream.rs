//! The tables that hold rows of a table, directly or through others, and how each got them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::spec::ResolvedSpec;

use super::facts::{Copies, LineageFacts, RecordedInputs, VIEW_PREFIX, ViewKind};

/// How a table depends on another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Link {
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
pub struct TracedTable {
    pub id: String,
    pub resolved: ResolvedSpec,
    pub lineage: Option<LineageFacts>,
    pub view: Option<ViewKind>,
    /// Its inputs among the tables of a [`Downstream`].
    pub links: Vec<(String, Link)>,
}

/// A table that may depend on the erased one.
struct Candidate {
    inputs: Arc<RecordedInputs>,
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
            false => Some(Link::Reads(input.copies.clone())),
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
pub struct Downstream {
    pub root: TracedTable,
    /// Each comes after its inputs, unless they form a cycle.
    pub tables: Vec<(String, TracedTable)>,
    /// The tables whose lineage could not be read, each with the error.
    pub unreadable: Vec<(String, String)>,
}

/// Finds the tables that depend on `root`, each with its inputs. The tables in `same_source` share its source, and
/// `readers_of_feed` names those that a pipeline fills from a table's feed.
///
/// # Errors
/// Those of `readers_of_feed`.
pub fn find_links(
    root: &str,
    root_id: &str,
    recorded: BTreeMap<String, Arc<RecordedInputs>>,
    same_source: &[String],
    readers_of_feed: impl Fn(&str) -> Result<BTreeSet<String>>,
) -> Result<BTreeMap<String, Vec<(String, Link)>>> {
    let mut tables = BTreeMap::<String, Candidate>::new();
    for (name, inputs) in recorded {
        let links = Vec::new();
        tables.insert(name, Candidate { inputs, links });
    }
    for sibling in same_source {
        if let Some(table) = tables.get_mut(sibling) {
            table.links.push((root.to_owned(), Link::SameSource));
        }
    }
    let mut reached = BTreeSet::from([root.to_owned()]);
    let mut pending = VecDeque::from([(root.to_owned(), root_id.to_owned())]);
    while let Some((input, id)) = pending.pop_front() {
        let feed_readers = readers_of_feed(&input)?;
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
    tables.retain(|_, table| !table.links.is_empty());
    Ok(tables
        .into_iter()
        .map(|(name, table)| (name, table.links))
        .collect())
}

/// Leaves out permanent views, whose readers get their links.
#[must_use]
pub fn in_dependency_order(
    mut tables: BTreeMap<String, TracedTable>,
) -> Vec<(String, TracedTable)> {
    let mut ordered = Vec::new();
    loop {
        let is_ready = |table: &TracedTable| {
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
