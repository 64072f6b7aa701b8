//! Matches the new columns of a source table with its known ones.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{Age, ColumnHistory, SourceColumn, SourceIdentity};

/// A column, and the name that it had before; none if it is new.
pub(super) type Successor = (SourceColumn, Option<String>);

pub fn is_same_name(one: &str, other: &str) -> bool {
    one == other || one.to_lowercase() == other.to_lowercase()
}

/// The position of a name, in another case if necessary.
pub(super) fn position(columns: &[SourceColumn], name: &str) -> Option<usize> {
    let exact = columns.iter().position(|column| column.0 == name);
    exact.or_else(|| {
        columns
            .iter()
            .position(|column| is_same_name(&column.0, name))
    })
}

impl SourceIdentity {
    /// Every name under which a column's values may have been hidden.
    fn names_of(&self, column: &str) -> BTreeSet<String> {
        let history = self.histories.get(column).into_iter();
        let earlier = history.flat_map(|history| history.former_names.union(&history.suspected));
        earlier.cloned().chain([column.to_owned()]).collect()
    }

    /// Replaces the columns. An added one may have been filled from a dropped one, unless one statement did both.
    pub(super) fn succeed(&mut self, successors: Vec<Successor>, is_one_statement: bool) {
        let kept = BTreeSet::from_iter(successors.iter().filter_map(|(_, before)| before.as_ref()));
        let dropped = self
            .columns
            .iter()
            .filter(|column| !kept.contains(&column.0));
        let dropped = BTreeSet::from_iter(dropped.flat_map(|column| self.names_of(&column.0)));
        let mut histories = BTreeMap::new();
        for (SourceColumn(name, _), before) in &successors {
            // A statement may have named a column before the catalog showed it.
            let unlisted = || Some(name).filter(|name| position(&self.columns, name).is_none());
            let known = before.as_ref().or_else(unlisted);
            let mut history = known
                .and_then(|known| self.histories.get(known))
                .cloned()
                .unwrap_or_default();
            if history.is_unreviewed && !history.former_names.is_empty() {
                let left = before
                    .clone()
                    .filter(|before| before != name && !history.former_names.contains(before));
                history.transient_names.extend(left);
            }
            history.is_unreviewed |= before.as_ref() != Some(name);
            history
                .former_names
                .extend(before.clone().filter(|before| before != name));
            if before.is_none() {
                history.age = Age::Fresh;
            }
            if history.age != Age::Original && (before.is_some() || !is_one_statement) {
                history.suspected.extend(dropped.iter().cloned());
            }
            if history != ColumnHistory::default() {
                histories.insert(name.clone(), history);
            }
        }
        let unchanged = successors
            .iter()
            .filter_map(|(column, before)| before.as_ref().filter(|before| **before == column.0));
        let unchanged = BTreeSet::from_iter(unchanged);
        for SourceColumn(name, _) in &self.columns {
            if !unchanged.contains(name) {
                self.vacated_names.insert(name.to_lowercase());
            }
        }
        self.histories = histories;
        self.columns = successors.into_iter().map(|(column, _)| column).collect();
    }

    /// Takes the columns that the catalog shows.
    pub(super) fn observe(&mut self, columns: &[SourceColumn]) {
        if self.columns.is_empty() {
            self.columns = columns.to_vec();
            self.is_unchecked = true;
        } else if self
            .columns
            .iter()
            .chain(columns)
            .all(|column| column.1 != 0)
        {
            let successors = columns.iter().map(|column| {
                let known = self.columns.iter().find(|known| known.1 == column.1);
                (column.clone(), known.map(|known| known.0.clone()))
            });
            self.succeed(successors.collect(), false);
        } else {
            self.observe_by_name(columns);
        }
    }

    /// Takes columns of which only names and positions are known, and notes which may have exchanged their names.
    pub(super) fn observe_by_name(&mut self, columns: &[SourceColumn]) {
        let origins = Vec::from_iter(
            columns
                .iter()
                .map(|column| position(&self.columns, &column.0)),
        );
        let mut suspicions = Vec::new();
        for (old, known) in self.columns.iter().enumerate() {
            for new in possible_places(&origins, self.columns.len(), old) {
                suspicions.push((new, self.names_of(&known.0)));
            }
        }
        let former_names = origins
            .iter()
            .map(|origin| origin.map(|old| self.columns[old].0.clone()));
        self.succeed(columns.iter().cloned().zip(former_names).collect(), false);
        for (new, names) in suspicions {
            let history = self.histories.entry(columns[new].0.clone()).or_default();
            history.suspected.extend(names);
            history.is_unreviewed = true;
            if history.age == Age::Added {
                history.age = Age::Original;
            }
        }
    }

    /// Notes that the definition or the values of a column have changed, and may now be those of the `others`.
    pub fn suspect_redefined(&mut self, column: &str, others: BTreeSet<String>) {
        let history = self.histories.entry(column.to_owned()).or_default();
        history.suspected.extend(others);
        history.is_unreviewed = true;
        history.is_redefined = true;
        if history.age == Age::Added {
            history.age = Age::Original;
        }
    }

    /// Makes the next description match by name, because it is that of another table.
    pub(super) fn forget_numbers(&mut self) {
        self.columns.iter_mut().for_each(|column| column.1 = 0);
    }
}

/// The positions at which the column that was at `old` may be under another name. `origins` has the former position of
/// each current name, and `width` is the former number of columns.
pub(super) fn possible_places(origins: &[Option<usize>], width: usize, old: usize) -> Vec<usize> {
    let current = origins.iter().position(|origin| *origin == Some(old));
    let others = (0..origins.len()).filter(|new| Some(*new) != current);
    if origins.len() == width && origins.iter().all(Option::is_some) {
        let has_moved = |new: &usize| current != Some(old) && origins[*new] != Some(*new);
        return others.filter(has_moved).collect();
    }
    let is_out_of_order = |new: usize| {
        origins[new].is_some_and(|origin| {
            origins[..new]
                .iter()
                .flatten()
                .any(|earlier| *earlier > origin)
                || origins[new..].iter().flatten().any(|later| *later < origin)
        })
    };
    if let Some(current) = current.filter(|current| !is_out_of_order(*current)) {
        // `RENAME ssn TO old` and `ADD ssn` leave a new name in the column's place.
        return Vec::from_iter((0..current).rev().take_while(|new| origins[*new].is_none()));
    }
    // After `DROP note` and `RENAME email TO note`, neighbors look as if email was dropped.
    let before = origins
        .iter()
        .flatten()
        .copied()
        .filter(|origin| *origin < old)
        .max();
    let after = origins
        .iter()
        .flatten()
        .copied()
        .filter(|origin| *origin > old)
        .min();
    others
        .filter(|new| [None, before, after].contains(&origins[*new]) || is_out_of_order(*new))
        .collect()
}
