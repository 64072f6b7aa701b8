//! Reads the definitions of tables. The log has no DDL, so a change is found by comparing them.

pub(crate) mod cache;
pub(crate) mod ddl;
pub(crate) mod generated;
mod key_order;
mod membership;
pub(crate) mod partitions;
pub(crate) mod preflight;
mod provider;
pub(crate) mod script_text;
pub(crate) mod setup;
pub(crate) mod shape;
mod source_types;
mod split;
pub(crate) mod triggers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use tidegate_capture::{array_elements, source_name};
use tidegate_change::Result;
use tidegate_change::quoting::printable;

use crate::Slot;
use crate::wire::{Connection, cell};
use generated::Generation;
use membership::Membership;
pub(crate) use membership::Sharing;
use preflight::Access;
use script_text::printable_names;
use shape::{Column, Identity, Shape};
use source_types::BaseType;
pub(crate) use split::LeafPartition;

/// The tables that one query describes, which bounds the size of its result.
const DESCRIBED_MAX: usize = 500;

/// A source table as it is now.
#[derive(Clone, Debug)]
pub struct Table {
    /// Its definition.
    pub shape: Shape,
    /// The planner's estimate of its rows.
    pub rows: u64,
    /// A number that changes when the server's statistics count an update or delete, or any change of an inheriting table.
    pub modifications: u64,
    /// How to give it a usable replica identity, if it has none.
    pub identity_fix: String,
    /// Whether it belongs to an extension.
    pub is_of_extension: bool,
    /// The name and the columns of each unique index over `NOT NULL` columns.
    pub(crate) unique_keys: Vec<(String, Vec<i16>)>,
    /// By column number: the value in rows that are older than the column. None if partitions disagree.
    pub(crate) missing: BTreeMap<i16, Option<String>>,
    /// Generated columns that the log lacks.
    pub(crate) omitted: Vec<Column>,
    /// By number of each generated column.
    pub(crate) generations: BTreeMap<i16, Generation>,
    /// The generated columns that its target does not get, each with the reason.
    pub(crate) skipped: Vec<(String, String)>,
    /// By column number.
    pub(crate) base_types: Arc<BTreeMap<i16, BaseType>>,
    /// The columns of its primary key or replica identity index, even if the log does not use them.
    pub(crate) indexed_key: Vec<i16>,
    /// Whether it is a table, not a view or foreign table.
    pub(crate) is_table: bool,
    /// Whether the log has the whole old row of each change.
    pub(crate) has_old_rows: bool,
    /// The schemas with the comparison operators of the types in its key and its target's filter.
    pub(crate) key_schemas: BTreeSet<String>,
    /// Those of our publications that have it.
    pub(crate) publications: Vec<String>,
    /// Set if an administrator's publication decides what the mirror gets.
    pub(crate) sharing: Option<Sharing>,
    /// Whether it is partitioned, and a new partition would have no replica identity.
    pub(crate) is_fragile: bool,
    /// Its partitions, if they are to be published one by one.
    pub(crate) leaves: Option<Vec<LeafPartition>>,
    pub(crate) access: Access,
}

#[derive(Deserialize)]
struct Attribute {
    column: Column,
    /// Only a base type has comparison operators of its own.
    operator_schema: String,
    is_omitted: bool,
    generation: Option<Generation>,
    base_type: BaseType,
    may_select: bool,
    /// An array of one element.
    missing: Option<String>,
}

impl Attribute {
    /// Its entry in [`Table::missing`].
    fn missing_value(
        &self,
        in_partitions: &[(String, Option<String>)],
    ) -> Option<(i16, Option<String>)> {
        let text = match in_partitions
            .iter()
            .find(|(name, _)| *name == self.column.name)
        {
            Some((_, text)) => text.as_deref(),
            None => Some(self.missing.as_deref()?),
        };
        let value = text
            .and_then(array_elements)
            .and_then(|mut own| own.pop().filter(|_| own.is_empty())?);
        Some((self.column.number, value.map(Into::into)))
    }
}

/// A row of `tables.sql`.
#[derive(Deserialize)]
struct Description {
    oid: u32,
    schema: String,
    name: String,
    is_partitioned: bool,
    is_table: bool,
    last_number: i16,
    attributes: Vec<Attribute>,
    files: BTreeMap<u32, (u32, u64)>,
    identity: char,
    leaf_identities: String,
    key: Vec<i16>,
    primary_key: Option<u32>,
    unique_keys: Vec<(String, Vec<i16>)>,
    missing_in_partitions: Vec<(String, Option<String>)>,
    leaves: Option<Vec<LeafPartition>>,
    bounds: BTreeMap<u32, String>,
    partition_column: Option<i16>,
    memberships: Vec<Membership>,
    is_excluded: bool,
    has_heirs: bool,
    is_of_extension: bool,
    rows: u64,
    modifications: u64,
    server_version: u32,
    access: Access,
}

impl Description {
    fn has_full_identity(&self) -> bool {
        self.identity == 'f' || self.leaf_identities.contains('f')
    }

    /// A generated column that the identity needs and the log lacks.
    fn conflicting_column(&self) -> Option<&str> {
        let needs_all = self.has_full_identity() && self.server_version >= 180_000;
        let mut omitted = self.attributes.iter().filter(|own| own.is_omitted);
        let found = omitted.find(|own| needs_all || self.key.contains(&own.column.number));
        found.map(|own| own.column.name.as_str())
    }

    fn identity_fix(&self) -> String {
        let set = |kind| {
            format!(
                "run: ALTER TABLE {} REPLICA IDENTITY {kind};",
                self.access.table
            )
        };
        match (
            self.conflicting_column(),
            self.key.is_empty(),
            self.is_partitioned,
        ) {
            (Some(column), ..) => format!(
                "it includes the generated column {}; use a primary key without that column, and {}",
                printable(column),
                set("DEFAULT")
            ),
            (None, true, false) => format!("add a primary key, or {}", set("FULL")),
            (None, false, false) => set("DEFAULT"),
            (None, true, true) => {
                "add a primary key, or set REPLICA IDENTITY FULL on every partition".into()
            }
            (None, false, true) => {
                "set REPLICA IDENTITY DEFAULT on it and on every partition".into()
            }
        }
    }

    /// Errs towards [`Identity::None`], because publishing updates without a usable identity makes them fail.
    fn identity(&self) -> Identity {
        if self.conflicting_column().is_some() || self.has_heirs {
            return Identity::None;
        }
        let logs_key =
            |leaf| !self.is_partitioned || leaf == 'f' || (leaf == 'd' && self.identity != 'i');
        if !self.key.is_empty()
            && self.identity != 'n'
            && self.leaf_identities.chars().all(logs_key)
        {
            Identity::Key(self.key.clone())
        } else if self.leaf_identities == "f" {
            Identity::Full
        } else {
            Identity::None
        }
    }

    fn into_table(mut self, slot: &Slot) -> Table {
        let sharing = slot.shared_publication().map(|name| self.share(name));
        let is_fragile = self.leaves.is_some();
        let leaves = self.split(slot);
        let (identity, identity_fix) = (self.identity(), self.identity_fix());
        let primary_key = self.primary_key.filter(|_| self.has_full_identity());
        let publication = slot.publication_of(&identity, leaves.as_deref());
        let has_old_rows = self.leaf_identities == "f" && identity != Identity::None;
        let numbered = || {
            self.attributes
                .iter()
                .map(|attribute| (attribute.column.number, attribute))
        };
        let base_types = Arc::new(
            numbered()
                .map(|(number, attribute)| (number, attribute.base_type.clone()))
                .collect(),
        );
        let generations = numbered()
            .filter_map(|(number, attribute)| Some((number, attribute.generation.clone()?)))
            .collect();
        let (omitted, kept): (Vec<_>, Vec<_>) =
            self.attributes.into_iter().partition(|own| own.is_omitted);
        let missing = kept
            .iter()
            .filter_map(|own| own.missing_value(&self.missing_in_partitions))
            .collect();
        let is_key = |number: &i16| {
            self.key.contains(number)
                || self.unique_keys.iter().any(|(_, key)| key.contains(number))
        };
        let keys = kept.iter().filter(|own| is_key(&own.column.number));
        let membership = self.memberships.iter().find(|own| own.name == publication);
        let late_partitions = membership
            .and(leaves.as_deref())
            .map(split::late_partitions);
        // Until a table is split, the publication of all changes has its root.
        let membership =
            membership.or_else(|| self.memberships.first().filter(|_| leaves.is_some()));
        self.access.has_column_grants =
            !self.access.may_select && !kept.is_empty() && kept.iter().all(|own| own.may_select);
        Table {
            key_schemas: keys.map(|own| own.operator_schema.clone()).collect(),
            shape: Shape {
                oid: self.oid,
                schema: self.schema,
                name: self.name,
                is_partitioned: self.is_partitioned,
                identity,
                primary_key,
                columns: Arc::new(kept.iter().map(|own| own.column.clone()).collect()),
                last_number: self.last_number,
                files: self.files,
                membership: membership.and_then(|own| own.stamp(sharing.is_some())),
                exclusions_ended: membership.and_then(|own| own.exclusions_ended),
                unique_key: Vec::new(),
                has_heirs: self.has_heirs,
                partition_column: self.partition_column.unwrap_or_default(),
                bounds: self.bounds,
                late_partitions,
                withheld: Vec::new(),
                filter: None,
            },
            generations,
            skipped: Vec::new(),
            base_types,
            rows: self.rows,
            modifications: self.modifications,
            identity_fix,
            is_of_extension: self.is_of_extension,
            unique_keys: self.unique_keys,
            missing,
            omitted: omitted.into_iter().map(|own| own.column).collect(),
            indexed_key: self.key,
            is_table: self.is_table,
            has_old_rows,
            publications: self.memberships.into_iter().map(|own| own.name).collect(),
            sharing,
            is_fragile,
            leaves,
            access: self.access,
        }
    }
}

impl Table {
    /// Makes queries compare keys as `ORDER BY` does, also if an extension defines their type.
    pub(crate) fn search_path(&self) -> String {
        let schemas: String = self.key_schemas.iter().flat_map(|s| [", ", s]).collect();
        format!("SET LOCAL search_path = pg_catalog{schemas}")
    }

    /// Without a replica identity, takes a unique index as the key. `stored` is the key of an existing target, which is
    /// kept if possible. An index does not cover inheriting tables, so it counts only if the target has relied on it.
    pub fn choose_key(&mut self, stored: Option<&[String]>) {
        if self.shape.identity != Identity::None || stored == Some(&self.shape.layout().keys()) {
            return;
        }
        let name = |number: &i16| {
            self.shape
                .columns
                .iter()
                .find(|own| own.number == *number)
                .map(|own| &own.name)
        };
        let is_stored = |key: &[i16]| {
            stored.is_some_and(|stored| key.iter().map(name).eq(stored.iter().map(Some)))
        };
        let keys = self.unique_keys.iter().map(|(_, key)| key);
        let chosen = keys
            .filter(|key| is_stored(key) || !self.shape.has_heirs)
            .min_by_key(|key| !is_stored(key));
        self.shape.unique_key = chosen.cloned().unwrap_or_default();
    }

    /// The statement that gives it a replica identity, or a comment on how to get one; none if it has one.
    #[must_use]
    pub fn identity_statement(&self) -> Option<String> {
        let (shape, table) = (&self.shape, &self.access.table);
        let is_simple = !shape.is_partitioned && self.omitted.is_empty();
        (shape.identity == Identity::None).then(|| match self.unique_keys.first() {
            _ if shape.has_heirs => {
                format!("-- {table} is always compared, because other tables inherit from it")
            }
            Some((index, _)) if is_simple => {
                let index = printable_names(index);
                format!("ALTER TABLE {table} REPLICA IDENTITY USING INDEX {index};")
            }
            None if is_simple => format!("ALTER TABLE {table} REPLICA IDENTITY FULL;"),
            _ => format!("-- {table}: {}", self.identity_fix),
        })
    }

    /// Gives each `numeric` column without a precision the precision and scale that `choose` returns for its name.
    /// Key columns are left out, because rounding could merge keys.
    pub fn choose_decimals(&mut self, choose: impl Fn(&str) -> Option<(u8, u8)>) {
        let is_open = |own: &Column| {
            own.base.unwrap_or(own.type_oid) == shape::NUMERIC && own.modifier.is_none()
        };
        if !self.shape.columns.iter().chain(&self.omitted).any(is_open) {
            return;
        }
        let keys = self.shape.layout().keys();
        let is_unique = |number| {
            self.unique_keys
                .iter()
                .any(|(_, key)| key.contains(&number))
        };
        let columns = Arc::make_mut(&mut self.shape.columns)
            .iter_mut()
            .chain(&mut self.omitted);
        for column in columns.filter(|own| !keys.contains(&own.name) && !is_unique(own.number)) {
            if is_open(column) {
                column.modifier = choose(&column.name)
                    .map(|(precision, scale)| (i32::from(precision) << 16 | i32::from(scale)) + 4);
            }
        }
    }

    /// The SQL name of the table, or of one of its partitions, if that is unlogged.
    #[must_use]
    pub fn unlogged_relation(&self) -> Option<&str> {
        self.access.unlogged.as_deref()
    }

    /// Whether the log identifies its rows by an index, and not by all their values.
    #[must_use]
    pub fn logs_only_key(&self) -> bool {
        !self.indexed_key.is_empty() && self.shape.primary_key.is_none()
    }

    /// The name of its schema.
    #[must_use]
    pub fn schema(&self) -> &str {
        &self.shape.schema
    }

    /// Whether the log has its changes. It lacks those of unlogged tables and foreign partitions.
    #[must_use]
    pub fn is_logged(&self) -> bool {
        self.access.unlogged.is_none() && !self.access.has_foreign
    }
}

/// The OID and the `schema.table` name of each user table. Partitions belong to their root.
///
/// # Errors
/// Those of the connection.
pub async fn list(connection: &mut Connection) -> Result<Vec<(u32, String)>> {
    let sql = "SELECT c.oid, nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
        WHERE relkind IN ('r', 'p') AND NOT relispartition AND relpersistence <> 't' AND c.oid >= 16384 \
        AND nspname <> 'information_schema' ORDER BY 2, 3";
    let rows = connection.query(sql).await?;
    let table = |row| {
        let (schema, name): (String, String) = (cell(row, 1)?, cell(row, 2)?);
        Ok((cell(row, 0)?, source_name(&schema, &name)))
    };
    rows.iter().map(table).collect()
}

/// Fills in what a query needs to know about publications. Version 14 has no row filters, column lists or schemas in them.
fn for_server(sql: &str, connection: &Connection, slot: &Slot) -> String {
    let [filter, columns, schemas] = match connection.version {
        ..=14 => [
            "NULL",
            "NULL",
            "(SELECT 0::oid AS oid, 0::oid AS pnpubid, 0::oid AS pnnspid LIMIT 0)",
        ],
        _ => ["prqual", "prattrs", "pg_publication_namespace"],
    };
    let sql = sql
        .replace("{prqual}", filter)
        .replace("{prattrs}", columns)
        .replace("{schemas}", schemas)
        .replace("{exclusions_ended}", membership::EXCLUSIONS_ENDED);
    sql.replace("{publications}", &slot.listed_publications())
}

/// Describes those of the tables that still exist.
///
/// # Errors
/// Those of the connection.
pub async fn describe(
    connection: &mut Connection,
    slot: &Slot,
    oids: &[u32],
) -> Result<Vec<Table>> {
    let template = for_server(include_str!("tables.sql"), connection, slot);
    let mut tables = Vec::with_capacity(oids.len());
    for oids in oids.chunks(DESCRIBED_MAX) {
        let oids: Vec<_> = oids.iter().map(u32::to_string).collect();
        let sql = template.replace("{tables}", &format!("'{{{}}}'::oid[]", oids.join(",")));
        let found: Vec<Description> = connection.objects(&sql).await?;
        tables.extend(found.into_iter().map(|own| own.into_table(slot)));
    }
    Ok(tables)
}

/// Whether a session waits for an exclusive lock on a table or one of its partitions. All later queries wait behind it.
///
/// # Errors
/// Those of the connection.
pub async fn is_awaited(connection: &mut Connection, shape: &Shape) -> Result<bool> {
    let sql = "SELECT relation FROM pg_locks JOIN pg_database d ON d.oid = database \
        WHERE NOT granted AND mode = 'AccessExclusiveLock' AND relation IS NOT NULL AND datname = current_database()";
    let rows = connection.query(sql).await?;
    let oids = rows.iter().map(|row| cell(row, 0));
    let oids = oids.collect::<Result<Vec<u32>>>()?;
    Ok(oids
        .iter()
        .any(|oid| *oid == shape.oid || shape.files.contains_key(oid)))
}
