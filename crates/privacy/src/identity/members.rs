//! The columns that the members of a merged table have.

use std::collections::BTreeSet;

use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;

use crate::progress::HasDatabase;
use crate::progress::identities::SourceIdentity;

/// The distinct sets of column names, in lower case. Thousands of members have only a few.
#[derive(Default)]
pub(super) struct MemberColumns(BTreeSet<BTreeSet<String>>);

fn column_names(identity: &SourceIdentity) -> BTreeSet<String> {
    let columns = identity.columns.iter();
    columns.map(|column| column.0.to_lowercase()).collect()
}

impl MemberColumns {
    pub(super) fn of(session: &Session, target: &Target) -> Self {
        let checkpoint = &session.checkpoint;
        let identities = checkpoint.database().identities(target.poll.is_some());
        let members = checkpoint
            .states_of(&target.name)
            .filter_map(|(source, _)| identities.get(source));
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
