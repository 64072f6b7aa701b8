//! Identifies what a pipeline reads, so that an erasure knows the other targets of the same source.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidegate_change::Digest;

/// Hashes of the facts that identify a database, a topic or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceOrigin {
    /// No other source has one of these.
    unique: BTreeSet<String>,
    /// A replica has these too, but so may a clone whose keys now belong to other people.
    shared: BTreeSet<String>,
    /// The directories above its own, each with the name that a pipeline on that directory gives to this one.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    parents: BTreeSet<(String, String)>,
}

/// How two sources are related.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Same,
    PossiblySame,
}

fn hash(fact: &str) -> String {
    Digest::of(fact.as_bytes()).to_hex()[..16].to_owned()
}

impl SourceOrigin {
    /// Adds a fact that no other source has.
    pub fn add_unique(&mut self, fact: &str) {
        self.unique.insert(hash(fact));
    }

    /// Adds a fact that a replica or a clone may have too.
    pub fn add_shared(&mut self, fact: &str) {
        self.shared.insert(hash(fact));
    }

    /// Adds a directory, prefix or pattern.
    pub fn add_location(&mut self, path: &str) {
        self.add_unique(path);
        for (at, _) in path.match_indices('/') {
            self.parents
                .insert((hash(&path[..at]), path[at + 1..].replace('/', ".")));
        }
    }

    /// The names of its directories within an outer source.
    fn names_within<'a>(&'a self, outer: &'a Self) -> impl Iterator<Item = &'a String> {
        self.parents
            .iter()
            .filter(|(parent, _)| outer.unique.contains(parent))
            .map(|(_, name)| name)
    }

    /// Whether nothing is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.unique.is_empty() && self.shared.is_empty()
    }

    /// Hashes that a replica or a clone has too, each limited to a part of the source, such as a schema.
    pub fn marks_within<'a>(&'a self, part: &'a str) -> impl Iterator<Item = String> + 'a {
        self.shared
            .iter()
            .map(move |fact| hash(&format!("{fact} {part}")))
    }

    /// Whether both are certainly one source, rather than a replica or a clone.
    #[must_use]
    pub fn is_same_as(&self, other: &Self) -> bool {
        !self.unique.is_disjoint(&other.unique)
    }

    pub fn relation(&self, other: &Self) -> Option<Relation> {
        if self.is_same_as(other) {
            return Some(Relation::Same);
        }
        let is_nested = self
            .names_within(other)
            .chain(other.names_within(self))
            .next()
            .is_some();
        (is_nested || !self.shared.is_disjoint(&other.shared)).then_some(Relation::PossiblySame)
    }
}

/// What an erasure records to find a source table again that has no lasting id, as in MySQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceAnchor {
    pub origin: SourceOrigin,
    pub name: String,
    /// Its creation time in seconds, which changes with a rebuild.
    pub created: Option<i64>,
    /// Whether the database still had a table of that name and creation time.
    pub is_confirmed: bool,
    /// InnoDB's id, which also changes with a rebuild.
    pub storage_id: Option<u64>,
    /// A position in the log at which it had that name, in the pipeline's format.
    pub log_start: Option<String>,
}

impl SourceAnchor {
    /// Adds it to those of earlier erasures, whose tables may still exist under other names.
    pub fn add_to(self, anchors: &mut Vec<Self>) {
        let earlier = anchors.iter_mut().find(|known| {
            known.name == self.name
                && (known.created == self.created || self.created.is_none())
                && self.is_on(&known.origin)
        });
        match earlier {
            Some(known) if self.is_confirmed => *known = self,
            Some(_) => {}
            None => anchors.push(self),
        }
    }

    /// Whether it is on this very server, as opposed to a replica or a clone.
    #[must_use]
    pub fn is_on(&self, origin: &SourceOrigin) -> bool {
        self.origin.relation(origin) == Some(Relation::Same)
    }
}

/// A table, and what one pipeline fills it from.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SourcedTable {
    pub table: String,
    pub pipeline: String,
    pub origin: SourceOrigin,
    /// The names of the source tables, and the ids of those that have one.
    pub sources: BTreeSet<String>,
}

impl SourcedTable {
    /// Whether the two may have a source table in common.
    #[must_use]
    pub fn is_related(&self, other: &Self) -> bool {
        self.relation(other).is_some()
    }

    /// None unless the two are different tables with a source table in common.
    pub fn relation(&self, other: &Self) -> Option<Relation> {
        if self.table != other.table && (self.is_within(other) || other.is_within(self)) {
            return Some(Relation::Same);
        }
        if self.table == other.table || self.sources.is_disjoint(&other.sources) {
            return None;
        }
        self.origin.relation(&other.origin)
    }

    /// Whether the other's pipeline reads the same directory through one further up. Files at the top of a source are
    /// named after its directory.
    fn is_within(&self, outer: &Self) -> bool {
        self.origin.names_within(&outer.origin).any(|directory| {
            self.sources.iter().any(|source| {
                let is_top = directory.rsplit('.').next() == Some(source.as_str());
                (is_top && outer.sources.contains(directory))
                    || outer.sources.contains(&format!("{directory}.{source}"))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(system: &str, server: &str) -> SourceOrigin {
        let mut origin = SourceOrigin::default();
        origin.add_shared(system);
        origin.add_unique(server);
        origin
    }

    #[test]
    fn a_clone_is_not_taken_for_its_original() {
        let original = database("shop", "a");
        assert_eq!(original.relation(&original), Some(Relation::Same));
        assert_eq!(
            original.relation(&database("shop", "b")),
            Some(Relation::PossiblySame)
        );
        assert_eq!(original.relation(&database("crm", "b")), None);
    }
}
