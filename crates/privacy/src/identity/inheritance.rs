//! Decides what a target hides because of its source's past, and which part of that past must be kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::spec::{Hiding, Mask};

use super::columns::position;
use super::rules::{Followed, Lineage, Rules, strictness};
use super::state::{Age, ColumnHistory, Descent, SourceIdentity};

/// The part of a source's past that a target still needs.
#[derive(Debug, Default)]
pub struct Needed {
    pub ancestors: BTreeSet<String>,
    /// Current and former names of columns.
    renames: BTreeSet<(String, String)>,
    pub suspects: BTreeSet<String>,
    pub hides_columns: bool,
}

/// The rules of each ancestor's targets.
pub type Ancestry = BTreeMap<String, Vec<Arc<Rules>>>;

impl SourceIdentity {
    pub fn needs_review(&self) -> bool {
        let is_open = |history: &ColumnHistory| {
            history.is_unreviewed
                || !history.former_names.is_empty()
                || !history.suspected.is_empty()
        };
        !self.is_gone
            && (self.is_unchecked
                || !self.ancestors.is_empty()
                || self.histories.values().any(is_open))
    }

    pub fn keep_only(&mut self, needed: &Needed) {
        self.is_unchecked = false;
        self.is_replacement = false;
        self.ancestors
            .retain(|name, _| needed.ancestors.contains(name));
        self.vacated_names
            .retain(|name| needed.hides_columns && position(&self.columns, name).is_none());
        self.histories.retain(|name, history| {
            history
                .former_names
                .retain(|former| needed.renames.contains(&(name.clone(), former.clone())));
            // While the table is stopped, a suspect that the user has hidden counts as a successor.
            let may_be_successor = !needed.suspects.is_empty()
                && (history.age == Age::Fresh || !history.is_unreviewed);
            if !needed.suspects.contains(name) && !may_be_successor {
                history.suspected.clear();
                history.is_redefined = false;
            }
            if history.age == Age::Fresh && history.suspected.is_empty() {
                history.age = Age::Added;
            }
            history.is_unreviewed = false;
            history
                .transient_names
                .retain(|name| history.former_names.contains(name));
            needed.hides_columns && *history != ColumnHistory::default()
        });
    }
}

/// The tables that a source was written to under its former names, each with whether the target inherits from it.
pub fn former_tables(
    identity: &SourceIdentity,
    ancestry: &Ancestry,
    lineage: &Lineage<'_>,
) -> BTreeMap<String, bool> {
    let inherits = |table: &String| {
        *table == lineage.own.table
            || lineage
                .inherited
                .iter()
                .any(|(_, rules)| rules.table == *table)
    };
    let renamed = ancestry
        .iter()
        .filter(|(name, _)| identity.ancestors.get(*name) == Some(&Descent::Renamed));
    let existing = renamed
        .flat_map(|(_, all)| all)
        .filter(|rules| rules.stored.is_some());
    existing
        .map(|rules| (rules.table.clone(), inherits(&rules.table)))
        .collect()
}

/// A target inherits from the table that its own entry gives an ancestor, or else from all tables of that ancestor.
/// `name_for` returns the name of the first.
pub fn lineage<'a>(
    own: &'a Rules,
    name_for: impl Fn(&str) -> String,
    ancestry: &'a Ancestry,
) -> Lineage<'a> {
    let mut inherited = Vec::new();
    for (ancestor, all) in ancestry {
        let counterpart = name_for(ancestor);
        let has_counterpart = all.iter().any(|rules| rules.table == counterpart);
        let chosen = all
            .iter()
            .filter(|rules| !has_counterpart || rules.table == counterpart);
        inherited.extend(
            chosen
                .filter(|rules| rules.table != own.table)
                .map(|rules| (ancestor, rules.as_ref())),
        );
    }
    Lineage { own, inherited }
}

/// Hides each column as strictly as any of its names is hidden in the table or in one of its ancestors.
pub fn inherit_hiding(
    identity: &mut SourceIdentity,
    lineage: &Lineage<'_>,
    followed: &mut Followed,
    needed: &mut Needed,
) {
    let own = lineage.own;
    let is_unlisted = |field: &str| own.has_column_list() && !own.selects(field);
    let mut hide = |field: &str, hiding: Hiding| {
        // `column_list` cannot lose a name, and readers expect its columns.
        let hiding = match hiding {
            Hiding::Excluded if own.selects(field) => Hiding::Masked(Mask::Null),
            other => other,
        };
        // A mask outlasts the absence of its column from `column_list`.
        let is_new = match is_unlisted(field) {
            true => hiding != Hiding::Excluded,
            false => strictness(Some(hiding)) > strictness(own.in_file(field)),
        };
        if is_new {
            followed.add(own.column_name(field), hiding);
        }
        is_new
    };
    for (ancestor, rules) in &lineage.inherited {
        for column in &identity.columns {
            if lineage
                .inherited_hiding(rules, &column.0)
                .is_some_and(|hiding| hide(&column.0, hiding))
            {
                needed.ancestors.insert((*ancestor).clone());
            }
        }
    }
    for (field, history) in &mut identity.histories {
        let is_added = history.age != Age::Original;
        for former in &history.former_names {
            if former == field || (is_unlisted(former) && history.transient_names.contains(former))
            {
                continue;
            }
            let Some(hiding) = lineage.hiding(former) else {
                continue;
            };
            if is_added && is_unlisted(former) {
                // A migration may have added it to replace a selected column.
                if !is_unlisted(field) {
                    history.suspected.insert(former.clone());
                    history.age = Age::Original;
                }
            } else if hide(field, hiding) || !is_unlisted(field) {
                needed.renames.insert((field.clone(), former.clone()));
            }
        }
    }
    if followed.secret.is_none() {
        followed.secret = lineage
            .inherited
            .iter()
            .find_map(|(_, rules)| rules.secret())
            .cloned();
    }
}
