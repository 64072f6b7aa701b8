//! Tables that merge several sources. Each source is a member, with a mirror of its own under the name `TABLE@SOURCE`.
//!
//! Members are copied, compared and truncated one by one. Only when the table's definition changes are all of them
//! copied jointly, and committed as one batch.

use std::collections::BTreeMap;

pub use tidegate_change::pipeline::{MirrorName, member_name, members_of};
use tidegate_change::{Code, Error, Result};

use super::driver::Driver;
use super::source::{Database, SourceTable, Tracking};
use super::state::Mirror;
use super::target::{Status, Tables, Target};
use crate::Chunk;

impl<D: Database> Driver<'_, D> {
    /// Tells the merged tables the columns of their sources. Returns those with columns that no source has any more.
    pub(super) async fn describe_members(&mut self) -> Vec<String> {
        let mut tables = BTreeMap::<String, BTreeMap<_, _>>::new();
        for (name, source) in &self.sources {
            if let Some((table, _)) = MirrorName::parse(name).member() {
                let layouts = tables.entry(table.to_owned()).or_default();
                layouts.insert(name.clone(), source.layout());
            }
        }
        let mut untidy = Vec::new();
        for (table, layouts) in tables {
            let merged = self.target.describe_members(&table, layouts).await;
            for (name, error) in merged.rejected {
                self.sources.remove(&name);
                self.reject(name, &error);
            }
            untidy.extend(merged.has_unused_columns.then_some(table));
        }
        untidy
    }

    /// Removes the unused columns of the tables in which no member's rows still need them.
    pub(super) async fn tidy(&mut self) -> Result<()> {
        for table in std::mem::take(&mut self.untidy) {
            match self.are_members_level(&table) {
                true => self.remove_unused_columns(&table).await?,
                false => self.untidy.push(table),
            }
        }
        Ok(())
    }

    fn are_members_level(&self, table: &str) -> bool {
        self.have_current_columns(table)
            && members_of(self.mirrors(), table).all(|(_, mirror)| !mirror.is_held())
    }

    /// Whether all members of a table are copied, and have the columns that the catalog shows.
    pub(super) fn have_current_columns(&self, table: &str) -> bool {
        let is_level = |(name, source): (&String, &D::Table)| {
            self.capture()
                .get(name)
                .is_some_and(|own| !own.is_copying() && own.source.layout() == source.layout())
        };
        let mut rejected = self.lookup.rejected.iter();
        !rejected.any(|name| MirrorName::parse(name).table == table)
            && members_of(&self.sources, table).all(is_level)
    }

    async fn remove_unused_columns(&mut self, table: &str) -> Result<()> {
        let Err(error) = self.target.remove_unused_columns(table).await else {
            return Ok(());
        };
        let first = members_of(&self.sources, table).next();
        match first.map(|(name, _)| name.clone()) {
            Some(name) => self.fail(&name, error).await,
            None => Err(error),
        }
    }

    /// Has the other members of a table copied jointly with one whose copy has begun.
    pub(super) fn join_copy(&mut self, name: &str) {
        self.reads.join(name);
        let mut others = self.capture().mirror_names(MirrorName::parse(name).table);
        others.retain(|own| !self.reads.is_joint(own) && self.capture().get(own).is_some());
        for other in others {
            self.recopy(&other, "the merged table gets another key or other types");
        }
    }

    /// The last chunks of the joint copies that no longer wait for another member.
    pub(super) fn take_joint_chunks(&mut self) -> BTreeMap<String, Result<Chunk>> {
        let mut chunks = BTreeMap::new();
        for table in self.reads.joint_tables() {
            let is_awaited = |name: &&String| match self.reads.is_joint(name) {
                true => !self.reads.has_ended(name),
                false => self.capture().get(name).is_none(),
            };
            let members = members_of(&self.sources, &table).map(|(name, _)| name);
            let awaited = Vec::from_iter(members.filter(is_awaited));
            // A single run does not retry.
            let is_lost = |name: &&&String| self.target.options().once && !self.target.is_due(name);
            let lost = awaited.iter().find(is_lost).map(|name| {
                let source = MirrorName::parse(name).source.unwrap_or_default();
                format!("all sources must be copied together, and {source} failed")
            });
            if awaited.is_empty() || lost.is_some() {
                for (name, chunk) in self.reads.take_ended(&table) {
                    let error = lost
                        .as_ref()
                        .map(|text| Error::new(Code::Unavailable, text));
                    chunks.insert(name, error.map_or(Ok(chunk), Err));
                }
            }
        }
        chunks
    }

    /// Whether a mirror holds its position for a reason that may last.
    pub(super) fn is_stuck(&self, name: &str, mirror: &Mirror<D::Tracking>) -> bool {
        let mut members = members_of(&self.sources, MirrorName::parse(name).table);
        self.target.has_failed(name)
            || (mirror.is_held()
                && self.reads.has_ended(name)
                && members.any(|(other, _)| self.target.has_failed(other)))
    }
}
