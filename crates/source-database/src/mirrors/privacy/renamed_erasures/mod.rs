//! Keeps erased rows out of a new copy of a MySQL table, whatever its name is by then.
//!
//! MySQL has no table id that every account can read and that survives a rebuild. An erasure therefore records an anchor
//! for each source table, from which a copy traces that table.

mod anchors;
mod search;

use std::collections::BTreeSet;

use tidegate_apply::Guard;
use tidegate_capture::Dialect;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_engine::privacy::AnchoredTable;
use tidegate_mysql::Connection;
use tidegate_privacy::identity::trail::Kinship;

pub(crate) use self::search::RenameHistory;
use self::search::may_have_keys;
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabaseTable;
use crate::spec::DatabaseSpec;

/// The table property that settles a doubt: the names of the erased tables, separated by commas, or `none`.
const SAME_SOURCE: &str = "erasure.sameSourceAs";

/// A target whose copy is about to start.
struct PendingCopy<'a> {
    table: &'a str,
    source: &'a str,
    resolved: &'a ResolvedSpec,
    is_empty: bool,
    /// Whether the table has no rows of this source yet.
    is_new_source: bool,
    /// Whether its rows may come from another table of the source's name.
    may_be_replaced: bool,
}

impl PendingCopy<'_> {
    /// Whether the user says that the source is that of an erased table; none without the property.
    fn decision(&self, erased: &str) -> Option<bool> {
        let names = self.resolved.spec.properties.get(SAME_SOURCE)?;
        Some(names.split(',').any(|name| name.trim() == erased))
    }

    /// The warning about erased rows that the source may have. A strict table fails instead, until the user decides.
    fn report(&self, erased: &str, verdict: Kinship, is_inherited: bool) -> Result<Warning> {
        let Self { table, source, .. } = self;
        let relation = match verdict {
            Kinship::Same | Kinship::Renamed => "is",
            Kinship::Successor => "has replaced",
            Kinship::Possible | Kinship::Unrelated => "may have rows from",
        };
        let problem =
            format!("{source} {relation} the source of table {erased}, where rows were erased");
        if is_inherited {
            let message = format!(
                "{problem}, so their keys are omitted; if it is unrelated, copy it into a new table with the property \
                 {SAME_SOURCE} = none"
            );
            return Ok(Warning::new(WarningCode::ErasedKeyInSource, message));
        }
        if Guard::is_strict(&self.resolved.spec) && self.decision(erased).is_none() {
            return Err(Error::new(Code::InvalidSpec, format!("table {table}: {problem}")).with_hint(format!(
                "to take over the erased keys, run `tidegate sql \"ALTER TABLE {table} SET TBLPROPERTIES ('{SAME_SOURCE}' = \
                 '{erased}')\"`, or use the value 'none' for an unrelated table; if this table has rows or another key, first \
                 run `tidegate erase {table} --key KEY`"
            )));
        }
        let message = format!(
            "{problem}; they cannot be recognized in this table, so if it has the same people, run \
             `tidegate erase {table} --key KEY`"
        );
        Ok(Warning::new(WarningCode::ErasureIncomplete, message))
    }
}

impl MirrorSession {
    /// Runs before each copy, once the target exists, and when a polled source `may_be_replaced`. Returns whether it warned.
    pub(crate) async fn check_renamed_erasures(
        &mut self,
        table: &str,
        source: &str,
        may_be_replaced: bool,
    ) -> Result<bool> {
        let database = self.spec.section::<DatabaseSpec>();
        if database.is_none_or(|database| database.dialect != Dialect::Mysql) {
            return Ok(false);
        }
        let sink = self.host.sink.clone();
        let is_empty = sink.shared_tables().can_inherit(table).await?;
        let is_new_source = is_empty
            || (self.is_merged(table)
                && !self.stored_sources(table).any(|stored| stored == source));
        let progress = self.checkpoint.tables.get(table);
        let was_polled = progress
            .and_then(|progress| progress.database().poll.as_ref())
            .is_some_and(|polled| polled.position.is_some());
        // Every comparison of a polled table is a copy.
        if (was_polled || !is_new_source)
            && !may_be_replaced
            && self
                .target(table)
                .is_some_and(|target| target.poll.is_some())
        {
            return Ok(false);
        }
        let target = self.sourced_table(table);
        let is_transformed = self.transform_of(table).is_some();
        let erased = sink
            .shared_tables()
            .anchored_tables(&target, is_transformed)
            .await?;
        if erased.is_empty() {
            return Ok(false);
        }
        let resolved = sink.resolved(table).await?;
        let copy = PendingCopy {
            table,
            source,
            resolved: &resolved,
            is_empty,
            is_new_source,
            may_be_replaced,
        };
        let address = crate::spec::address(&self.spec)?;
        let mut connection = Box::pin(Connection::open(&address)).await?;
        let result =
            Box::pin(self.follow_erasures(&mut connection, &copy, &target.sources, &erased)).await;
        connection.close().await;
        result
    }

    async fn follow_erasures(
        &mut self,
        connection: &mut Connection,
        copy: &PendingCopy<'_>,
        sources: &BTreeSet<String>,
        erased_tables: &[AnchoredTable],
    ) -> Result<bool> {
        let catalog = self
            .rename_history
            .recent_catalog(&self.session.host, connection)
            .await?;
        let started = self.host.elapsed();
        let source = catalog.spell(copy.source);
        let is_merged = self.is_merged(copy.table);
        let mut verdicts = Vec::new();
        for erased in erased_tables {
            let mut strongest = Kinship::Unrelated;
            for anchor in &erased.anchors {
                // The erasure's receipt has named this table, or it was checked while it was empty.
                if !copy.is_new_source && anchor.name == copy.source {
                    continue;
                }
                // A merged table must get the keys of all its sources before its first rows.
                let mut verdict = if is_merged && copy.is_empty && sources.contains(&anchor.name) {
                    Kinship::Same
                } else {
                    let tracing =
                        self.rename_history
                            .trace(&self.session, anchor, &catalog, started);
                    let trail = Box::pin(tracing).await?;
                    trail.verdict(&source, erased.shares_columns)
                };
                // In a clone, the keys may belong to other people.
                if !anchor.is_on(&self.checkpoint.origin) {
                    verdict = verdict.min(Kinship::Possible);
                }
                strongest = strongest.max(verdict);
            }
            verdicts.push(match copy.decision(&erased.table) {
                Some(true) => strongest.max(Kinship::Renamed),
                Some(false) if strongest < Kinship::Renamed => Kinship::Unrelated,
                None if strongest == Kinship::Possible
                    && !copy.is_new_source
                    && !copy.may_be_replaced =>
                {
                    Kinship::Unrelated
                }
                _ => strongest,
            });
        }
        let relation = catalog
            .tables
            .get(&source)
            .map(|table| table.relation.as_str());
        let mut has_warned = false;
        for (erased, verdict) in erased_tables.iter().zip(verdicts) {
            if verdict != Kinship::Unrelated {
                has_warned |=
                    Box::pin(self.apply_verdict(connection, copy, relation, erased, verdict))
                        .await?;
            }
        }
        Ok(has_warned)
    }

    async fn apply_verdict(
        &mut self,
        connection: &mut Connection,
        copy: &PendingCopy<'_>,
        relation: Option<&str>,
        erased: &AnchoredTable,
        verdict: Kinship,
    ) -> Result<bool> {
        // The key of a merged table includes the source's name.
        let has_same_keys = verdict == Kinship::Same || !self.is_merged(copy.table);
        let keys = erased.keys.as_ref().filter(|_| has_same_keys);
        let mut is_inherited = false;
        if let Some(keys) = keys.filter(|_| copy.is_empty && verdict >= Kinship::Successor) {
            is_inherited = self
                .host
                .sink
                .shared_tables()
                .inherit_keys(copy.table, keys)
                .await?;
            self.reread(copy.table).await?;
        }
        if is_inherited && verdict >= Kinship::Renamed {
            return Ok(false);
        }
        if let Some((relation, keys)) = relation.zip(keys)
            && !may_have_keys(connection, relation, copy.resolved, keys).await?
        {
            return Ok(false);
        }
        let warning = copy.report(&erased.table, verdict, is_inherited)?;
        self.session.warn(Some(copy.table), warning).await?;
        Ok(true)
    }
}
