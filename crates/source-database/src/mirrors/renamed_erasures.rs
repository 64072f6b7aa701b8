//! Stops the first copy of a MySQL table that may be the renamed source of an erased table.
//!
//! MySQL has no table id that every account can read and that survives a rebuild, so the user decides.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::{Dialect, source_name};
use tidegate_change::{Code, Error, Result};

use super::MirrorSession;
use crate::rows::Reader;
use crate::spec::DatabaseSpec;

/// The table property with that decision: the name of the erased table, or `none`.
const SAME_SOURCE: &str = "erasure.sameSourceAs";

/// The tables that the account can see.
struct VisibleTables {
    /// The creation time of each, which a rename keeps in MySQL.
    created: BTreeMap<String, String>,
    sees_all: bool,
}

impl VisibleTables {
    async fn read(reader: &mut Reader) -> Result<Self> {
        let sql = "SELECT table_schema, table_name, coalesce(floor(unix_timestamp(create_time)), 0) \
                   FROM information_schema.tables";
        let mut created = BTreeMap::new();
        for row in reader.query(sql).await? {
            if let [Some(schema), Some(table), Some(time)] = row.as_slice() {
                created.insert(source_name(schema, table), time.clone());
            }
        }
        let sees_all = created.contains_key("mysql.db");
        Ok(Self { created, sees_all })
    }

    /// Whether a recorded source, which is a name or `created TIME NAME`, may now be one of `sources`.
    fn may_be_renamed(&self, recorded: &str, sources: &BTreeSet<String>) -> bool {
        if let Some((time, name)) = recorded
            .strip_prefix("created ")
            .and_then(|rest| rest.split_once(' '))
        {
            let is_as_old = |name: &str| self.created.get(name).is_some_and(|own| own == time);
            return !is_as_old(name) && sources.iter().any(|source| is_as_old(source));
        }
        // The account of one tenant does not see the database of another.
        let database = recorded.split_inclusive('.').next().unwrap_or_default();
        !self.created.contains_key(recorded)
            && (self.sees_all || self.created.keys().any(|name| name.starts_with(database)))
    }
}

impl MirrorSession {
    /// Runs before each copy, once the target exists.
    pub(super) async fn check_renamed_erasures(&mut self, table: &str) -> Result<()> {
        let database = self.spec.section::<DatabaseSpec>();
        if database.is_none_or(|database| database.dialect != Dialect::Mysql) {
            return Ok(());
        }
        let sink = self.host.sink.clone();
        let mut target = self.sourced_table(table);
        let mut similar = sink.shared_tables().similar_erased_tables(&target).await?;
        // A pipeline follows the renames of its own sources.
        similar.retain(|other| !self.checkpoint.tables.contains_key(&other.table));
        if similar.is_empty() {
            return Ok(());
        }
        let resolved = sink.resolved(table).await?;
        let decision = resolved.spec.properties.get(SAME_SOURCE);
        if let Some(same) = similar.iter().find(|other| Some(&other.table) == decision) {
            target.sources.clone_from(&same.sources);
            target.origin.clone_from(&same.origin);
            return Box::pin(self.inherit_erasures_as(&target)).await;
        }
        if decision.is_some_and(|decision| decision == "none") {
            return Ok(());
        }
        let address = crate::spec::address(&self.spec)?;
        let mut reader = Box::pin(Reader::open(&address)).await?;
        let visible = Box::pin(VisibleTables::read(&mut reader)).await;
        reader.close().await;
        let visible = visible?;
        similar.retain(|other| {
            other
                .sources
                .iter()
                .any(|source| visible.may_be_renamed(source, &target.sources))
        });
        let names = Vec::from_iter(similar.into_iter().map(|other| other.table));
        let Some(first) = names.first() else {
            return Ok(());
        };
        let message = format!(
            "table {table}: its source may be the renamed source of {}, where rows were erased",
            names.join(" or ")
        );
        Err(Error::new(Code::InvalidSpec, message).with_hint(format!(
            "to keep those rows out, run `tidegate sql \"ALTER TABLE {table} SET TBLPROPERTIES ('{SAME_SOURCE}' = \
             '{first}')\"`; if it is another table, use the value 'none'"
        )))
    }
}
