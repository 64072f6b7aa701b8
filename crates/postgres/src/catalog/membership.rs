//! What a publication has of a table. An administrator's publication may leave out rows and columns.

use serde::Deserialize;
use tidegate_capture::Problem;

use super::script_text::script_name;
use super::setup::is_comment;
use super::{Description, Shape, Table, triggers};

/// The SQL for [`Shape::exclusions_ended`]. Adding a table to an `EXCEPT` list and removing it again leaves no trace in
/// the catalog, only in its statistics. Those also count the entries of other publications.
pub(super) const EXCLUSIONS_ENDED: &str = "(SELECT pg_stat_get_tuples_deleted(attrelid) FROM pg_attribute \
    WHERE attrelid = 'pg_publication_rel'::regclass AND attname = 'prexcept')";

#[derive(Deserialize)]
pub(super) struct Membership {
    pub(super) name: String,
    /// Of the entry for the table, for its schema, or for all tables.
    oid: u32,
    /// Changes whenever the publication's options are altered.
    version: u32,
    /// Whether the publication names the table itself.
    is_listed: bool,
    /// If it is published with its schema: a number that changes whenever it moves there.
    placement: Option<u32>,
    pub(super) exclusions_ended: Option<u64>,
    filter: Option<String>,
    columns: Option<Vec<i16>>,
    is_via_root: bool,
    has_generated: bool,
}

/// A table in an administrator's publication, or missing from it.
#[derive(Clone, Debug)]
pub(crate) struct Sharing {
    publication: String,
    /// The SQL condition of its row filter.
    filter: Option<String>,
    /// Whether the changes of partitions are logged as those of their root.
    is_via_root: bool,
    /// Whether the publication names the table itself.
    is_listed: bool,
    /// Whether it is in the publication's `EXCEPT` list.
    is_excluded: bool,
    /// The server's major version.
    version: u32,
}

impl Membership {
    /// A number that changes if changes may have been left out. In a slot's own publication, an entry with a row
    /// filter or a column list has none, so that it is replaced.
    pub(super) fn stamp(&self, is_shared: bool) -> Option<u32> {
        match is_shared {
            true => Some(self.oid.rotate_left(16) ^ self.version ^ self.placement.unwrap_or(0)),
            false => (self.filter.is_none() && self.columns.is_none()).then_some(self.oid),
        }
    }
}

impl Description {
    /// Reduces it to the columns that a publication has, and the keys within them.
    pub(super) fn share(&mut self, publication: &str) -> Sharing {
        let membership = self.memberships.first();
        if let Some(listed) = membership.and_then(|own| own.columns.as_ref()) {
            let is_listed = |key: &[i16]| key.iter().all(|number| listed.contains(number));
            self.attributes
                .retain(|own| listed.contains(&own.column.number));
            self.unique_keys.retain(|(_, key)| is_listed(key));
            self.last_number = listed.iter().copied().max().unwrap_or(0);
            self.partition_column = self
                .partition_column
                .filter(|number| listed.contains(number));
            if !is_listed(&self.key) {
                self.key.clear();
            }
        } else if membership.is_some_and(|own| !own.has_generated) {
            for attribute in &mut self.attributes {
                attribute.is_omitted |= attribute.generation.is_some();
            }
        }
        Sharing {
            publication: publication.to_owned(),
            filter: membership.and_then(|own| own.filter.clone()),
            is_via_root: membership.is_none_or(|own| own.is_via_root),
            is_listed: membership.is_some_and(|own| own.is_listed),
            is_excluded: self.is_excluded,
            version: self.server_version / 10_000,
        }
    }
}

impl Sharing {
    /// What keeps a table's changes out of the publication.
    pub(super) fn problem(&self, table: &Table) -> Option<Problem> {
        let (name, publication) = (&table.access.table, &self.publication);
        let alter = format!("ALTER PUBLICATION {}", script_name(publication));
        if self.is_excluded {
            let advice = format!(
                "-- exclude {name} from the pipeline too, or give it a replica identity and remove it from the list:\n\
                 -- {alter} SET ALL TABLES EXCEPT (TABLE ...);"
            );
            let message = format!("publication {publication} has {name} in its EXCEPT list");
            return Problem::when(true, message, advice);
        }
        // PostgreSQL would reject the updates of a published table without an identity.
        let addition = format!("{alter} ADD TABLE {name};");
        let fix = match table.identity_statement() {
            None if table.needs_identity_trigger() => format!(
                "BEGIN;\n{}\n{addition}\nCOMMIT;",
                triggers::creation_for_partitions(self.version, publication, name)
            ),
            None => addition,
            Some(advice) if is_comment(&advice) => format!(
                "{advice}\n-- once it and its partitions or inheriting tables have a replica identity: {addition}"
            ),
            Some(statement) => format!("BEGIN;\n{statement}\n{addition}\nCOMMIT;"),
        };
        let missing = Problem::when(
            !table.is_published(),
            format!("publication {publication} lacks {name}"),
            fix,
        );
        missing.or_else(|| {
            Problem::when(
                table.shape.is_partitioned && !self.is_via_root,
                format!(
                    "publication {publication} has the partitions of {name} as separate tables"
                ),
                format!("{alter} SET (publish_via_partition_root = true);"),
            )
        })
    }
}

impl Table {
    /// Why the log may lack some of its changes since an earlier shape, although it has the table at both times.
    #[must_use]
    pub fn suspicion(&self, earlier: &Shape) -> Option<&'static str> {
        // The server rejects SET UNLOGGED only for a table that a publication names, and it leaves no trace except a
        // new file.
        if self.sharing.as_ref().is_some_and(|own| !own.is_listed)
            && !self.shape.is_partitioned
            && self.shape.files != earlier.files
        {
            return Some("it has a new file, and may have been unlogged");
        }
        let counters = self.shape.exclusions_ended.zip(earlier.exclusions_ended);
        counters
            .filter(|(now, before)| now != before)
            .map(|_| "it may have been in its publication's EXCEPT list for a time")
    }

    /// The SQL condition that its mirrored rows meet.
    pub(crate) fn row_filter(&self) -> Option<String> {
        self.sharing.as_ref()?.filter.clone()
    }
}
