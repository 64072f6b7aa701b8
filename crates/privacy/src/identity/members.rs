//! The columns that the members of a merged table have.

use std::collections::BTreeSet;

use super::state::SourceIdentity;

/// The distinct sets of column names, in lower case. Thousands of members have only a few.
#[derive(Debug, Default)]
pub struct MemberColumns(BTreeSet<BTreeSet<String>>);

fn column_names(identity: &SourceIdentity) -> BTreeSet<String> {
    let columns = identity.columns.iter();
    columns.map(|column| column.0.to_lowercase()).collect()
}

impl MemberColumns {
    pub fn new<'a>(members: impl Iterator<Item = &'a SourceIdentity>) -> Self {
        Self(members.map(column_names).collect())
    }

    /// Whether a member whose columns differ from those of `identity` has both names.
    pub(super) fn another_has(&self, identity: &SourceIdentity, names: [&String; 2]) -> bool {
        self.0.iter().any(|columns| {
            names
                .iter()
                .all(|name| columns.contains(&name.to_lowercase()))
                && *columns != column_names(identity)
        })
    }
}
