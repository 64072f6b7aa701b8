//! Decides which of the columns that may hold the values of a hidden one stop their table.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::Error;
use tidegate_change::spec::RETIRED;

use super::columns::{is_same_name, position};
use super::computed::has_word;
use super::members::MemberColumns;
use super::rules::{Followed, Lineage, Rules, strictness};
use super::state::{Age, SourceIdentity};
use crate::guard::Guard;

/// The columns that may stop a table.
#[derive(Debug)]
pub struct Suspicions {
    /// By field: a hidden column whose values it may hold.
    pub open: BTreeMap<String, String>,
    /// The open fields that are cleared if the table's guard has let their values in.
    pub added: Vec<AddedSuspect>,
}

/// A suspected column that a migration added.
#[derive(Debug)]
pub struct AddedSuspect {
    pub field: String,
    /// Whether another member of the table stores this name, so that only the rows of this source count.
    pub is_shared: bool,
}

/// Compares a source without a known past with its existing table, which may have a hidden column that it lacks.
pub fn compare_with_table(identity: &mut SourceIdentity, rules: &Rules) {
    let Some(stored) = rules.stored.as_ref().filter(|_| rules.hides_columns()) else {
        return;
    };
    let mut missing =
        BTreeSet::from_iter(stored.columns.iter().map(|known| known.column.name.clone()));
    missing.retain(|name| {
        let mut columns = identity.columns.iter();
        !name.contains(RETIRED)
            && !columns.any(|column| is_same_name(rules.column_name(&column.0), name))
    });
    for (position, column) in identity.columns.iter().enumerate() {
        if stored.find_column(rules.column_name(&column.0)).is_none() {
            // `RENAME ssn TO old` and `ADD ssn` leave a new name before one that the table has.
            let has_history = identity.histories.contains_key(&column.0);
            let later = identity.columns[position + 1..].iter().filter(|later| {
                !has_history && stored.find_column(rules.column_name(&later.0)).is_some()
            });
            let history = identity.histories.entry(column.0.clone()).or_default();
            history.suspected.extend(later.map(|later| later.0.clone()));
            history.suspected.extend(missing.iter().cloned());
            history.age = Age::Fresh;
        }
    }
}

impl SourceIdentity {
    /// Whether one of its columns has this name, or has lost it by a rename or a drop.
    fn has_had(&self, name: &str) -> bool {
        position(&self.columns, name).is_some() || self.vacated_names.contains(&name.to_lowercase())
    }
}

/// Suspects the new columns of a source while the file hides a name that none of the mirror's `sources` has had. A catalog
/// does not show that a migration added `ssn` and renamed it to `tax_id`. `query` is the target's transform.
pub fn suspect_unseen_renames<'a>(
    identity: &mut SourceIdentity,
    sources: &(impl Iterator<Item = &'a SourceIdentity> + Clone),
    lineage: &Lineage<'_>,
    query: Option<&str>,
) {
    let rules = lineage.own;
    let is_clear = |name: &String| lineage.hiding(name).is_none();
    let new = identity.histories.iter().filter(|(field, history)| {
        history.age == Age::Fresh
            && is_clear(field)
            && history.suspected.iter().all(is_clear)
            && query.is_none_or(|sql| sql.contains('*') || has_word(sql, field))
    });
    let new = Vec::from_iter(new.map(|(field, _)| field.clone()));
    let Some(stored) = &rules.stored else {
        return;
    };
    if new.is_empty() || !Guard::is_strict(&stored.spec) || !Guard::is_strict(&rules.settings) {
        return;
    }
    let Some(unseen) = rules.settings.hidden_names().find(|name| {
        !is_clear(name)
            && !stored.has_had(name)
            && !sources.clone().any(|source| source.has_had(name))
    }) else {
        return;
    };
    for field in new {
        let history = identity.histories.entry(field).or_default();
        history.suspected.insert(unseen.clone());
    }
}

/// The stored columns whose names may have passed to others. `is_merged` is whether the table has several sources.
pub fn reused_names(
    identity: &mut SourceIdentity,
    lineage: &Lineage<'_>,
    is_merged: bool,
) -> BTreeSet<String> {
    let rules = lineage.own;
    let mut reused = BTreeSet::new();
    for (field, history) in &mut identity.histories {
        let name = rules.column_name(field);
        let is_suspect = history
            .suspected
            .iter()
            .any(|other| lineage.hiding(other).is_some());
        let is_reused = rules.stored.as_ref().is_some_and(|stored| {
            // The members of a merged table add the same column one after another, so a stored name may be new to this one.
            let is_own = !is_merged
                || identity.vacated_names.contains(&field.to_lowercase())
                || (is_suspect && history.age == Age::Original);
            let is_renamed =
                is_suspect || history.age == Age::Fresh || !history.former_names.is_empty();
            history.is_unreviewed && is_own && is_renamed && stored.find_column(name).is_some()
        });
        if is_reused && lineage.hiding(field).is_none() {
            reused.insert(name.to_owned());
            // An added column may be a second copy, so finding the hidden column's successor does not clear it.
            history.is_redefined |= is_suspect && history.age != Age::Original;
        }
        if is_suspect && (is_reused || rules.stored.is_none()) {
            history.age = Age::Original;
        }
    }
    reused
}

/// Finds the suspected columns that neither the settings nor the user's answers clear.
pub fn find_suspicions(
    identity: &SourceIdentity,
    members: &MemberColumns,
    lineage: &Lineage<'_>,
    followed: &Followed,
    reused: &BTreeSet<String>,
) -> Suspicions {
    let rules = lineage.own;
    let mut open = BTreeMap::new();
    let mut added = Vec::new();
    let mut lost = BTreeSet::new();
    let mut found = 0;
    for (field, history) in &identity.histories {
        let hidden = Vec::from_iter(
            history
                .suspected
                .iter()
                .filter(|other| lineage.hiding(other).is_some()),
        );
        let Some(other) = hidden
            .iter()
            .copied()
            .max_by_key(|other| strictness(lineage.hiding(other)))
        else {
            continue;
        };
        if !history.is_redefined {
            lost.extend(hidden);
        }
        let name = rules.column_name(field);
        if lineage.hiding(field).is_some() || followed.columns.contains_key(name) {
            let is_chosen = history.age == Age::Fresh || !history.is_unreviewed;
            let is_unlisted = rules.has_column_list() && !rules.selects(field);
            found += usize::from(is_chosen && !is_unlisted && history.age != Age::Added);
            continue;
        }
        // A member that still has the hidden column stored this name without a question, which clears no other member.
        let is_shared = history.suspected.iter().any(|suspected| {
            lineage.hiding(suspected).is_some() && members.another_has(identity, [field, suspected])
        });
        let is_cleared = match (&rules.stored, history.age) {
            (None, _) => false,
            (Some(stored), _)
                if !history.is_redefined && stored.spec.keys.iter().any(|key| key == name) =>
            {
                true
            }
            (Some(stored), _) if stored.spec.allows(name) && !reused.contains(name) => true,
            (Some(stored), Age::Fresh) => !is_shared && stored.find_column(name).is_some(),
            (Some(_), Age::Added) => {
                added.push(AddedSuspect {
                    field: field.clone(),
                    is_shared,
                });
                false
            }
            (Some(_), Age::Original) => false,
        };
        if !is_cleared {
            open.insert(field.clone(), other.clone());
        }
    }
    // The user has named the successor of each hidden column. An added column may still be a second copy.
    if found >= lost.len() {
        open.retain(|field, _| {
            identity
                .histories
                .get(field)
                .is_some_and(|history| history.age != Age::Original || history.is_redefined)
        });
    }
    Suspicions { open, added }
}

fn was_seen(identity: &SourceIdentity, rules: &Rules, name: &str) -> bool {
    identity.has_had(name)
        || rules
            .stored
            .as_ref()
            .is_none_or(|stored| stored.has_had(name))
}

/// Removes the new columns that are suspected only because a hidden name has never matched. Their table can do without them.
pub fn take_withheld(
    identity: &SourceIdentity,
    rules: &Rules,
    open: &mut BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let is_new = |field: &String| {
        position(&identity.columns, field).is_some()
            && identity
                .histories
                .get(field)
                .is_some_and(|history| !history.is_redefined)
            && rules
                .stored
                .as_ref()
                .is_some_and(|stored| stored.find_column(rules.column_name(field)).is_none())
    };
    open.extract_if(.., |field, hidden| {
        is_new(field) && !was_seen(identity, rules, hidden)
    })
    .collect()
}

/// The error for the suspicions that remain open. It names the most likely column first.
pub fn stop(
    source: &str,
    identity: &SourceIdentity,
    rules: &Rules,
    open: &BTreeMap<String, String>,
) -> Option<Error> {
    let mut fields = Vec::from_iter(identity.columns.iter().map(|column| &column.0));
    fields.retain(|field| open.contains_key(*field));
    // The others are results of a transform.
    fields.extend(
        open.keys()
            .filter(|field| position(&identity.columns, field).is_none()),
    );
    fields.sort_by_key(|field| {
        identity
            .histories
            .get(*field)
            .is_none_or(|history| history.age == Age::Original && !history.is_redefined)
    });
    let first = *fields.first()?;
    let hidden = open.get(first)?;
    let was_seen = was_seen(identity, rules, hidden);
    let mut reason = if identity.histories.get(first)?.is_redefined {
        format!("{source} has changed the origin of a column, or most of its values")
    } else if was_seen {
        format!("{source} dropped, moved or renamed the hidden column {hidden}")
    } else {
        format!(
            "no source column has the hidden name {hidden}, which {source} may have added and renamed"
        )
    };
    if fields.len() > 1 {
        let names = Vec::from_iter(fields.iter().map(|field| rules.column_name(field)));
        reason = format!("{reason} (possible successors: {})", names.join(", "));
    }
    Some(
        rules
            .settings
            .uncertain_column(rules.column_name(first), &reason),
    )
}
