//! Decides which of the columns that may hold the values of a hidden one stop their table.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::Error;
use tidegate_change::spec::RETIRED;

use super::columns::{is_same_name, position};
use super::members::MemberColumns;
use super::rules::{Followed, Lineage, Rules, strictness};
use super::state::{Age, SourceIdentity};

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
    let mut reason = match identity.histories.get(first)?.is_redefined {
        true => format!("{source} has changed the origin of a column, or most of its values"),
        false => format!(
            "{source} dropped, moved or renamed the hidden column {}",
            open.get(first)?
        ),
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
