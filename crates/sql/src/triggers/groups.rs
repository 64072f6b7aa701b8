//! Divides the views that have a trigger into groups, and those among the nodes. Pure.
//!
//! A view that joins `totals` with `orders` must read `orders` at the version that `totals` has read, so one pass refreshes
//! both. Views that only share a table need no common pass, and so never wait for each other. With the compute nodes A and B:
//!
//! ```text
//! view     reads          group  its passes  its refresh
//! totals   orders         0      A           A
//! counts   orders         0      A           B   (it can run beside totals)
//! report   totals,counts  0      A           A
//! stock    orders         1      B           B
//! ```
//!
//! Every node derives the same assignment from the replicated state. While two of them disagree, a view may be refreshed
//! twice, which is safe.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_cluster::metadata::{NodeId, TableId};

use super::discovery::KnownView;

#[derive(Clone, Debug)]
pub(super) struct GroupedView {
    pub(super) id: TableId,
    pub(super) name: String,
    /// The views with a trigger that it reads, directly or through views without one.
    pub(super) after: BTreeSet<String>,
    /// The compute node that refreshes it; None for the node of the pass.
    pub(super) home: Option<NodeId>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ViewGroup {
    /// In the order of their creation.
    pub(super) views: Vec<GroupedView>,
    /// The views, and all that they read.
    pub(super) tables: BTreeSet<String>,
    /// The compute node that runs its passes; None for the leader.
    pub(super) node: Option<NodeId>,
}

pub(super) fn view_groups(
    views: &BTreeMap<TableId, KnownView>,
    compute: &[NodeId],
) -> Vec<ViewGroup> {
    let by_name: BTreeMap<&str, &KnownView> = views
        .values()
        .map(|view| (view.name.as_str(), view))
        .collect();
    let has_trigger = |name: &&str| by_name.get(name).is_some_and(|view| view.has_trigger);
    let mut triggered: Vec<_> = views.iter().filter(|(_, view)| view.has_trigger).collect();
    // A new view then moves no other.
    triggered.sort_by_key(|(_, view)| view.incarnation);

    let mut reads = BTreeMap::new();
    let mut neighbours = BTreeMap::<&str, Vec<&str>>::new();
    for (_, view) in &triggered {
        let read = tables_read_by(view, &by_name);
        for input in read.iter().copied().filter(has_trigger) {
            neighbours.entry(input).or_default().push(&view.name);
            neighbours.entry(&view.name).or_default().push(input);
        }
        reads.insert(view.name.as_str(), read);
    }

    let mut groups: Vec<ViewGroup> = Vec::new();
    let mut numbers = BTreeMap::<&str, usize>::new();
    for (id, view) in triggered {
        if !numbers.contains_key(view.name.as_str()) {
            let mut pending = vec![view.name.as_str()];
            while let Some(name) = pending.pop() {
                numbers.insert(name, groups.len());
                pending.extend(neighbours.remove(name).unwrap_or_default());
            }
            groups.push(ViewGroup::default());
        }
        let group = &mut groups[numbers[view.name.as_str()]];
        let read = &reads[view.name.as_str()];
        group.tables.extend(
            read.iter()
                .map(|name| (*name).to_owned())
                .chain([view.name.clone()]),
        );
        group.views.push(GroupedView {
            id: id.clone(),
            name: view.name.clone(),
            after: read
                .iter()
                .copied()
                .filter(has_trigger)
                .map(str::to_owned)
                .collect(),
            home: None,
        });
    }

    if !compute.is_empty() {
        for (number, group) in groups.iter_mut().enumerate() {
            assign(
                group,
                |offset| compute[(number + offset) % compute.len()],
                |view| by_name[view].reads_files,
            );
        }
    }
    groups
}

/// What a view reads, directly or through views without a trigger.
fn tables_read_by<'a>(
    view: &'a KnownView,
    by_name: &BTreeMap<&str, &'a KnownView>,
) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = Vec::from_iter(&view.inputs);
    while let Some(name) = pending.pop() {
        if found.insert(name.as_str())
            && let Some(input) = by_name
                .get(name.as_str())
                .filter(|input| !input.has_trigger)
        {
            pending.extend(&input.inputs);
        }
    }
    found
}

/// Spreads the views that are equally far from the tables, because those can run together. A path is read on the leader.
fn assign(
    group: &mut ViewGroup,
    node_at: impl Fn(usize) -> NodeId,
    reads_files: impl Fn(&str) -> bool,
) {
    let mut depths = BTreeMap::<String, usize>::new();
    let mut counts = BTreeMap::<usize, usize>::new();
    for view in &mut group.views {
        let inputs = view.after.iter().filter_map(|input| depths.get(input));
        let depth = inputs.max().map_or(0, |depth| depth + 1);
        let count = counts.entry(depth).or_default();
        view.home = (!reads_files(&view.name)).then(|| node_at(*count));
        *count += 1;
        depths.insert(view.name.clone(), depth);
    }
    group.node = group
        .views
        .iter()
        .all(|view| view.home.is_some())
        .then(|| node_at(0));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each group as `node: view@home …`, where 0 is the leader. A name in capitals has no trigger.
    fn described(views: &[(&str, &[&str])], compute: &[u64]) -> Vec<String> {
        let known = views.iter().zip(0..).map(|((name, inputs), incarnation)| {
            let view = KnownView {
                name: (*name).to_owned(),
                incarnation,
                has_trigger: name.to_lowercase() == *name,
                inputs: inputs.iter().map(|input| (*input).to_owned()).collect(),
                reads_files: *name == "files",
            };
            (TableId((*name).to_owned()), view)
        });
        let compute = Vec::from_iter(compute.iter().copied().map(NodeId));
        let describe = |group: ViewGroup| {
            let views = group
                .views
                .iter()
                .map(|view| format!(" {}@{}", view.name, view.home.unwrap_or_default()));
            format!(
                "{}:{}",
                group.node.unwrap_or_default(),
                String::from_iter(views)
            )
        };
        view_groups(&known.collect(), &compute)
            .into_iter()
            .map(describe)
            .collect()
    }

    #[test]
    fn only_views_that_read_each_other_share_a_group() {
        let views: [(&str, &[&str]); 5] = [
            ("totals", &["orders"]),
            ("counts", &["orders"]),
            ("MANUAL", &["counts"]),
            ("report", &["totals", "MANUAL"]),
            ("stock", &["orders"]),
        ];
        assert_eq!(
            described(&views, &[1, 2]),
            ["1: totals@1 counts@2 report@1", "2: stock@2"]
        );
        assert_eq!(
            described(&views, &[]),
            ["0: totals@0 counts@0 report@0", "0: stock@0"]
        );
    }

    #[test]
    fn a_view_of_files_stays_on_the_leader() {
        assert_eq!(
            described(&[("files", &[]), ("sums", &["files"])], &[1]),
            ["0: files@0 sums@1"]
        );
    }

    #[test]
    fn a_cycle_is_one_group() {
        assert_eq!(
            described(&[("a", &["b"]), ("b", &["a"])], &[1]),
            ["1: a@1 b@1"]
        );
    }
}
