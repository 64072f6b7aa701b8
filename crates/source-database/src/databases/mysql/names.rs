//! Follows the names of MySQL's tables and columns through the binlog.

use std::collections::BTreeMap;

use tidegate_mysql::{ColumnClause, Renaming, Table};
use tidegate_privacy::identity::follow_statement;
use tidegate_stream::source::Listing;

use super::Mysql;
use crate::mirrors::MirrorSession;
use crate::privacy::{describe_layout, sighting};
use crate::progress::HasDatabase;
use crate::progress::mysql::Tracked;

impl Mysql {
    /// Applies the statements of the latest spool to the identities of the sources, once.
    pub(super) fn follow_names(
        &self,
        session: &mut MirrorSession,
        tables: &[Table],
        listing: &Listing,
    ) {
        let capture = &session.checkpoint.database().mysql;
        let identified = capture.log.identified;
        if identified.is_none() {
            // The mirrors of an earlier release are at the stream's position. A new stream has skipped statements, so only
            // the catalog shows what they did.
            let mut layouts = Vec::from_iter(
                capture
                    .iter()
                    .map(|(_, mirror)| mirror.source.shape.layout()),
            );
            if layouts.is_empty() {
                layouts.extend(tables.iter().map(|table| table.shape.layout()));
            }
            session.follow_catalog(
                false,
                &sighting(0, listing, layouts.iter().map(describe_layout)),
            );
        }
        let database = session.checkpoint.database_mut();
        database.mysql.log.identified = identified.max(Some(self.stream.position));
        let identities = database.identities_mut(false);
        let is_folded = self.reading.folds_names && !self.spool.renamings.is_empty();
        let names = identities
            .keys()
            .chain(&listing.names)
            .take_while(|_| is_folded);
        let spellings = BTreeMap::from_iter(names.map(|name| (name.to_lowercase(), name.clone())));
        let spell = |name: &str| {
            let name = if is_folded {
                name.to_lowercase()
            } else {
                name.to_owned()
            };
            spellings.get(&name).cloned().unwrap_or(name)
        };
        for (position, renaming) in &self.spool.renamings {
            if Some(*position) >= identified {
                follow_statement(identities, renaming, spell);
            }
        }
    }

    /// Whether the latest spool passes the name of a mirror's source, or of one of its columns, to another.
    pub(super) fn passes_names(&self, tracked: &Tracked) -> bool {
        let source = tracked.shape.source();
        let layout = tracked.shape.layout();
        let takes_name = |clause: &ColumnClause| matches!(clause, ColumnClause::Rename(from, to) if from != to && layout.fields.iter().any(|field| field.name().eq_ignore_ascii_case(to)));
        let mut unexamined = self
            .spool
            .renamings
            .iter()
            .filter(|(position, _)| *position >= tracked.examined);
        unexamined.any(|(_, renaming)| match renaming {
            Renaming::Columns(table, clauses) => {
                table.eq_ignore_ascii_case(&source) && clauses.iter().any(takes_name)
            }
            Renaming::Table(_, table) => table.eq_ignore_ascii_case(&source),
            _ => false,
        })
    }
}
