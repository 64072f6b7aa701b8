//! Stops the first copy of a MySQL table that may be the renamed source of an erased table.
//!
//! MySQL has no table id that every account can read and that survives a rebuild, so the user decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use tidegate_apply::InheritedKeys;
use tidegate_capture::{Dialect, source_name};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_engine::embedded::SimilarTable;
use tidegate_engine::embedded::origin::SourcedTable;
use tidegate_mysql::identifier;

use super::MirrorSession;
use crate::rows::Reader;
use crate::spec::DatabaseSpec;

/// The table property with that decision: the names of the erased tables, separated by commas, or `none`.
const SAME_SOURCE: &str = "erasure.sameSourceAs";
const KEYS_PER_QUERY: usize = 50_000;

/// The tables that the account can see.
struct VisibleTables {
    /// The creation time of each, which a rename keeps in MySQL.
    created: BTreeMap<String, String>,
    /// The quoted name of each.
    relations: BTreeMap<String, String>,
    sees_all: bool,
}

impl VisibleTables {
    async fn read(reader: &mut Reader) -> Result<Self> {
        let sql = "SELECT table_schema, table_name, coalesce(floor(unix_timestamp(create_time)), 0) \
                   FROM information_schema.tables";
        let mut created = BTreeMap::new();
        let mut relations = BTreeMap::new();
        for row in reader.query(sql).await? {
            if let [Some(schema), Some(table), Some(time)] = row.as_slice() {
                created.insert(source_name(schema, table), time.clone());
                relations.insert(
                    source_name(schema, table),
                    format!("{}.{}", identifier(schema), identifier(table)),
                );
            }
        }
        let sees_all = created.contains_key("mysql.db");
        Ok(Self {
            created,
            relations,
            sees_all,
        })
    }

    /// Whether all recorded sources still have their names and creation times.
    fn has_unchanged(&self, recorded: &BTreeSet<String>) -> bool {
        recorded
            .iter()
            .filter(|source| !source.starts_with("created "))
            .all(|name| {
                self.created
                    .get(name)
                    .is_some_and(|time| recorded.contains(&format!("created {time} {name}")))
            })
    }

    /// Whether a recorded source, which is a name or `created TIME NAME`, may now be one of `sources`.
    fn may_be_renamed(&self, recorded: &str, sources: &BTreeSet<String>) -> bool {
        if let Some((time, name)) = recorded
            .strip_prefix("created ")
            .and_then(|rest| rest.split_once(' '))
        {
            let is_as_old = |name: &str| {
                self.created
                    .get(name)
                    .is_some_and(|created| created == time)
            };
            return !is_as_old(name) && sources.iter().any(|source| is_as_old(source));
        }
        // The account of one tenant does not see the database of another.
        let database = recorded.split_inclusive('.').next().unwrap_or_default();
        !self.created.contains_key(recorded)
            && (self.sees_all || self.created.keys().any(|name| name.starts_with(database)))
    }
}

/// Whether a source may have an erased key. Only a key of one integer column is searched.
async fn may_have_keys(
    reader: &mut Reader,
    relation: &str,
    resolved: &ResolvedSpec,
    erased: &InheritedKeys,
) -> Result<bool> {
    let [key] = resolved.spec.keys.as_slice() else {
        return Ok(true);
    };
    let is_integer = resolved.column(key).is_some_and(|known| {
        known
            .column
            .data_type()
            .is_ok_and(|key_type| key_type.is_integer())
    });
    if !is_integer
        || resolved
            .spec
            .source
            .columns
            .values()
            .any(|name| name == key)
    {
        return Ok(true);
    }
    let key = identifier(key);
    let mut range = "IS NOT NULL".to_owned();
    loop {
        let sql = format!(
            "SELECT {key} FROM {relation} WHERE {key} {range} ORDER BY 1 LIMIT {KEYS_PER_QUERY}"
        );
        let cells = reader.query(&sql).await?.into_iter().flatten();
        let Some(values) = cells
            .map(|text| text?.parse().ok())
            .collect::<Option<Vec<i64>>>()
        else {
            return Ok(true);
        };
        let Some(last) = values.last() else {
            return Ok(false);
        };
        range = format!("> {last}");
        let values: ArrayRef = Arc::new(Int64Array::from(values));
        if erased.contains_any(&[values])? {
            return Ok(true);
        }
    }
}

/// The similar tables whose erased rows a target may get, each with whether there is a sign of a rename.
async fn find_suspects(
    reader: &mut Reader,
    target: &SourcedTable,
    resolved: &ResolvedSpec,
    similar: Vec<SimilarTable>,
) -> Result<Vec<(String, bool)>> {
    let visible = VisibleTables::read(reader).await?;
    let relation = target
        .sources
        .iter()
        .find_map(|source| visible.relations.get(source));
    let mut suspects = Vec::new();
    for table in similar {
        let other = table.sourced;
        if visible.has_unchanged(&other.sources) {
            continue;
        }
        if let Some((relation, keys)) = relation.zip(table.keys)
            && !may_have_keys(reader, relation, resolved, &keys).await?
        {
            continue;
        }
        let is_likely = table.shares_names
            && other
                .sources
                .iter()
                .any(|source| visible.may_be_renamed(source, &target.sources));
        suspects.push((other.table, is_likely));
    }
    Ok(suspects)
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
        // A pipeline follows the renames of its own sources.
        let checkpoint = &self.checkpoint;
        let is_followed = |other: &SourcedTable| {
            checkpoint.tables.contains_key(&other.table)
                && checkpoint
                    .identified_sources(&other.table)
                    .is_subset(&other.sources)
        };
        let mut similar = sink
            .shared_tables()
            .similar_erased_tables(&target, &is_followed)
            .await?;
        if similar.is_empty() {
            return Ok(());
        }
        let resolved = sink.resolved(table).await?;
        let decision = resolved.spec.properties.get(SAME_SOURCE);
        let is_named = |name: &str| {
            decision.is_some_and(|names| names.split(',').any(|listed| listed.trim() == name))
        };
        if is_named("none") {
            return Ok(());
        }
        if similar.iter().any(|other| is_named(&other.sourced.table)) {
            similar.retain(|other| is_named(&other.sourced.table));
            for same in similar {
                target.sources = same.sourced.sources;
                target.origin = same.sourced.origin;
                Box::pin(self.inherit_erasures_as(&target)).await?;
            }
            return Ok(());
        }
        let address = crate::spec::address(&self.spec)?;
        let mut reader = Box::pin(Reader::open(&address)).await?;
        let suspects = Box::pin(find_suspects(&mut reader, &target, &resolved, similar)).await;
        reader.close().await;
        let suspects = suspects?;
        if let Some((other, _)) = suspects
            .iter()
            .find(|(other, is_likely)| *is_likely && !self.checkpoint.tables.contains_key(other))
        {
            let message = format!(
                "table {table}: its source may be the renamed source of {other}, where rows were erased"
            );
            return Err(Error::new(Code::InvalidSpec, message).with_hint(format!(
                "to keep those rows out, run `tidegate sql \"ALTER TABLE {table} SET TBLPROPERTIES ('{SAME_SOURCE}' = \
                 '{other}')\"`; if it is another table, use the value 'none', or set that under `defaults.properties` \
                 for the whole pipeline"
            )));
        }
        for (other, _) in suspects {
            let message = format!(
                "rows were erased in the similar table {other}, whose source was renamed, rebuilt or replaced, or is not visible; \
                 if this table reads that source under a new name, erase them here too"
            );
            self.session
                .warn(
                    Some(table),
                    Warning::new(WarningCode::ErasureIncomplete, message),
                )
                .await?;
        }
        Ok(())
    }
}
