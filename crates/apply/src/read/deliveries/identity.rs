//! Keeps the identity of an append table's records when columns are dropped, merged or decoded differently (R-K7).
//!
//! A record is identified by its decoded values. After such a change it is therefore decoded a second time, with the
//! columns that were removed and with the first declaration of the others.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{ChangeKind, ColumnChange, ColumnSpec, ResolvedSpec, TableMode};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};
use tidegate_privacy::guard::StoredMasks;

use crate::read::privacy::masks::MASK_DOMAIN;

/// The domain that holds a table's [`FormerColumns`].
pub(super) const DOMAIN: Domain = Domain::FormerColumns;

/// How the columns that identify records differ from the table's.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FormerColumns {
    /// Dropped or merged columns, each with whether the spec declared it.
    removed: Vec<(ResolvedColumn, bool)>,
    /// The first names of the columns that got a default after the table had rows.
    filled: BTreeSet<String>,
    /// By first name: the declarations of the columns whose encoding, format, scale or default changed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    redeclared: BTreeMap<String, ColumnSpec>,
}

/// The action that keeps the identity of an append table's records across a change of its spec, if one is needed.
///
/// # Errors
/// `CORRUPT` if the table's record of earlier changes is invalid.
pub fn keep_record_identity(
    snapshot: &TableSnapshot,
    before: &ResolvedSpec,
    after: &ResolvedSpec,
) -> Result<Option<Action>> {
    if before.spec.mode != TableMode::Append || snapshot.files.is_empty() {
        return Ok(None);
    }
    let stored: FormerColumns = snapshot.domain(DOMAIN)?;
    let mut former = stored.clone();
    former.add(before, after);
    let identity = snapshot.domain::<StoredMasks>(MASK_DOMAIN)?.identity;
    let omitted = identity.unwrap_or_default().omitted(before);
    former
        .removed
        .retain(|(removed, _)| !omitted.contains(&removed.column.name));
    let domain = (former != stored).then(|| DomainMetadata::of(DOMAIN, &former));
    Ok(domain.transpose()?.map(Action::Domain))
}

impl FormerColumns {
    /// Records a change of spec.
    fn add(&mut self, before: &ResolvedSpec, after: &ResolvedSpec) {
        let changes = after.column_changes.get(before.column_changes.len()..);
        let (changes, all) = (
            renames(changes.unwrap_or_default()),
            renames(&after.column_changes),
        );
        let mut had_default = BTreeSet::new();
        for own in &before.columns {
            let name = ColumnChange::follow(&changes, &own.column.name);
            let name = name.unwrap_or(&own.column.name);
            had_default.extend(own.column.default.as_ref().map(|_| name));
            if (after.column(name)).is_some_and(|new| decodes_differently(&own.column, &new.column))
            {
                let first_name = ColumnChange::original_name(&all, name).to_owned();
                let known = self.redeclared.entry(first_name);
                known.or_insert_with(|| own.column.clone());
            }
            if after.column(name).is_none() {
                let mut removed = own.clone();
                name.clone_into(&mut removed.column.name);
                self.removed.retain(|(known, _)| known.column.name != name);
                self.removed
                    .push((removed, before.spec.declares(&own.column.name)));
            }
        }
        for column in after.columns.iter().map(|own| &own.column) {
            if column.default.is_some() && !had_default.contains(column.name.as_str()) {
                let name = ColumnChange::original_name(&all, &column.name);
                self.filled.insert(name.to_owned());
            }
        }
    }

    /// The spec that decodes records as before; None if that is the table's own.
    pub(crate) fn spec(&self, current: &ResolvedSpec) -> Option<ResolvedSpec> {
        if *self == Self::default() {
            return None;
        }
        let mut spec = current.clone();
        spec.column_changes = renames(&current.column_changes);
        for (own, is_declared) in &self.removed {
            if current.find_column(&own.column.name).is_none() {
                spec.columns.push(own.clone());
                let declared = spec.spec.schema.as_mut().filter(|_| *is_declared);
                declared
                    .into_iter()
                    .for_each(|all| all.push(own.column.clone()));
            }
        }
        for column in spec.columns.iter_mut().map(|own| &mut own.column) {
            let name = ColumnChange::original_name(&spec.column_changes, &column.name);
            let is_filled = self.filled.contains(name);
            if let Some(first) = self.redeclared.get(name) {
                *column = ColumnSpec {
                    name: column.name.clone(),
                    ..first.clone()
                };
            }
            if is_filled {
                column.default = None;
            }
        }
        Some(spec)
    }
}

/// A first default is left to [`FormerColumns::filled`].
fn decodes_differently(old: &ColumnSpec, new: &ColumnSpec) -> bool {
    (&old.encoding, &old.format, &old.scale) != (&new.encoding, &new.format, &new.scale)
        || (old.default.is_some() && old.default != new.default)
}

fn renames(changes: &[ColumnChange]) -> Vec<ColumnChange> {
    let is_rename = |own: &&ColumnChange| matches!(own.kind, ChangeKind::Renamed(_));
    changes.iter().filter(is_rename).cloned().collect()
}
