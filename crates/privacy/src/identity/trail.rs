//! Follows an erased source table through statements, and decides how another source is related to it.

use std::collections::{BTreeMap, BTreeSet};

use super::statements::Renaming;

/// How a source is related to an erased one, from the weakest to the strongest evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kinship {
    Unrelated,
    /// It may have the erased rows.
    Possible,
    /// It replaced the erased source, as after a restore or an online schema change.
    Successor,
    Renamed,
    Same,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Named(String),
    Dropped,
    Unknown,
}

/// What became of an erased source.
#[derive(Debug)]
pub struct Trail {
    /// Its name at the erasure.
    name: String,
    pub location: Location,
    /// All names that it has had since.
    names: BTreeSet<String>,
    /// The tables that were created `LIKE` one of those names, each with that name.
    copies: BTreeMap<String, String>,
    /// The tables that had one of its names after it, or got one of its partitions.
    suspects: BTreeSet<String>,
    /// The name that it or a replacement gave up last, with the position of that statement.
    vacated: Option<(i64, String)>,
    /// The tables that took such a name in the same statement, as in an online schema change.
    replacements: BTreeSet<String>,
}

impl Trail {
    pub fn new(name: String) -> Self {
        Self {
            location: Location::Named(name.clone()),
            names: BTreeSet::from([name.clone()]),
            name,
            copies: BTreeMap::new(),
            suspects: BTreeSet::new(),
            vacated: None,
            replacements: BTreeSet::new(),
        }
    }

    fn is_at(&self, name: &str) -> bool {
        matches!(&self.location, Location::Named(current) if current == name)
    }

    pub fn follow(&mut self, position: i64, renaming: &Renaming, spell: impl Fn(&str) -> String) {
        match renaming {
            Renaming::Table(from, to) => {
                let from = spell(from);
                if self.vacated == Some((position, spell(to))) {
                    self.replacements.insert(spell(to));
                }
                if self.replacements.remove(&from) || self.is_at(&from) {
                    self.vacated = Some((position, from.clone()));
                }
                if let Some(template) = self.copies.remove(&from) {
                    self.copies.insert(spell(to), template);
                }
                if self.is_at(&from) {
                    self.names.insert(spell(to));
                    self.location = Location::Named(spell(to));
                } else if self.suspects.remove(&from) || self.names.contains(&from) {
                    self.suspects.insert(spell(to));
                }
            }
            Renaming::Like {
                table, template, ..
            } if self.names.contains(&spell(template)) => {
                self.copies.insert(spell(table), spell(template));
            }
            Renaming::Partition(parent, table)
                if self.is_at(&spell(parent)) || self.is_at(&spell(table)) =>
            {
                self.suspects.extend([spell(parent), spell(table)]);
            }
            Renaming::Dropped(dropped) => {
                let dropped = spell(dropped);
                let remains = |name: &String| {
                    *name != dropped && !(dropped.ends_with('.') && name.starts_with(&dropped))
                };
                self.copies.retain(|name, _| remains(name));
                self.suspects.retain(remains);
                self.replacements.retain(remains);
                if matches!(&self.location, Location::Named(current) if !remains(current)) {
                    self.location = Location::Dropped;
                }
            }
            _ => {}
        }
    }

    pub fn verdict(&self, source: &str, shares_columns: bool) -> Kinship {
        let has_name = self.names.contains(source);
        if self.is_at(source) {
            return if source == self.name {
                Kinship::Same
            } else {
                Kinship::Renamed
            };
        }
        // The rows of a dropped table may have been copied first, which the binlog does not show.
        let is_gone = !matches!(self.location, Location::Named(_));
        let may_be_copy = is_gone && shares_columns;
        let template = self.copies.get(source);
        if (has_name && may_be_copy)
            || (shares_columns && self.replacements.contains(source))
            || template.is_some_and(|name| name == source)
        {
            Kinship::Successor
        } else if has_name
            || may_be_copy
            || template.is_some()
            || self.suspects.contains(source)
            || self.location == Location::Unknown
        {
            Kinship::Possible
        } else {
            Kinship::Unrelated
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rename(from: &str, to: &str) -> Renaming {
        Renaming::Table(from.into(), to.into())
    }

    fn verdicts(statements: &[Renaming], shares_columns: bool) -> [Kinship; 3] {
        let mut trail = Trail::new("d.a".into());
        for (position, statement) in (1..).zip(statements) {
            trail.follow(position, statement, str::to_owned);
        }
        ["d.a", "d.b", "d.c"].map(|source| trail.verdict(source, shares_columns))
    }

    #[test]
    fn only_a_copy_succeeds_a_table_that_still_exists() {
        let like = Renaming::Like {
            table: "d.new".into(),
            template: "d.a".into(),
            if_absent: false,
        };
        let statements = [like, rename("d.a", "d.b"), rename("d.new", "d.a")];
        assert_eq!(
            verdicts(&statements, true),
            [Kinship::Successor, Kinship::Renamed, Kinship::Unrelated]
        );
        assert_eq!(
            verdicts(&statements[1..], true),
            [Kinship::Possible, Kinship::Renamed, Kinship::Unrelated]
        );
    }

    #[test]
    fn a_copy_succeeds_a_table_under_a_later_name() {
        let like = |table: &str| Renaming::Like {
            table: table.into(),
            template: "d.b".into(),
            if_absent: false,
        };
        let statements = [
            rename("d.a", "d.b"),
            like("d.a"),
            like("d.new"),
            rename("d.b", "d.c"),
            rename("d.new", "d.b"),
        ];
        assert_eq!(
            verdicts(&statements, true),
            [Kinship::Possible, Kinship::Successor, Kinship::Renamed]
        );
    }

    #[test]
    fn a_restored_table_stays_suspect_under_a_new_name() {
        let statements = [Renaming::Dropped("d.".into()), rename("d.a", "d.b")];
        assert_eq!(
            verdicts(&statements, false),
            [Kinship::Possible, Kinship::Possible, Kinship::Unrelated]
        );
    }
}
