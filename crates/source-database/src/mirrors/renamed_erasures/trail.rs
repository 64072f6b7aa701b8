//! Follows an erased source table through statements, and decides how another source is related to it. Pure.

use std::collections::BTreeSet;

use tidegate_mysql::Renaming;

/// How a source is related to an erased one, from the weakest to the strongest evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Unrelated,
    /// It may have the erased rows.
    Possible,
    /// It replaced the erased source, as after a restore or an online schema change.
    Successor,
    Renamed,
    Same,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Named(String),
    Dropped,
    Unknown,
}

/// What became of an erased source.
#[derive(Debug)]
pub(super) struct Trail {
    /// Its name at the erasure.
    name: String,
    pub(super) location: Location,
    /// The tables that were created `LIKE` it while it had that name.
    copies: BTreeSet<String>,
    /// The tables that had that name after it, or got one of its partitions.
    suspects: BTreeSet<String>,
}

impl Trail {
    pub(super) fn new(name: String) -> Self {
        Self {
            location: Location::Named(name.clone()),
            name,
            copies: BTreeSet::new(),
            suspects: BTreeSet::new(),
        }
    }

    fn is_at(&self, name: &str) -> bool {
        matches!(&self.location, Location::Named(current) if current == name)
    }

    pub(super) fn follow(&mut self, renaming: &Renaming, spell: impl Fn(&str) -> String) {
        match renaming {
            Renaming::Table(from, to) => {
                let from = spell(from);
                if self.copies.remove(&from) {
                    self.copies.insert(spell(to));
                }
                if self.is_at(&from) {
                    self.location = Location::Named(spell(to));
                } else if self.suspects.remove(&from) || from == self.name {
                    self.suspects.insert(spell(to));
                }
            }
            Renaming::Like {
                table, template, ..
            } if spell(template) == self.name => {
                self.copies.insert(spell(table));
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
                self.copies.retain(remains);
                self.suspects.retain(remains);
                if matches!(&self.location, Location::Named(current) if !remains(current)) {
                    self.location = Location::Dropped;
                }
            }
            _ => {}
        }
    }

    pub(super) fn verdict(&self, source: &str, shares_columns: bool) -> Verdict {
        let has_name = source == self.name;
        if self.is_at(source) {
            return if has_name {
                Verdict::Same
            } else {
                Verdict::Renamed
            };
        }
        // The rows of a dropped table may have been copied first, which the binlog does not show.
        let is_gone = !matches!(self.location, Location::Named(_));
        let may_be_copy = self.copies.contains(source) || (is_gone && shares_columns);
        if has_name && may_be_copy {
            Verdict::Successor
        } else if has_name
            || may_be_copy
            || self.suspects.contains(source)
            || self.location == Location::Unknown
        {
            Verdict::Possible
        } else {
            Verdict::Unrelated
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rename(from: &str, to: &str) -> Renaming {
        Renaming::Table(from.into(), to.into())
    }

    fn verdicts(statements: &[Renaming], shares_columns: bool) -> [Verdict; 3] {
        let mut trail = Trail::new("d.a".into());
        for statement in statements {
            trail.follow(statement, str::to_owned);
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
            [Verdict::Successor, Verdict::Renamed, Verdict::Unrelated]
        );
        assert_eq!(
            verdicts(&statements[1..], true),
            [Verdict::Possible, Verdict::Renamed, Verdict::Unrelated]
        );
    }

    #[test]
    fn a_restored_table_stays_suspect_under_a_new_name() {
        let statements = [Renaming::Dropped("d.".into()), rename("d.a", "d.b")];
        assert_eq!(
            verdicts(&statements, false),
            [Verdict::Possible, Verdict::Possible, Verdict::Unrelated]
        );
    }
}
