//! Matches the tables of a catalog with the known ones: by OID, or else by name and resemblance.

use std::collections::{BTreeMap, BTreeSet};

use super::columns::position;
use super::state::{Descent, Identities, SourceColumn, SourceIdentity, TableId};

/// What the catalog shows of a selected table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    pub source: String,
    pub oid: Option<u32>,
    pub created: Option<i64>,
    pub partitions: Vec<u32>,
    /// Whether other tables inherit from it.
    pub has_heirs: bool,
    pub columns: Vec<SourceColumn>,
}

/// One reading of a catalog.
#[derive(Debug, Default)]
pub struct Sighting {
    /// A hash that identifies a PostgreSQL database; 0 in MySQL.
    pub database: u32,
    /// All tables, each with its OID in PostgreSQL.
    pub listed: BTreeMap<String, Option<u32>>,
    pub described: Vec<Description>,
}

impl Sighting {
    fn id(&self, oid: Option<u32>) -> Option<TableId> {
        oid.map(|oid| TableId(self.database, oid))
    }

    /// The id of each name. A table may have been renamed after it was listed, and before it was described.
    fn ids(&self) -> BTreeMap<&String, Option<TableId>> {
        let described = BTreeSet::from_iter(self.described.iter().filter_map(|table| table.oid));
        let listed = self.listed.iter().map(|(name, oid)| (name, *oid));
        listed
            .filter(|(_, oid)| oid.is_none_or(|oid| !described.contains(&oid)))
            .chain(
                self.described
                    .iter()
                    .map(|table| (&table.source, table.oid)),
            )
            .map(|(name, oid)| (name, self.id(oid)))
            .collect()
    }

    /// Whether this catalog would show a known table's new name.
    fn can_identify(&self, known: &SourceIdentity) -> bool {
        known.id.is_some_and(|id| id.0 == self.database)
    }
}

impl SourceIdentity {
    pub fn add_ancestor(&mut self, name: &str, descent: Descent) {
        let known = self.ancestors.entry(name.to_owned()).or_insert(descent);
        *known = descent.max(*known);
    }

    /// The identity of a table that came from this one, which has this name.
    pub(super) fn descendant(&self, name: &str, descent: Descent) -> Self {
        let mut next = self.clone();
        next.ancestors
            .values_mut()
            .for_each(|known| *known = descent.min(*known));
        next.add_ancestor(name, descent);
        next.is_gone = false;
        next
    }

    /// Gives this table a name. It may have been filled from the table that had the name.
    pub(super) fn taking_name(mut self, name: &str, replaced: Option<&Self>) -> Self {
        let is_related = self.ancestors.remove(name) > Some(Descent::Resembles);
        self.is_replacement =
            !is_related && replaced.is_some_and(|replaced| !replaced.columns.is_empty());
        let Some(mut replaced) = replaced.cloned() else {
            return self;
        };
        for (ancestor, descent) in &replaced.ancestors {
            self.add_ancestor(ancestor, Descent::Copied.min(*descent));
        }
        if self.columns.is_empty() {
            replaced.forget_numbers();
            self.columns = replaced.columns;
        } else if is_related || replaced.columns.is_empty() {
            return self;
        } else {
            replaced.observe_by_name(&self.columns);
        }
        self.vacated_names.extend(replaced.vacated_names);
        for (column, mut history) in replaced.histories {
            if let Some(known) = self.histories.remove(&column) {
                history.former_names.extend(known.former_names);
                history.suspected.extend(known.suspected);
            }
            self.histories.insert(column, history);
        }
        self
    }

    fn has_names_of(&self, table: &Description) -> bool {
        let names = self.columns.iter().map(|column| &column.0);
        names.eq(table.columns.iter().map(|column| &column.0))
    }

    fn is_contained_in(&self, table: &Description) -> bool {
        !self.columns.is_empty()
            && self
                .columns
                .iter()
                .all(|column| position(&table.columns, &column.0).is_some())
    }

    /// How many of its column names a table has, if that is at least half of them and more than a key.
    fn shared_names(&self, table: &Description) -> Option<usize> {
        let columns = self.columns.iter();
        let shared = columns
            .filter(|column| position(&table.columns, &column.0).is_some())
            .count();
        (self.has_names_of(table) || (shared > 1 && shared * 2 >= self.columns.len()))
            .then_some(shared)
    }
}

/// Whether a table's name extends that of another, as `people_new`, `old_people` and `people2` do.
pub fn extends_name(source: &str, other: &str) -> bool {
    let [name, stem] = [source, other].map(|source| source.rsplit('.').next().unwrap_or(source));
    name.len() > stem.len()
        && name.match_indices(stem).any(|(at, _)| {
            let rest = &name[at + stem.len()..];
            let continues_number =
                stem.ends_with(char::is_numeric) && rest.starts_with(char::is_numeric);
            !name[..at].ends_with(char::is_alphanumeric)
                && !rest.starts_with(char::is_alphabetic)
                && !continues_number
        })
}

/// Relates a new table to those `before` it whose name it extends and whose columns it has. Nothing else shows the
/// origin of `CREATE TABLE … AS`, or of PostgreSQL's `LIKE`.
pub fn relate_to_namesakes(identities: &mut Identities, before: &Identities, table: &Description) {
    if before
        .get(&table.source)
        .is_some_and(|known| !known.columns.is_empty())
    {
        return;
    }
    for (name, other) in before {
        if extends_name(&table.source, name) && other.is_contained_in(table) {
            identities
                .get_or_default(table.source.as_str())
                .add_ancestor(name, Descent::Resembles);
        }
    }
}

/// Notes the columns of the table that has a name now.
pub fn describe(identities: &mut Identities, table: &Description) {
    let is_current = |known: &SourceIdentity| {
        !known.is_gone
            && known.columns == table.columns
            && known.partitions == table.partitions
            && known.created == table.created
    };
    if !identities.get(&table.source).is_some_and(is_current) {
        let identity = identities.get_or_default(table.source.as_str());
        identity.observe(&table.columns);
        identity.partitions.clone_from(&table.partitions);
        identity.created = table.created;
        identity.is_gone = false;
    }
}

/// Follows all tables from one reading of the catalog to the next. It also tracks the `is_excluded` ones.
pub fn follow_catalog(
    identities: &mut Identities,
    sighting: &Sighting,
    is_excluded: impl Fn(&str) -> bool,
) {
    let before = identities.clone();
    let ids = sighting.ids();
    let described = BTreeMap::from_iter(
        sighting
            .described
            .iter()
            .map(|table| (&table.source, table)),
    );
    let mut origins = BTreeMap::new();
    for (name, known) in &before {
        if !known.is_gone && !ids.contains_key(name) {
            identities.get_or_default(name.as_str()).is_gone = true;
        }
        if let Some(id) = known.id.filter(|_| !known.is_gone) {
            origins.insert(id, (name, known, Descent::Renamed));
            for oid in &known.partitions {
                origins.insert(TableId(id.0, *oid), (name, known, Descent::Copied));
            }
        }
    }
    let comparison = Comparison {
        before: &before,
        sighting,
        described: &described,
        live_ids: ids.values().flatten().copied().collect(),
    };
    for (name, id) in ids {
        let known = before.get(name);
        let origin = id.and_then(|id| origins.get(&id).copied());
        let table = described.get(name).copied();
        if let Some((former, origin, descent)) = origin.filter(|(former, ..)| *former != name) {
            identities.insert(
                name.clone(),
                origin.descendant(former, descent).taking_name(name, known),
            );
        } else if let Some(table) = table.filter(|_| origin.is_none()) {
            comparison.add_resemblances(identities, table);
            relate_to_namesakes(identities, &before, table);
        }
        let needs_id = match identities.get(name) {
            Some(identity) => identity.id != id || identity.is_gone,
            None => table.is_some() || is_excluded(name),
        };
        if needs_id {
            let identity = identities.get_or_default(name.as_str());
            if identity.id != id {
                identity.forget_numbers();
                identity.partitions.clear();
            }
            identity.id = id;
            identity.is_gone = false;
        }
        if let Some(table) = table {
            describe(identities, table);
        }
    }
}

/// Two consecutive readings of a catalog.
struct Comparison<'a> {
    before: &'a Identities,
    sighting: &'a Sighting,
    described: &'a BTreeMap<&'a String, &'a Description>,
    live_ids: BTreeSet<TableId>,
}

impl Comparison<'_> {
    fn has_changed(&self, name: &String, known: &SourceIdentity) -> bool {
        let table = self.described.get(name);
        table.is_some_and(|table| known.created != table.created || !known.has_names_of(table))
    }

    /// Relates a table that no OID identifies to the known tables that it may have come from.
    fn add_resemblances(&self, identities: &mut Identities, table: &Description) {
        let name = &table.source;
        let known = self.before.get(name).filter(|known| !known.is_gone);
        if known.is_some_and(|known| known.columns.is_empty() || !self.has_changed(name, known)) {
            return;
        }
        let others = self
            .before
            .iter()
            .filter(|(other, identity)| *other != name && !identity.is_gone);
        let related = Vec::from_iter(others.filter_map(|(other, identity)| {
            Some((
                other,
                identity,
                self.descent(other, identity, table, known)?,
            ))
        }));
        let renamed = related
            .iter()
            .filter(|(.., descent)| *descent == Descent::Renamed);
        let closest = renamed.max_by_key(|(_, origin, _)| {
            (origin.shared_names(table), origin.created == table.created)
        });
        if let Some((former, origin, _)) = closest {
            let moved = origin.descendant(former, Descent::Renamed);
            identities.insert(name.clone(), moved.taking_name(name, self.before.get(name)));
        }
        for (other, _, descent) in related {
            let descent = if descent == Descent::Copied {
                descent
            } else {
                Descent::Resembles
            };
            identities
                .get_or_default(name.as_str())
                .add_ancestor(other, descent);
        }
    }

    /// How a new or changed table may have come from another. `known` is the table that had its name.
    fn descent(
        &self,
        name: &String,
        other: &SourceIdentity,
        table: &Description,
        known: Option<&SourceIdentity>,
    ) -> Option<Descent> {
        if self.sighting.can_identify(other) {
            let is_dropped = other.id.is_some_and(|id| !self.live_ids.contains(&id));
            let is_similar = || {
                other
                    .shared_names(table)
                    .is_some_and(|shared| shared * 2 >= table.columns.len())
            };
            let has_heirs = self
                .described
                .get(name)
                .is_some_and(|parent| parent.has_heirs);
            let is_related =
                (is_dropped && is_similar()) || (has_heirs && other.is_contained_in(table));
            return (known.is_none() && is_related).then_some(Descent::Resembles);
        }
        let has_vanished = !self.sighting.listed.contains_key(name);
        let is_as_old = other.created.is_some() && other.created == table.created;
        let has_left = has_vanished || (is_as_old && self.has_changed(name, other));
        match known {
            None if has_left && other.shared_names(table).is_some() => Some(Descent::Renamed),
            None => (has_left || other.has_names_of(table)).then_some(Descent::Resembles),
            // The columns of an excluded table are not known, but these are not the columns of the table that had the name.
            Some(known) if other.columns.is_empty() => {
                let is_unrelated = known.shared_names(table).is_none()
                    && (has_vanished || known.columns.len() > 2);
                is_unrelated.then_some(Descent::Renamed)
            }
            Some(_) => (has_left && other.shared_names(table).is_some()).then_some(Descent::Copied),
        }
    }
}

/// Forgets the dropped and renamed tables, unless another table may take their place.
pub fn forget_gone(identities: &mut Identities, is_needed: impl Fn(&str) -> bool) {
    identities.retain(|name, identity| !identity.is_gone || is_needed(name));
}
